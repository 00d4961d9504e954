"""The manual's "Effects on the process" names every call and assignment with which the library changes its process."""

import ast
import re
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
PACKAGE = ROOT / "streamlog"
EXEMPT_FOLDERS = ("cli", "testing")
"""A command has a process of its own, and a test asks for the fixtures that it uses."""

CHANGING_CALL = re.compile(
    r"gc\.(?!get_|is).*"
    r"|(sys|threading|signal|locale|socket|resource|multiprocessing|decimal)\.set.*|asyncio\.set_.*_policy"
    r"|sys\.(add|monitoring\.).*"
    r"|signal\.(signal|alarm|siginterrupt|pthread_sigmask)"
    r"|warnings\.(?!warn).*"
    r"|(faulthandler|tracemalloc|copyreg)\..*"
    r"|(atexit|codecs|sqlite3|csv)\.register.*"
    r"|os\.(register_at_fork|f?chdir|umask|nice|putenv|unsetenv|set[a-z]*id|sched_set.*)"
    r"|logging\.(basicConfig|disable|captureWarnings|addLevelName|set.*)"
    r"|csv\.field_size_limit|random\.seed|time\.tzset|threading\.stack_size|mimetypes\.add_type"
)
CHANGING_METHOD = re.compile(
    r"(sys\.\w+|os\.environ|warnings\.filters|gc\.callbacks)"
    r"\.(append|insert|extend|remove|pop|clear|update|setdefault)"
)
NODES = (ast.Import, ast.ImportFrom, ast.Attribute, ast.Subscript, ast.Call)
C_FUNCTIONS = {
    "PyGC_Collect": "gc.collect",
    "PyGC_Disable": "gc.disable",
    "PyEval_SetProfile": "sys.setprofile",
    "PyEval_SetTrace": "sys.settrace",
    "sigaction": "signal.signal",
    "pthread_atfork": "os.register_at_fork",
    "mallopt": "mallopt",
}


def effects_in(source):
    """Return the dotted names of the standard library's settings and functions through which a module has effects."""
    nodes = [node for node in ast.walk(ast.parse(source)) if isinstance(node, NODES)]
    imported = {}
    for node in nodes:
        if isinstance(node, ast.Import):
            imported |= {alias.asname or alias.name: alias.name for alias in node.names}
        elif isinstance(node, ast.ImportFrom):
            imported |= {alias.asname or alias.name: f"{node.module}.{alias.name}" for alias in node.names}

    def standard_name(node):
        if isinstance(node, ast.Attribute):
            owner = standard_name(node.value)
            return owner and f"{owner}.{node.attr}"
        name = imported.get(node.id, "") if isinstance(node, ast.Name) else ""
        return name if name.partition(".")[0] in sys.stdlib_module_names else ""

    effects = set()
    for node in nodes:
        match node:
            case ast.Attribute(_, _, ast.Store() | ast.Del()):
                effects.add(standard_name(node))
            case ast.Subscript(owner, _, ast.Store() | ast.Del()):
                effects.add(standard_name(owner))
            case ast.Attribute(_, "mallopt"):
                effects.add("mallopt")
            case ast.Call(ast.Attribute(ast.Name("wrappers"), "install"), [_, ast.Constant(name), _]):
                effects.add(name)
            case ast.Call(ast.Name("setattr"), [owner, ast.Constant(name), _]) if standard_name(owner):
                effects.add(f"{standard_name(owner)}.{name}")
            case ast.Call(used) | (ast.Attribute() as used):
                name = standard_name(used)
                if CHANGING_CALL.fullmatch(name):
                    effects.add(name)
                elif changed := CHANGING_METHOD.fullmatch(name):
                    effects.add(changed[1])
    return effects - {""}


def listed_names():
    page = (ROOT / "docs" / "deployment.md").read_text(encoding="utf-8")
    section = page.partition("## Effects on the process")[2].partition("\n## ")[0]
    changes = " ".join(re.findall(r"^\|(.*?)\|", section, re.MULTILINE))
    names = re.findall(r"`(.+?)`", changes)
    return {*names, *(name.rpartition(".")[2] for name in names)}


def test_every_effect_is_listed():
    found = set()
    for file in PACKAGE.rglob("*.py"):
        path = file.relative_to(PACKAGE)
        if path.parts[0] not in EXEMPT_FOLDERS:
            found |= {(name, path.as_posix()) for name in effects_in(file.read_text(encoding="utf-8"))}
    for file in PACKAGE.glob("_native/*.[ch]"):
        source = file.read_text(encoding="utf-8")
        found |= {(name, file.name) for function, name in C_FUNCTIONS.items() if f"{function}(" in source}
    listed = listed_names()
    assert {(name, path) for name, path in found if name not in listed} == set()
    assert {"sys.setprofile", "gc.collect", "sys.modules", "_exit"} <= {name for name, _ in found}


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        ("import gc; gc.freeze(); gc.get_count(); gc.isenabled()", {"gc.freeze"}),
        ("from sys import settrace as trace; trace(None)", {"sys.settrace"}),
        ("import os as system; hook = system.chdir", {"os.chdir"}),
        ("import sys; sys.excepthook = print", {"sys.excepthook"}),
        ("import sys; setattr(sys, 'stdout', None)", {"sys.stdout"}),
        ("import sys; sys.path.insert(0, ''); sys.modules.get('a')", {"sys.path"}),
        ("import os; del os.environ['TZ']", {"os.environ"}),
        ("import warnings; warnings.warn('a'); warnings.resetwarnings()", {"warnings.resetwarnings"}),
        ("wrappers.install(os, 'fork', wrap)", {"fork"}),
        ("warnings = []; warnings.append('a')", set()),
    ],
)
def test_search_finds_effects(source, expected):
    assert effects_in(source) == expected
