"""MkDocs hooks that let the same Markdown work in the repository and on the site.

Pages link to files outside docs/, such as the examples and the changelog, but MkDocs publishes only docs/.
These hooks add those files to the site under repository/ and adjust the links in both directions.
"""

from __future__ import annotations

import posixpath
import re
from pathlib import Path
from typing import Any

import griffe
from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files
from mkdocs.structure.pages import Page

ROOT = Path(__file__).resolve().parents[1]
PUBLISHED = ("README.md", "CHANGELOG.md", "CONTRIBUTING.md", "LICENSE", "examples/**/*.py")
CODE_OR_LINK = re.compile(r"^```.*?^```$|`[^`\n]*`|\]\((?P<path>[\w./-]+)(?=[#)])", re.MULTILINE | re.DOTALL)

# The page for each published file, by the file's path in the repository.
PAGES = {
    name: f"repository/{name.removesuffix('.md')}.md"
    for pattern in PUBLISHED
    for name in sorted(path.relative_to(ROOT).as_posix() for path in ROOT.glob(pattern))
}
SOURCES = {page: name for name, page in PAGES.items()}


def on_files(files: Files, config: MkDocsConfig) -> Files:
    """Add the published files. A file that is not Markdown becomes a page with one code block."""
    for name, page in PAGES.items():
        text = (ROOT / name).read_text(encoding="utf-8")
        if not name.endswith(".md"):
            language = "python" if name.endswith(".py") else "text"
            text = f"---\nsearch:\n  exclude: true\n---\n# `{name}`\n\n````{language}\n{text}````\n"
        files.append(File.generated(config, page, content=text))
    return files


def on_page_markdown(markdown: str, page: Page, **_: Any) -> str:
    """Convert links from repository paths to site paths. MkDocs reports any that do not resolve."""
    uri = page.file.src_uri
    source = SOURCES.get(uri, f"docs/{uri}")
    if not source.endswith(".md"):
        return markdown

    def convert(match: re.Match[str]) -> str:
        if match["path"] is None:
            return match[0]
        target = posixpath.normpath(posixpath.join(posixpath.dirname(source), match["path"]))
        target = PAGES.get(target, target.removeprefix("docs/"))
        return "](" + posixpath.relpath(target, posixpath.dirname(uri) or ".")

    return CODE_OR_LINK.sub(convert, markdown)


class HideCatchAll(griffe.Extension):
    """Omit `**others: NoReturn` from signatures. It exists only to explain misspelled arguments."""

    def on_function_instance(self, *, func: griffe.Function, **_: Any) -> None:
        if "others" in func.parameters and str(func.parameters["others"].annotation) == "NoReturn":
            del func.parameters["others"]
