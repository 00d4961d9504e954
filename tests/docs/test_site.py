"""Check the pages that docs/site_pages.py prepares, and that Zensical rejects a broken link in them."""

import runpy
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
pytest.importorskip("griffe")
write_pages = runpy.run_path(str(ROOT / "docs" / "site_pages.py"))["write_pages"]


def prepare(root: Path, front_page: str) -> Path:
    """Create a small repository with this front page, and return the folder of its prepared pages."""
    (root / "docs").mkdir(exist_ok=True)
    (root / "docs" / "index.md").write_text(front_page)
    (root / "CHANGELOG.md").write_text("# Changes\n\n[manual](docs/index.md) [license](LICENSE)\n")
    (root / "LICENSE").write_text("terms\n")
    write_pages(root)
    return root / "build" / "docs"


def test_links_are_converted_in_both_directions_except_in_code(tmp_path: Path) -> None:
    pages = prepare(tmp_path, "[a](../CHANGELOG.md#changes) `x[a](b)`")
    assert (pages / "index.md").read_text() == "[a](repository/CHANGELOG.md#changes) `x[a](b)`"
    assert "[manual](../index.md) [license](LICENSE.md)" in (pages / "repository/CHANGELOG.md").read_text()
    assert "````text\nterms\n````" in (pages / "repository/LICENSE.md").read_text()


def test_pipes_are_unescaped_only_in_the_code_of_tables(tmp_path: Path) -> None:
    pages = prepare(tmp_path, "| `a \\| b` | c \\| d |\n\n`e \\| f`")
    assert (pages / "index.md").read_text() == "| `a | b` | c \\| d |\n\n`e \\| f`"


@pytest.mark.parametrize(
    ("link", "is_valid"),
    [("../CHANGELOG.md#changes", True), ("../CHANGELOG.md#none", False), ("../Makefile", False)],
)
def test_strict_build_fails_on_a_broken_link(tmp_path: Path, link: str, is_valid: bool) -> None:
    pytest.importorskip("zensical")
    prepare(tmp_path, f"# Front\n\n[a]({link})\n")
    (tmp_path / "mkdocs.yml").write_text((ROOT / "mkdocs.yml").read_text().partition("\nplugins:\n")[0])
    command = [sys.executable, "-m", "zensical", "build", "--strict"]
    build = subprocess.run(command, cwd=tmp_path, capture_output=True, encoding="utf-8", timeout=240)
    output = build.stdout + build.stderr
    assert (build.returncode == 0, "does not exist" not in output) == (is_valid, is_valid), output
