"""The modules that may use CPython's internals, and checks of those internals on the running Python.

Many uses have a fallback, which would hide that a new Python has removed a name.

The search does not know types. It misses a computed name, and a private attribute of an instance if the package
defines the same name itself. Add such a name to `SHARED_NAMES`.
"""

import _socket
import _thread
import argparse
import ast
import asyncio
import dis
import importlib
import multiprocessing.pool
import os
import queue
import re
import signal
import socket
import subprocess
import sys
import threading
import traceback
import types
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

PACKAGE = Path(__file__).resolve().parent.parent / "streamlog"

MAY_USE_FRAMES = {
    "aio/time_limit.py",
    "broker/replication/fetcher.py",
    "broker/turns/turn.py",
    "cli/interrupts.py",
    "client/cluster/worker_exit.py",
    "client/queues/time_limit.py",
    "errors/tracebacks.py",
    "runtime/__init__.py",
    "runtime/hooks/pollers.py",
    "runtime/hooks/signals.py",
    "runtime/limited_log.py",
    "runtime/prefork.py",
    "runtime/profiling.py",
    "testing/leaks.py",
    "values/outside_reads.py",
}
MAY_USE_BYTECODE = {
    "client/queues/time_limit.py",
    "streams/deployment/code_digests.py",
    "streams/rows/async_calls.py",
    "streams/rows/event_time.py",
    "streams/rows/inspection.py",
    "values/bytecode.py",
    "values/defaults.py",
}
MAY_USE_CODE_METADATA = {
    "client/suggestions.py",
    "streams/rows/signatures.py",
    "streams/rows/step_names.py",
    "values/function_sources.py",
}
"""These read only the name, location or parameters of a code object, or compare it with another."""
MAY_USE_PRIVATE_NAMES = {
    "backends/local/forking.py": {"_is_owned"},
    "backends/local/sender.py": {"_is_owned"},
    "broker/coordinators/coordinator.py": {"_is_owned"},
    "broker/replication/fetcher.py": {"_is_owned"},
    "broker/turns/turn.py": {"_is_owned"},
    "cli/arguments.py": {
        "_SubParsersAction",
        "_actions",
        "_get_positional_actions",
        "_option_string_actions",
    },
    "client/cluster/registry.py": {"_is_owned"},
    "client/cluster/worker_exit.py": {"_inheriting"},
    "client/producing/exclusion.py": {"_is_owned"},
    "client/transactions/transaction.py": {"_get_running_loop"},
    "cluster/dispatching.py": {"_is_owned"},
    "cluster/sharing/link.py": {"_is_owned"},
    "cluster/sharing/sockets.py": {"_accept", "_socket"},
    "runtime/__init__.py": {"_at_fork_reinit", "_is_owned", "_thread"},
    "runtime/hooks/forks.py": {"_MainProcess", "_is_owned"},
    "runtime/hooks/pollers.py": {"_get_running_loop"},
    "runtime/imports.py": {"_bootstrap", "_initializing", "_module_locks"},
    "runtime/platform/posix_sockets.py": {"_socket"},
    "runtime/platform/unix.py": {"_socket"},
    "runtime/platform/windows.py": {"_base_executable"},
    "runtime/platform/windows_sockets.py": {"_socket"},
    "storage/env.py": {"_is_owned"},
    "storage/journal.py": {"_is_owned"},
    "streams/rows/async_calls.py": {"_get_running_loop"},
    "streams/running/main_loop.py": {"_get_running_loop"},
    "testing/observing.py": {"_get_running_loop"},
}
C_PRIVATE_NAMES = {
    "records.c": {"_Py_NewReference", "lv_tag", "ob_digit", "ob_shash"},
}
"""The compiler checks these. Each needs a limit on `PY_VERSION_HEX`, and a fallback for later versions."""

FRAME_NAME = re.compile(
    r"f_(back|builtins|code|globals|lasti|lineno|locals|trace\w*)|(tb|gi|cr|ag)_(frame|await|yieldfrom)"
    r"|_getframe|_current_frames|currentframe|walk_stack|walk_tb|setprofile|settrace|inspect\.(stack|trace)"
)
BYTECODE_NAME = re.compile(r"dis|opcode|opname|argval|f_lasti|co_(code|consts|names)")
CODE_NAME = re.compile(r"__code__|co_[a-z]+")
PRIVATE_NAME = re.compile(r"_[A-Za-z]\w*")
DOCUMENTED = {"_asdict", "_exit", "_field_defaults", "_fields", "_make", "_replace", "_PyBytes_Resize"}
SHARED_NAMES = {"_accept", "_at_fork_reinit", "_is_owned"}
"""The package defines these too. They count as the standard library's on any object but `self`."""
THIRD_PARTY_NAME = re.compile(
    r"_[A-Z_]+"  # the error codes of confluent-kafka
    r"|_df|_sequence_to_pydf_dispatcher"  # Polars
    r"|_marked_for_rewrite_cache|_must_rewrite|_nodeid|_parent_request"  # pytest
)


class Names:
    """The names that a module defines, and those that it uses on other objects."""

    def __init__(self, source):
        self.defined = set()
        self.used = set()
        self.standard = set()  # certainly from the standard library
        for node in ast.walk(ast.parse(source)):
            if node._fields:  # many nodes are only an operator or a context
                self._add(node)
        self.used |= self.standard

    def _add(self, node):
        match node:
            case ast.Name(_, ast.Load()):
                pass  # the most common node, so it is matched first
            case ast.Name(name, ast.Store()) | ast.Attribute(ast.Name("self"), name, ast.Store()):
                self.defined.add(name)
            case ast.FunctionDef(name) | ast.AsyncFunctionDef(name) | ast.ClassDef(name):
                self.defined.add(name)
            case ast.keyword(name):  # as in `vars(instance).update(_name=value)`
                self.defined.add(name)
            case ast.Attribute(owner, name):
                self._add_attribute(owner, name)
            case ast.Call(ast.Name("getattr" | "hasattr" | "setattr"), [owner, ast.Constant(name), *_]):
                self._add_attribute(owner, name)
            case ast.Subscript(ast.Call(ast.Name("vars"), [owner]), ast.Constant(name)):
                self._add_attribute(owner, name)
            case ast.Compare(ast.Attribute(_, "__name__"), _, [ast.Constant(str(name))]):
                self.used.add(name)
            case ast.Constant(str(name)) if name.startswith("_Py"):
                self.standard.add(name)
            case ast.Import(aliases):
                for alias in aliases:
                    self._add_import(alias.name)
            case ast.ImportFrom(module, aliases):
                for alias in aliases:
                    self._add_import(f"{module}.{alias.name}")

    def _add_attribute(self, owner, name):
        self.used.add(name)
        variable = getattr(owner, "id", None)
        if variable in sys.stdlib_module_names and variable in self.standard:  # an imported module
            self.standard.update([name, f"{variable}.{name}"])
        elif name in SHARED_NAMES and variable != "self":
            self.standard.add(name)

    def _add_import(self, path):
        parts = path.split(".")
        if parts[0] in sys.stdlib_module_names:
            self.standard.update([path, *parts])

    def matching(self, pattern):
        return set(filter(pattern.fullmatch, self.used))

    def private(self, own_names):
        unknown = self.used - own_names - self.matching(THIRD_PARTY_NAME)
        foreign = self.matching(PRIVATE_NAME) & (unknown | self.standard)
        return foreign - DOCUMENTED - self.matching(FRAME_NAME)


@pytest.fixture(scope="module")
def modules():
    files = {file.relative_to(PACKAGE).as_posix(): file for file in PACKAGE.rglob("*.py")}
    files["pytest_streamlog.py"] = PACKAGE.parent / "pytest_streamlog.py"
    return {path: Names(file.read_text(encoding="utf-8")) for path, file in files.items()}


def users_of(pattern, modules):
    return {path for path, names in modules.items() if names.matching(pattern)}


def test_modules_that_use_frames_are_listed(modules):
    assert users_of(FRAME_NAME, modules) == MAY_USE_FRAMES


def test_modules_that_use_code_objects_are_listed(modules):
    assert users_of(BYTECODE_NAME, modules) == MAY_USE_BYTECODE
    assert users_of(CODE_NAME, modules) - MAY_USE_BYTECODE - MAY_USE_FRAMES == MAY_USE_CODE_METADATA


def test_private_names_are_listed(modules):
    own_names = set().union(*(names.defined for names in modules.values()))
    found = {path: names.private(own_names) for path, names in modules.items()}
    assert {path: names for path, names in found.items() if names} == MAY_USE_PRIVATE_NAMES


def test_private_names_in_c_are_listed():
    pattern = re.compile(r"\b(?:_Py\w+|lv_tag|ob_digit|ob_shash)\b")
    found = {
        file.name: set(pattern.findall(file.read_text(encoding="utf-8"))) - DOCUMENTED
        for file in PACKAGE.glob("_native/*.[ch]")
    }
    assert {path: names for path, names in found.items() if names} == C_PRIVATE_NAMES


def test_every_private_name_has_a_check():
    checked = Names(Path(__file__).read_text(encoding="utf-8")).used | Names(SPAWNING_PROGRAM).used
    assert set().union(*MAY_USE_PRIVATE_NAMES.values()) <= checked


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        ("import _heapq", {"_heapq"}),
        ("from threading import _active as active", {"_active"}),
        ("loop._ready", {"_ready"}),
        ("getattr(loop, '_ready', None)", {"_ready"}),
        ("vars(loop)['_ready']", {"_ready"}),
        ("type(thread).__name__ == '_MainThread'", {"_MainThread"}),
        ("import logging; logging._lock", {"_lock"}),
        ("producer._lock", set()),
        ("self.socket._accept()", {"_accept"}),
        ("self._accept()", set()),
        ("row._asdict()", set()),
    ],
)
def test_search_finds_private_names(source, expected):
    assert Names(source).private(own_names={"_lock", "_accept"}) == expected


def test_attributes_of_frames_and_code_objects_exist(modules):
    owners = {
        "f": types.FrameType,
        "tb": types.TracebackType,
        "co": types.CodeType,
        "cr": types.CoroutineType,
        "gi": types.GeneratorType,
        "ag": types.AsyncGeneratorType,
    }
    missing = set()
    for names in modules.values():
        for name in names.matching(FRAME_NAME) | names.matching(CODE_NAME):
            owner = owners.get(name.partition("_")[0])
            if owner is not None and not hasattr(owner, name):
                missing.add(name)
    assert not missing


@pytest.mark.parametrize(
    ("statement", "instruction"),
    [
        ("return limit", "LOAD_GLOBAL"),
        ("return row['price']", "LOAD_CONST"),
        ("return row.price", "LOAD_ATTR"),
        ("return row.pop()", "LOAD_ATTR|LOAD_METHOD"),
        ("return row()", "CALL.*"),
        ("return row * 2", "BINARY_.*"),
        ("return row > 2", "COMPARE_OP"),
        ("return not row", "UNARY_NOT"),
        ("return 1 if row else 2", ".*IF_(TRUE|FALSE)"),
        ("row += 1", "INPLACE_.*|BINARY_OP"),
        ("row.price = 1", "STORE_ATTR"),
        ("row['price'] = 1", "STORE_SUBSCR"),
        ("row[start:] = []", "STORE_SUBSCR|STORE_SLICE"),
        ("del row.price", "DELETE_ATTR"),
        ("del row['price']", "DELETE_SUBSCR"),
        ("global total; total = 1", "STORE_GLOBAL"),
        ("total = 1; return lambda: total", "STORE_DEREF"),
        ("import os", "IMPORT_NAME"),
    ],
)
def test_instructions_keep_the_names_that_the_package_looks_for(statement, instruction):
    namespace = {}
    exec(f"def function(row): {statement}", namespace)
    names = [step.opname for step in dis.get_instructions(namespace["function"])]
    assert any(re.fullmatch(instruction, name) for name in names), names


def locals_on_stack(module):
    """Return the local variables of a module's frames on this stack, innermost first."""
    frames = [frame for frame, _ in traceback.walk_stack(sys._getframe())]
    return [dict(frame.f_locals) for frame in frames if frame.f_globals.get("__name__") == module]


def test_stack_shows_the_thread_and_the_future_of_an_executor():
    assert threading.get_ident() in sys._current_frames()
    with ThreadPoolExecutor(1) as executor:
        thread = executor.submit(threading.current_thread).result()
        assert executor.submit(locals_on_stack, "threading").result()[-1]["self"] is thread
        future = executor.submit(locals_on_stack, "concurrent.futures.thread")
        assert future in [getattr(variables.get("self"), "future", None) for variables in future.result()]


def test_stack_shows_the_worker_of_a_pool():
    with multiprocessing.pool.ThreadPool(1) as pool:
        frame = pool.apply(sys._getframe)
    assert frame.f_globals["__name__"] == "multiprocessing.pool"
    assert frame.f_code.co_name == "worker"


def test_stack_shows_the_signal_handler_of_asyncio_run():
    async def main():
        handler = signal.getsignal(signal.SIGINT)
        assert handler.func.__module__ == "asyncio.runners"
        assert any(handler in variables.values() for variables in locals_on_stack("asyncio.runners"))

    previous = signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        asyncio.run(main())
    finally:
        signal.signal(signal.SIGINT, previous)


def test_asyncio_exposes_the_running_loop():
    async def main():
        assert asyncio._get_running_loop() is asyncio.get_running_loop()

    assert asyncio._get_running_loop() is None
    asyncio.run(main())


def test_reentrant_lock_knows_its_owner():
    lock = threading.RLock()
    with lock, ThreadPoolExecutor(1) as executor:
        assert lock._is_owned()
        assert not executor.submit(lock._is_owned).result()
    assert not lock._is_owned()


@pytest.mark.posix("fork")
@pytest.mark.parametrize("create_lock", [threading.Lock, threading.RLock])
def test_lock_of_another_thread_can_be_reset(create_lock):
    lock = create_lock()
    with ThreadPoolExecutor(1) as executor:
        executor.submit(lock.acquire)
    lock._at_fork_reinit()
    assert lock.acquire(blocking=False)


def test_low_level_thread_starts():
    started = queue.SimpleQueue()
    identifier = _thread.start_new_thread(lambda: started.put(threading.get_ident()), ())
    assert started.get(timeout=60) == identifier


def test_low_level_socket_is_the_base_of_the_public_one():
    assert issubclass(socket.socket, _socket.socket)
    assert callable(_socket.socket._accept)


def test_unfinished_import_has_a_mark_and_a_lock_with_an_owner(tmp_path, monkeypatch):
    def observe(spec):
        assert spec._initializing
        return importlib._bootstrap._module_locks[spec.name]().owner

    (tmp_path / "unfinished.py").write_text("import observer\nowner = observer.observe(__spec__)")
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setitem(sys.modules, "observer", types.SimpleNamespace(observe=observe))
    module = importlib.import_module("unfinished")
    del sys.modules["unfinished"]
    assert module.owner == importlib._bootstrap._thread.get_ident()
    assert not module.__spec__._initializing


SPAWNING_PROGRAM = """
import multiprocessing
process = multiprocessing.current_process()
print(hasattr(process, "_inheriting"), flush=True)
if __name__ == "__main__":
    assert type(process).__name__ == "_MainProcess"
    child = multiprocessing.get_context("spawn").Process()
    child.start()
    child.join()
"""


def test_spawned_process_is_marked_while_it_imports_the_main_module(tmp_path):
    program = tmp_path / "program.py"
    program.write_text(SPAWNING_PROGRAM)
    output = subprocess.check_output([sys.executable, program], text=True, timeout=60)
    assert output.split() == ["False", "True"]


def test_parser_exposes_its_actions():
    parser = argparse.ArgumentParser(add_help=False)
    option = parser.add_argument("--dir")
    commands = parser.add_subparsers()
    assert parser._actions == [option, commands]
    assert parser._option_string_actions == {"--dir": option}
    assert parser._get_positional_actions() == [commands]
    assert isinstance(commands, argparse._SubParsersAction)


def test_base_executable_exists():
    assert os.path.isfile(sys._base_executable)
