"""Write the pages of the documentation site to build/docs/, from which Zensical builds it.

The same Markdown must work in the repository and on the site. Pages link to files outside docs/, such as the
examples and the changelog, so this script adds those under repository/ and adjusts the links in both directions.
It also draws Mermaid state diagrams, whose renderer the theme would load from the internet.
"""

import posixpath
import re
import shutil
from html import escape
from pathlib import Path
from typing import Any

import griffe

ROOT = Path(__file__).resolve().parents[1]
PUBLISHED = ("README.md", "CHANGELOG.md", "CONTRIBUTING.md", "SECURITY.md", "LICENSE", "examples/**/*.py")
CODE_OR_LINK = re.compile(r"^```.*?^```$|`[^`\n]*`|\]\((?P<path>[\w./-]+)(?=[#)])", re.MULTILINE | re.DOTALL)
STATE_DIAGRAM = re.compile(r"^```mermaid\nstateDiagram-v2\n(.*?)^```$", re.MULTILINE | re.DOTALL)
TRANSITION = re.compile(r"(\S+) --> ([^\s:]+)(?:: (.*))?")


def write_pages(root: Path) -> None:
    """Replace build/docs/ with the site's pages. A file that is not Markdown becomes one code block."""
    output = root / "build" / "docs"
    shutil.rmtree(output, ignore_errors=True)
    shutil.copytree(root / "docs", output, ignore=shutil.ignore_patterns("*.py", "__pycache__"))
    patterns = (*PUBLISHED, "docs/**/*.md")
    names = [path.relative_to(root).as_posix() for pattern in patterns for path in root.glob(pattern)]
    for name in names:
        text = (root / name).read_text(encoding="utf-8")
        if name.endswith(".md"):
            text = convert_links(text, name)
            text = STATE_DIAGRAM.sub(lambda match: draw_states(match[1]), unescape_pipes(text))
        else:
            language = "python" if name.endswith(".py") else "text"
            text = f"---\nsearch:\n  exclude: true\n---\n# `{name}`\n\n````{language}\n{text}````\n"
        page = output / site_path(name)
        page.parent.mkdir(parents=True, exist_ok=True)
        page.write_text(text, encoding="utf-8")


def site_path(name: str) -> str:
    """Return the path on the site for a path in the repository."""
    if name.startswith("docs/"):
        return name.removeprefix("docs/")
    return f"repository/{name.removesuffix('.md')}.md"


def convert_links(markdown: str, name: str) -> str:
    """Convert the links of the file `name` to site paths. Zensical reports any that do not resolve."""

    def convert(match: re.Match[str]) -> str:
        if match["path"] is None:
            return match[0]
        target = posixpath.normpath(posixpath.join(posixpath.dirname(name), match["path"]))
        return "](" + posixpath.relpath(site_path(target), posixpath.dirname(site_path(name)) or ".")

    return CODE_OR_LINK.sub(convert, markdown)


def unescape_pipes(markdown: str) -> str:
    """Remove the backslash that GitHub needs before a pipe in a table. Python-Markdown keeps it in code."""

    def unescape(row: re.Match[str]) -> str:
        return re.sub(r"`[^`]*`", lambda code: code[0].replace("\\|", "|"), row[0])

    return re.sub(r"^\|.*", unescape, markdown, flags=re.MULTILINE)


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


if __name__ == "__main__":
    write_pages(ROOT)
