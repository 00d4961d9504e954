"""Record the names that the manual shows in `names.json`. Run this module at a release.

A name is shown if the API reference renders it, or if it appears in the code of the README, an example or a page
outside `docs/internals/`.
"""

import json
import pkgutil
import re
from pathlib import Path

from tests.promises.interface import Facts, interface, names_and_classes
from tests.promises.write import write_json

ROOT = Path(__file__).resolve().parents[2]
RECORDING = Path(__file__).with_name("names.json")


def words_in_code() -> set[str]:
    """Return the identifiers in the examples, and in the code blocks and inline code of the manual."""
    pages = [
        ROOT / "README.md",
        *(page for page in ROOT.glob("docs/**/*.md") if "internals" not in page.parts),
    ]
    text = "\n".join(page.read_text(encoding="utf-8") for page in pages)
    code = re.findall(r"^```.*?^```$|`[^`\n]+`|^::: [^\n]+", text, re.MULTILINE | re.DOTALL)
    code += [path.read_text(encoding="utf-8") for path in ROOT.glob("examples/**/*.py")]
    return set(re.findall(r"\w+", "\n".join(code)))


def rendered_classes() -> dict[type, str]:
    """Map each object of the API reference to the options that choose its members."""
    text = "\n".join(page.read_text(encoding="utf-8") for page in ROOT.glob("docs/api/*.md"))
    entries = re.findall(r"^::: (\S+)\n((?: +.*\n)*)", text, re.MULTILINE)
    found = [(pkgutil.resolve_name(path), options) for path, options in entries]
    return {what: options for what, options in found if isinstance(what, type)}


def is_rendered(member: str, options: str | None) -> bool:
    """Return whether the API reference shows a member of a class with these options."""
    if options is None:
        return False
    is_named = member in re.findall(r"\w+", options)
    return is_named if " members:" in options.replace("{", " ") else not is_named


def shown() -> dict[str, Facts]:
    """Return the part of the interface that the manual shows."""
    found, words, rendered = json.loads(json.dumps(interface())), words_in_code(), rendered_classes()
    found["names"] = {path: fact for path, fact in found["names"].items() if path.rpartition(".")[2] in words}
    classes = names_and_classes()[1]
    found["classes"] = {
        name: {
            member: fact
            for member, fact in members.items()
            if member in words
            or not member.isidentifier()
            or member.startswith("__")
            or is_rendered(member, rendered.get(classes[name]))
        }
        for name, members in found["classes"].items()
        if classes[name].__name__ in words or not name.startswith("streamlog.")
    }
    return found


if __name__ == "__main__":
    write_json(RECORDING, shown())
