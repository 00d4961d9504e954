"""Every dotted name in the manual can be imported in the way that it suggests."""

import importlib
import inspect
import pkgutil
import re
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
PAGES = [
    ROOT / "README.md",
    *ROOT.glob("docs/*.md"),
    *ROOT.glob("docs/api/*.md"),
    *ROOT.glob("docs/how-to/*.md"),
]


def test_every_module_that_the_manual_names_can_be_imported():
    names = {name for page in PAGES for name in re.findall(r"\bstreamlog(?:\.\w+)+", page.read_text())}
    modules = set()
    for name in names:
        try:
            parent = pkgutil.resolve_name(name.rpartition(".")[0])
            found = pkgutil.resolve_name(name)
        except ImportError, AttributeError:
            continue  # a logger or a header
        modules |= {
            path
            for path, value in ((name, found), (name.rpartition(".")[0], parent))
            if inspect.ismodule(value)
        }
    assert {"streamlog.serde", "streamlog.testing.aio"} <= modules
    for module in sorted(modules):
        assert importlib.import_module(module) is pkgutil.resolve_name(module)
