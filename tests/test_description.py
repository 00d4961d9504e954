"""The package's description has no links that work only in the repository."""

import runpy
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parent.parent
without_relative_links = runpy.run_path(str(ROOT / "hatch_build.py"))["without_relative_links"]


@pytest.mark.parametrize(
    ("markdown", "expected"),
    [
        ("See [the guide](docs/guide.md#closing).", "See the guide (`docs/guide.md`)."),
        ("[`open`](docs/sql.md) and [limits](#limits)", "`open` (`docs/sql.md`) and limits"),
        ("![A picture](docs/images/console.png)", ""),
        ("[semver](https://semver.org/#summary)", "[semver](https://semver.org/#summary)"),
        ("`a[0](b)`\n```python\nc[0](d)\n```", "`a[0](b)`\n```python\nc[0](d)\n```"),
    ],
)
def test_only_relative_links_are_replaced(markdown: str, expected: str) -> None:
    assert without_relative_links(markdown) == expected
