"""Project conventions as tests: banned names, function sizes, docstrings, import cycles and test folders.

Each rule is a function that takes a path, a syntax tree and source code, and yields violations. `BAD` has
examples that each rule must reject. The layers are checked by `lint-imports`; see pyproject.toml.
"""

import ast
import re
import tomllib
from collections.abc import Callable, Iterator
from functools import cache
from itertools import accumulate
from pathlib import Path

import pytest

from tests.support.imports import names_used_at_run_time

pytestmark = pytest.mark.usefixtures("without_gc")  # It would traverse the syntax trees again and again.

ROOT = Path(__file__).resolve().parent.parent
FUNCTION_LINES_MAX = 70
CIRCLE_MODULES_MAX = 35
"""The most modules that may import each other in a circle, counting imports for types."""
LAYERS = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["tool"]["importlinter"][
    "contracts"
][0]
UPWARD_IMPORTS = {tuple(line.split(" -> ")) for line in LAYERS["ignored_imports"]}

# For each module, the files or folders (ending in "/") that may import it, and the reason for the limit.
IMPORT_ONLY_IN = {
    "time": (["runtime/clock.py", "testing/"], "take now_ms or a Clock"),
    "threading": (["runtime/", "testing/"], "locks and waiters come from the runtime"),
    "_thread": (["runtime/__init__.py", "testing/"], "locks and waiters come from the runtime"),
    "logging": (
        [
            "runtime/__init__.py",
            "config/options.py",
            "backends/kafka/options.py",
            "cli/commands/connect.py",
            "cli/demo/shop.py",
            "cli/running.py",
            "connectors/log_handler.py",
            "testing/",
        ],
        "use runtime.Logger, because an application's log filter may raise",
    ),
    "lmdb": (
        ["storage/env.py", "storage/env_files.py", "storage/env_transactions.py"],
        "bytes go through storage.env",
    ),
    "pickle": (["errors/protocol.py"], "nothing is ever stored pickled"),
    "secrets": ([], "use an injected random.Random"),
}
HEAVY = frozenset(
    {
        *("dataclasses", "asyncio", "logging", "concurrent", "json"),
        *("tempfile", "argparse", "difflib", "subprocess", "socket"),
    }
)
HEAVY_ALLOWED = ("cli/", "testing/", "aio/", "wire/", "backends/kafka/", "connectors/")
NOT_IN_CORE = frozenset(
    {"os", "io", "pathlib", "random", "select", "socket", "logging", "asyncio", "subprocess"}
)
BANNED_CALLS = {
    "datetime.now": "take now_ms",
    "datetime.utcnow": "take now_ms",
    "datetime.today": "take now_ms",
    "uuid.uuid1": "use an injected random.Random",
    "uuid.uuid4": "use an injected random.Random",
    "os.urandom": "use an injected random.Random",
    "hash": "differs between processes: use crc32",
    "breakpoint": "is for debugging",
}
OF_PYTHON = frozenset({"_asdict", "_fields", "_make", "_replace", "_is_owned", "_at_fork_reinit"})
"""Names that only look private: those of named tuples and of `threading.RLock`."""
# For each file, the private names of other folders that it uses.
PRIVATE_STILL_USED: dict[str, tuple[str, ...]] = {
    "client/retrying.py": ("_backend",),  # of the object whose method it wraps
    "backends/local/reader_cluster.py": ("_components", "_consumers", "_stores"),  # of its base class
}
ACCESSORS = "client/services/internals.py"  # it gives the private names of `Cluster` public ones
BASES = {
    "client/cluster_core.py": "client/cluster",
    "client/services/cluster_clients.py": "client/cluster",
    "client/topic_metadata.py": "client/topics",
}
"""The modules of base classes, each with the folder of the subclass, whose private names they share."""
RANDOM_IN = ("runtime/__init__.py",)  # the system runtime seeds the injected generators

Rule = Callable[[str, ast.Module, str], Iterator[str]]


@cache
def parsed(source: str) -> ast.Module:
    return ast.parse(source)


@cache
def nodes_of(tree: ast.Module) -> list[ast.AST]:
    return list(ast.walk(tree))


@cache
def imports(path: str, tree: ast.Module) -> list[tuple[str, int, bool, bool]]:
    """Return each import as (dotted target, line, runs with its module, is for types only)."""
    used = names_used_at_run_time(tree)
    package = ["streamlog", *Path(path).parent.parts]
    found: list[tuple[str, int, bool, bool]] = []
    for node in nodes_of(tree):
        if not isinstance(node, (ast.Import, ast.ImportFrom)):
            continue
        base = []
        if isinstance(node, ast.ImportFrom):
            stem = package[: len(package) - node.level + 1] if node.level else []
            base = [*stem, *filter(None, [node.module])]
        for alias in node.names:
            name = alias.asname or alias.name.partition(".")[0]
            is_eager = node in tree.body and not node.is_lazy
            found.append(
                (".".join([*base, alias.name]), node.lineno, is_eager, node.is_lazy and name not in used)
            )
    return found


def is_upward(path: str, target: str) -> bool:
    module = f"streamlog/{path[:-3]}".removesuffix("/__init__").replace("/", ".")
    return any((module, name) in UPWARD_IMPORTS for name in (target, target.rpartition(".")[0]))


def place_of(path: str) -> str:
    """Return the top-level folder of a file, or the module name if it is directly in the package."""
    parts = Path(path).parts
    return parts[0] if len(parts) > 1 else Path(path).stem


def allowed_in(path: str, places: list[str]) -> bool:
    return any(path == place or (place.endswith("/") and path.startswith(place)) for place in places)


def banned_imports(path: str, tree: ast.Module, source: str) -> Iterator[str]:
    for target, line, top, typing_only in imports(path, tree):
        module = target.split(".")[0]
        places, reason = IMPORT_ONLY_IN.get(module, (["/"], ""))
        if places != ["/"] and not allowed_in(path, places):
            yield f"{path}:{line}: {module} only in {places or 'no module'}: {reason}"
        if top and module in HEAVY and not path.startswith(HEAVY_ALLOWED):
            yield f"{path}:{line}: make the import of {module} lazy: `import streamlog` is light"
        if top and is_upward(path, target):
            yield f"{path}:{line}: make the import of {target} lazy: it points upward"
        if module == "__future__":
            yield f"{path}:{line}: annotations are evaluated lazily without it"
        if place_of(path) == "core" and module in NOT_IN_CORE and not typing_only:
            yield f"{path}:{line}: core is without I/O: no {module}"
        if module == "random" and target not in ("random", "random.Random"):
            yield f"{path}:{line}: {target}: pass a random.Random in"


def banned_calls(path: str, tree: ast.Module, source: str) -> Iterator[str]:
    for node in nodes_of(tree):
        if isinstance(node, ast.ExceptHandler) and node.type is None:
            yield f"{path}:{node.lineno}: bare except"
        if (
            isinstance(node, ast.Attribute)
            and getattr(node.value, "id", "") == "random"
            and node.attr != "Random"
        ):
            yield f"{path}:{node.lineno}: random.{node.attr}: pass a random.Random in"
        if not isinstance(node, ast.Call):
            continue
        name = ".".join(ast.unparse(node.func).split(".")[-2:])
        if name == "print" and place_of(path) != "cli":
            yield f"{path}:{node.lineno}: print outside cli"
        if name.lower().endswith("cluster.producer") and path != "client/services/cluster_clients.py":
            yield f"{path}:{node.lineno}: tracing would see this producer: use internal_producer"
        if name in BANNED_CALLS and not (path in RANDOM_IN and "random" in BANNED_CALLS[name]):
            yield f"{path}:{node.lineno}: {name}(): {BANNED_CALLS[name]}"


def no_leftovers(path: str, tree: ast.Module, source: str) -> Iterator[str]:
    for number, line in enumerate(source.splitlines(), 1):
        if found := re.search(r"\b(FIXME|TODO|XXX|HACK)\b", line):
            yield f"{path}:{number}: {found[0]}: do it, or write it into 'Not implemented'"


def sizes(path: str, tree: ast.Module, source: str) -> Iterator[str]:
    for node in nodes_of(tree):
        if isinstance(node, (ast.FunctionDef, ast.AsyncFunctionDef)):
            lines = (node.end_lineno or node.lineno) - node.lineno + 1
            # Docstrings, including those of attributes, do not make a function harder to read.
            for statement in node.body:
                if isinstance(statement, ast.Expr) and isinstance(statement.value, ast.Constant):
                    lines -= statement.end_lineno - statement.lineno + 1
            if lines > FUNCTION_LINES_MAX:
                yield f"{path}:{node.lineno}: {node.name} has {lines} lines, at most {FUNCTION_LINES_MAX}"


def documented(path: str, tree: ast.Module, source: str) -> Iterator[str]:
    if len(ast.get_docstring(tree) or "") < 20:
        yield f"{path}: no module docstring (purpose, invariants, sources, not implemented)"


@cache
def private_names(tree: ast.Module) -> tuple[frozenset[str], list[tuple[int, str]]]:
    """Return the private names that a module defines, and the private attributes that it accesses."""
    named = set()
    used = []
    for node in nodes_of(tree):
        if isinstance(node, (ast.FunctionDef, ast.AsyncFunctionDef)):
            named.add(node.name)
        elif isinstance(node, ast.Attribute):
            used.append((node.lineno, node.attr))
            if (
                isinstance(node.ctx, ast.Store)
                and isinstance(node.value, ast.Name)
                and node.value.id == "self"
            ):
                named.add(node.attr)

    def is_private(name: str) -> bool:
        return name.startswith("_") and not name.startswith("__") and name not in OF_PYTHON

    return frozenset(filter(is_private, named)), [one for one in used if is_private(one[1])]


def folder_of(path: str) -> str:
    return BASES.get(path, Path(path).parent.as_posix())


@cache
def folders_of_private_names() -> dict[str, set[str]]:
    """Map each private name to the folders that define it."""
    found: dict[str, set[str]] = {}
    for file in FILES:
        named, _ = private_names(parsed(file.read_text(encoding="utf-8")))
        for name in named:
            found.setdefault(name, set()).add(folder_of(file.relative_to(ROOT / "streamlog").as_posix()))
    return found


def privacy(path: str, tree: ast.Module, source: str) -> Iterator[str]:
    here = folder_of(path)
    for line, name in private_names(tree)[1]:
        homes = folders_of_private_names().get(name, {here})
        if (
            here not in homes
            and not (path == ACCESSORS and "client/cluster" in homes)
            and name not in PRIVATE_STILL_USED.get(path, ())
            and here not in PRIVATE_STILL_USED
        ):
            yield f"{path}:{line}: {name} is private to {', '.join(sorted(homes))}: ask for it by a public name"


def client_points_one_way(path: str, tree: ast.Module, source: str) -> Iterator[str]:
    if place_of(path) != "client" or allowed_in(
        path, ["client/cluster/", ACCESSORS, "client/services/moving.py"]
    ):
        return
    for target, line, _, _ in imports(path, tree):
        if target.startswith(("streamlog.client.cluster.cluster.", "streamlog.client.services.internals")):
            yield f"{path}:{line}: Cluster is built on this module: import from cluster_core or cluster_clients"


def typed_clusters(path: str, tree: ast.Module, source: str) -> Iterator[str]:
    for node in nodes_of(tree):
        if isinstance(node, (ast.arg, ast.AnnAssign)) and getattr(node.annotation, "id", "") == "Any":
            name = node.arg if isinstance(node, ast.arg) else ast.unparse(node.target)
            if name.endswith(("cluster", "backend")):
                yield f"{path}:{node.lineno}: {name} is Any: name a class or a protocol of client/backend.py"


def mirrored(path: str, tree: ast.Module, source: str) -> Iterator[str]:
    folder = Path(path).parent
    if not any((ROOT / "tests" / folder).glob("test_*.py")):
        yield f"{path}: no tests in tests/{folder}"


RULES: list[Rule] = [
    banned_imports, banned_calls, no_leftovers, sizes, documented, privacy, client_points_one_way,
    typed_clusters, mirrored,
]  # fmt: skip
FILES = sorted((ROOT / "streamlog").rglob("*.py"))


@pytest.mark.parametrize("rule", RULES, ids=lambda rule: rule.__name__)
def test_library_follows_the_rule(rule: Rule) -> None:
    complaints: list[str] = []
    for file in FILES:
        source = file.read_text(encoding="utf-8")
        complaints += rule(file.relative_to(ROOT / "streamlog").as_posix(), parsed(source), source)
    assert not complaints, "\n".join(complaints)


def imports_from_test_files(source: str) -> list[str]:
    """Return the test files from which names are imported. Importing a whole file, to rerun its tests, is allowed."""
    return re.findall(r"^ *from ((?:\w*\.)*test_\w+) import ", source, re.MULTILINE)


def test_shared_helpers_are_in_support_modules() -> None:
    complaints = [
        f"{file.relative_to(ROOT)} imports from {module}: move the helper to a module without tests"
        for file in sorted((ROOT / "tests").rglob("*.py"))
        for module in imports_from_test_files(file.read_text(encoding="utf-8"))
    ]
    assert not complaints, "\n".join(complaints)


def test_imports_from_test_files_are_detected() -> None:
    source = (
        "from tests.sql.test_a import rows\ndef f():\n    from .test_b import x\nfrom tests.aio import test_c"
    )
    assert imports_from_test_files(source) == ["tests.sql.test_a", ".test_b"]


def import_graph(sources: dict[str, str]) -> dict[str, set[str]]:
    """Map each module to the modules that it imports at run time."""
    names = {path: "streamlog." + path.removesuffix(".py").replace("/", ".") for path in sources}
    modules = set(names.values())
    graph: dict[str, set[str]] = {}
    for path, source in sources.items():
        if Path(path).stem == "__init__":
            continue
        found = set()
        for target, _, _, typing_only in imports(path, parsed(source)):
            if not typing_only and not is_upward(path, target):
                found |= modules.intersection(accumulate(target.split("."), "{}.{}".format))
        graph[names[path]] = found - {names[path]}
    return graph


def find_cycle(graph: dict[str, set[str]]) -> list[str]:
    done: set[str] = set()

    def walk(node: str, trail: list[str]) -> list[str]:
        if node in trail:
            return [*trail[trail.index(node) :], node]
        if node not in done:
            for other in sorted(graph.get(node, ())):
                if cycle := walk(other, [*trail, node]):
                    return cycle
            done.add(node)
        return []

    return next((cycle for node in sorted(graph) if (cycle := walk(node, []))), [])


def test_modules_have_no_import_cycles() -> None:
    sources = {
        file.relative_to(ROOT / "streamlog").as_posix(): file.read_text(encoding="utf-8") for file in FILES
    }
    assert not (cycle := find_cycle(import_graph(sources))), " -> ".join(cycle)


def graph_with_types(sources: dict[str, str]) -> dict[str, set[str]]:
    """Map each module and package to those from which it imports names, at run time or only for types."""
    names = {path: f"streamlog/{path[:-3]}".removesuffix("/__init__").replace("/", ".") for path in sources}
    graph: dict[str, set[str]] = {name: set() for name in names.values()}
    for path, source in sources.items():
        for target, *_ in imports(path, parsed(source)):
            module = target if target in graph else target.rpartition(".")[0]
            if module in graph and not is_upward(path, target):
                graph[names[path]].add(module)
    return graph


def circles(graph: dict[str, set[str]]) -> list[list[str]]:
    """Return the strongly connected components of a graph, by Kosaraju's algorithm."""

    def finished(node: str, edges: dict[str, set[str]], seen: set[str]) -> Iterator[str]:
        if node not in seen:
            seen.add(node)
            for other in sorted(edges[node]):
                yield from finished(other, edges, seen)
            yield node

    importers: dict[str, set[str]] = {node: set() for node in graph}
    for node, others in graph.items():
        for other in others:
            importers[other].add(node)
    seen: set[str] = set()
    order = [node for start in graph for node in finished(start, graph, seen)]
    seen.clear()
    return [circle for start in reversed(order) if (circle := sorted(finished(start, importers, seen)))]


def test_circles_through_types_are_small() -> None:
    sources = {
        file.relative_to(ROOT / "streamlog").as_posix(): file.read_text(encoding="utf-8") for file in FILES
    }
    for circle in circles(graph_with_types(sources)):
        assert len(circle) <= CIRCLE_MODULES_MAX, f"name a base class or a protocol in one of {circle}"


def test_circles_through_types_are_detected() -> None:
    sources = {
        "a.py": "lazy from streamlog.b import X",
        "b/__init__.py": "def f():\n    from streamlog import a, c",
        "c.py": "import os",
    }
    assert circles(graph_with_types(sources)) == [["streamlog.a", "streamlog.b"], ["streamlog.c"]]


def folder_graph(graph: dict[str, set[str]]) -> dict[str, set[str]]:
    """Reduce the import graph to the folders within each layer. Modules outside them stay as they are."""

    def place(module: str) -> str:
        return module.rpartition(".")[0] if module.count(".") > 2 else module

    found: dict[str, set[str]] = {}
    for module, others in graph.items():
        found.setdefault(place(module), set()).update(map(place, others))
    return {folder: others - {folder} for folder, others in found.items()}


def test_folders_have_no_import_cycles() -> None:
    sources = {
        file.relative_to(ROOT / "streamlog").as_posix(): file.read_text(encoding="utf-8") for file in FILES
    }
    assert not (cycle := find_cycle(folder_graph(import_graph(sources)))), " -> ".join(cycle)


def test_every_option_is_documented() -> None:
    from streamlog.config import describe

    for role in ("cluster", "topic", "producer", "consumer"):
        assert [option.name for option in describe(role) if len(option.doc) < 16] == []


DOC = '"""A docstring that is long enough."""\n'
LONG_FUNCTION = "def f():\n" + "    pass\n" * FUNCTION_LINES_MAX
BAD = [
    (banned_imports, "broker/broker.py", "import time"),
    (banned_imports, "broker/broker.py", "from time import monotonic"),
    (banned_imports, "broker/broker.py", "def f():\n    import threading"),
    (banned_imports, "broker/turns/turn.py", "import _thread"),
    (banned_imports, "storage/log.py", "import lmdb"),
    (banned_imports, "storage/log.py", "import pickle"),
    (banned_imports, "broker/broker.py", "import secrets"),
    (banned_imports, "broker/broker.py", "from __future__ import annotations"),
    (banned_imports, "client/cluster/sql.py", "from streamlog.sql import session"),
    (banned_imports, "client/producing/producer.py", "def f():\n    import logging"),
    (banned_imports, "client/producing/producer.py", "import json"),
    (banned_imports, "client/producing/producer.py", "from concurrent.futures import Future"),
    (banned_imports, "core/group/group_machine.py", "def f():\n    import os"),
    (banned_imports, "core/group/group_machine.py", "import random"),
    (banned_imports, "broker/broker.py", "from random import shuffle"),
    (banned_calls, "broker/broker.py", "import random\nx = random.choice([1])"),
    (banned_calls, "broker/broker.py", "print(1)"),
    (banned_calls, "broker/broker.py", "try:\n    pass\nexcept:\n    pass"),
    (banned_calls, "broker/broker.py", "import datetime\ndatetime.datetime.now()"),
    (banned_calls, "broker/broker.py", "import uuid\nuuid.uuid4()"),
    (banned_calls, "broker/broker.py", "partition = hash(key) % 4"),
    (banned_calls, "sql/session.py", "self._cluster.producer()"),
    (no_leftovers, "broker/broker.py", "x = 1  # TODO: later"),
    (no_leftovers, "broker/broker.py", "# XXX"),
    (sizes, "broker/broker.py", LONG_FUNCTION),
    (sizes, "broker/broker.py", "class A:\n" + "    async " + LONG_FUNCTION.replace("\n", "\n    ")),
    (documented, "broker/broker.py", "x = 1"),
    (documented, "broker/broker.py", '"""Short."""'),
    (privacy, "core/group/group_machine.py", "def f(cluster):\n    cluster._backend.close()"),
    (client_points_one_way, "client/topics/topic.py", "from streamlog.client.cluster.cluster import Cluster"),
    (client_points_one_way, "client/serde.py", "from streamlog.client.services.internals import backend_of"),
    (typed_clusters, "cli/opening.py", "def f(cluster: Any): ..."),
    (typed_clusters, "client/topics/topic.py", "self._backend: Any = backend_of(cluster)"),
    (mirrored, "no_such_folder/module.py", DOC),
]
GOOD = [
    (banned_imports, "runtime/clock.py", "import time"),
    (banned_imports, "runtime/__init__.py", "import threading, random"),
    (banned_imports, "client/producing/producer.py", "lazy import json"),
    (banned_calls, "broker/broker.py", "import random\nx = random.Random(7).choice([1])"),
    (banned_calls, "cli/main.py", "print(1)"),
    (sizes, "broker/broker.py", "x = 1\n" * 2000),
    (privacy, "client/topics/topic.py", "def f(topic):\n    topic._backend.close()"),
    (privacy, "core/group/group_machine.py", "def f(pair):\n    return pair._asdict()"),
    (mirrored, "broker/__init__.py", DOC),
    (mirrored, "record.py", DOC),
]


@pytest.mark.parametrize(("rule", "path", "source"), BAD)
def test_every_rule_can_fail(rule: Rule, path: str, source: str) -> None:
    assert list(rule(path, parsed(source), source))


@pytest.mark.parametrize(("rule", "path", "source"), GOOD)
def test_rules_accept_valid_code(rule: Rule, path: str, source: str) -> None:
    assert not list(rule(path, parsed(source), source))


def test_every_rule_has_a_bad_example() -> None:
    assert {rule for rule, _, _ in BAD} == set(RULES)


def test_import_cycles_are_detected() -> None:
    lazy = {"a.py": "lazy from streamlog.b import x\ndef f():\n    x()", "b.py": "from . import a"}
    assert find_cycle(import_graph(lazy)) == ["streamlog.a", "streamlog.b", "streamlog.a"]
    typed = {
        "a.py": "lazy from streamlog.b import X\ndef f(x: X): ...",
        "b.py": lazy["b.py"],
    }
    assert find_cycle(import_graph(typed)) == []
    rooms = {
        "broker/a/x.py": "import streamlog.broker.b.x",
        "broker/b/x.py": "",
        "broker/b/y.py": "import streamlog.broker.a.y",
        "broker/a/y.py": "",
    }
    assert find_cycle(import_graph(rooms)) == []
    assert find_cycle(folder_graph(import_graph(rooms))) == [
        *("streamlog.broker.a", "streamlog.broker.b", "streamlog.broker.a")
    ]
