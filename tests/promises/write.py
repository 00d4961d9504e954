"""Record a release's compatibility baseline: its interface and the directories that it writes.

    python -m tests.promises.write RELEASE        writes tests/promises/RELEASE/

The script uses the first `streamlog` on the import path. For a release that predates this file, run it in a
checkout of that release with PYTHONPATH set to this checkout.
"""

from __future__ import annotations

import json
import sys
from pathlib import Path
from typing import Any

from tests.promises.applications import write_applications
from tests.promises.connectors import write_connectors
from tests.promises.directories import write_directories
from tests.promises.interface import interface

LINE_CHARACTERS_MAX = 118


def readable(value: Any, indent: str = "") -> str:
    """Format JSON for readable diffs, keeping each value on one line if it fits."""
    line = json.dumps(value, ensure_ascii=False)
    if len(indent) + len(line) <= LINE_CHARACTERS_MAX or not isinstance(value, (dict, list)):
        return line
    deeper = indent + " "
    if isinstance(value, dict):
        parts = [f"{json.dumps(name)}: {readable(one, deeper)}" for name, one in value.items()]
    else:
        parts = [readable(one, deeper) for one in value]
    opening, closing = "{}" if isinstance(value, dict) else "[]"
    return f"{opening}\n{deeper}" + f",\n{deeper}".join(parts) + f"\n{indent}{closing}"


def main(release: str) -> None:
    folder = Path(__file__).resolve().parent / release
    folder.mkdir(exist_ok=True)
    write_connectors(folder)
    contents = {
        "interface": interface(),
        "applications": write_applications(folder),
        **dict(write_directories(folder)),
    }
    for name, content in contents.items():
        (folder / f"{name}.json").write_text(readable(content) + "\n", encoding="utf-8")


if __name__ == "__main__":
    main(sys.argv[1])
