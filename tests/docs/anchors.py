"""The anchors of the manual's pages. Run this module at a release to add them to those that must keep working."""

from __future__ import annotations

import re
from pathlib import Path

DOCS = Path(__file__).resolve().parents[2] / "docs"
RELEASED = Path(__file__).with_name("released_anchors.txt")
"""One line for each page: its path in docs/, followed by its anchors."""


def without_code(text: str) -> str:
    return re.sub(r"^```.*?^```$", "", text, flags=re.MULTILINE | re.DOTALL)


def anchors(page: Path) -> set[str]:
    """Return the page's anchors: GitHub's slugs for its headings, and explicit IDs."""
    text = page.read_text()
    headings = re.findall(r"^#+ (.*)$", without_code(text), re.MULTILINE)
    slugs = {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}
    return slugs | set(re.findall(r'<a id="([^"]+)">', text))


def released_anchors() -> dict[str, set[str]]:
    return {name: set(slugs) for name, *slugs in map(str.split, RELEASED.read_text().splitlines())}


def record(docs: Path) -> None:
    """Add the anchors of the pages in a folder to the released ones."""
    pages = released_anchors()
    for page in docs.rglob("*.md"):
        pages.setdefault(page.relative_to(docs).as_posix(), set()).update(anchors(page))
    RELEASED.write_text("".join(f"{name} {' '.join(sorted(pages[name]))}\n" for name in sorted(pages)))


if __name__ == "__main__":
    record(DOCS)
