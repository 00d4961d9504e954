"""MkDocs hooks that let the same Markdown work in the repository and on the site.

Pages link to files outside docs/, such as the examples and the changelog, but MkDocs publishes only docs/.
These hooks add those files to the site under repository/ and adjust the links in both directions.
They also draw Mermaid state diagrams, whose renderer the theme would load from the internet.
"""

from __future__ import annotations

import posixpath
import re
from html import escape
from pathlib import Path
from typing import Any

import griffe
from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files
from mkdocs.structure.pages import Page

ROOT = Path(__file__).resolve().parents[1]
PUBLISHED = ("README.md", "CHANGELOG.md", "CONTRIBUTING.md", "SECURITY.md", "LICENSE", "examples/**/*.py")
CODE_OR_LINK = re.compile(r"^```.*?^```$|`[^`\n]*`|\]\((?P<path>[\w./-]+)(?=[#)])", re.MULTILINE | re.DOTALL)
STATE_DIAGRAM = re.compile(r"^```mermaid\nstateDiagram-v2\n(.*?)^```$", re.MULTILINE | re.DOTALL)
TRANSITION = re.compile(r"(\S+) --> ([^\s:]+)(?:: (.*))?")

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

    return STATE_DIAGRAM.sub(lambda match: draw_states(match[1]), CODE_OR_LINK.sub(convert, markdown))


def on_page_content(html: str, **_: Any) -> str:
    """Remove the backslash that GitHub needs before a pipe in a table. Python-Markdown keeps it in code."""
    return re.sub(r"<td\b.*?</td>", lambda cell: cell[0].replace("\\|", "|"), html)


def draw_states(source: str) -> str:
    """Return an SVG with a column for each state, and a row with an arrow for each transition."""
    transitions = TRANSITION.findall(source)
    states = dict.fromkeys(state for transition in transitions for state in transition[:2] if state != "[*]")
    width, height = 860, 50 + 32 * len(transitions)
    columns = {state: round(width * (number + 0.5) / len(states)) for number, state in enumerate(states)}
    shapes = [
        f'<text class="state" x="{x}" y="16">{escape(state)}</text><path class="column" d="M{x} 24V{height}"/>'
        for state, x in columns.items()
    ]
    for number, (before, after, label) in enumerate(transitions):
        y = 54 + 32 * number
        start = columns[after] - 40 if before == "[*]" else columns[before]
        end = start + 40 if after == "[*]" else columns[after]
        line = f"m0 -10h24v10H{end}" if start == end else f"H{end}"
        back = -7 if start < end else 7
        label = label or ("start" if before == "[*]" else "end" if after == "[*]" else "")
        shapes.append(f'<path d="M{start} {y}{line}m{back} -4L{end} {y}l{back} 4"/>')
        shapes.append(f'<text x="{(start + end) // 2}" y="{y - 8}">{escape(label)}</text>')
    attributes = f'viewBox="0 0 {width} {height}" role="img" aria-label="{escape(" ".join(source.split()))}"'
    return f'<div class="states"><svg {attributes}>{"".join(shapes)}</svg></div>'


class HideCatchAll(griffe.Extension):
    """Omit `**others: NoReturn` from signatures. It exists only to explain misspelled arguments."""

    def on_function_instance(self, *, func: griffe.Function, **_: Any) -> None:
        if "others" in func.parameters and str(func.parameters["others"].annotation) == "NoReturn":
            del func.parameters["others"]
