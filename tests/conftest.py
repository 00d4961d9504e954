"""Configuration for all tests: parallelism, garbage collection and the environment of subprocesses.

`pytest` runs the user-facing folders in `testpaths` (pyproject.toml) in about two minutes. `pytest tests`
runs every test that takes no more than seconds. Both use up to `WORKERS_MAX` workers. A selection (a file, `-k` or
`-m`) runs in one process so that a debugger works. Override this with `-n 0` or `-n 3`.

The garbage collector would repeatedly traverse the thousands of collected test items. It is therefore
disabled during collection, and the items are then excluded with `gc.freeze`.

With PYTHONDONTWRITEBYTECODE set, each of about two hundred subprocesses would spend 0.25 to 0.5 seconds
recompiling the library. They share a temporary bytecode cache instead, which keeps the checkout clean.
"""

import gc
import os
import signal
import sys
import tempfile
from collections import Counter
from collections.abc import Generator
from pathlib import Path
from typing import Any

import pytest
from hypothesis import settings

pytest_plugins = ["tests.laws.cells", "tests.selection.plugin"]

# Property tests have no deadline, because the machine may be busy. They generate the same examples in every run unless
# `--hypothesis-profile=random` is given, as `make long` does.
settings.register_profile("random", deadline=None, derandomize=False)
settings.register_profile("seeded", deadline=None, derandomize=True)
settings.load_profile("seeded")

DEFAULT = "not long and not storm and not kafka and not systems and not browser"
"""The default marker expression, as in pyproject.toml."""
CASES_MAX = 2
"""The maximum number of cases of a parametrized test that plain `pytest` runs."""
WORKERS_MAX = 4
"""The maximum number of workers. More would disturb the tests that measure time."""


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--switch-interval",
        type=float,
        metavar="SECONDS",
        help="switch between threads this often, to expose races (Python's default is 0.005)",
    )
    parser.addoption(
        "--cases-max", type=int, metavar="N", help="run only the first N cases of each parametrized test"
    )
    parser.addoption(
        "--through-guest",
        action="store_true",
        help="make the clusters that tests open guests of a shared directory (see tests/support/through_guest.py)",
    )
    parser.addoption(
        "--with-index",
        action="store_true",
        help="give every topic that tests create `index=true` (see tests/support/with_index.py)",
    )


def names_tests(config: pytest.Config) -> bool:
    """Return whether the command line names specific tests, rather than nothing or the whole of `tests`."""
    given = [Path(config.invocation_params.dir, argument) for argument in config.args]
    return config.args_source is config.ArgsSource.ARGS and given != [Path(__file__).parent]


def is_for_users(config: pytest.Config) -> bool:
    """Return whether this is a plain `pytest` run without any selection."""
    if hasattr(config, "workerinput"):
        return bool(config.workerinput["is_for_users"])
    return (
        config.args_source is config.ArgsSource.TESTPATHS
        and config.option.markexpr == DEFAULT
        and not config.option.keyword
    )


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_auto_num_workers(config: pytest.Config) -> int:
    if names_tests(config) or config.option.keyword or config.option.markexpr != DEFAULT:
        return 0
    processors = os.cpu_count() or 1
    # Use one extra worker, because tests spend a fifth of their time waiting for processes, sessions and
    # disks.
    return min(WORKERS_MAX, processors + 1) if processors > 1 else 0


@pytest.hookimpl(optionalhook=True)
def pytest_configure_node(node: Any) -> None:
    node.workerinput["markexpr"] = node.config.option.markexpr
    node.workerinput["is_for_users"] = is_for_users(node.config)


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.enable()


@pytest.fixture(scope="session", autouse=True)
def isolate_nested_pytest(tmp_path_factory: pytest.TempPathFactory) -> None:
    """Give the pytest subprocesses of tests their own temporary root.

    pytest ends by deleting the directories of older runs in its root. For a whole suite, that takes over a minute.
    """
    os.environ["PYTEST_DEBUG_TEMPROOT"] = str(tmp_path_factory.mktemp("nested"))


@pytest.fixture(scope="module", autouse=True)
def collect_garbage_before_module() -> None:
    """Run the previous module's finalizers, and freeze the surviving objects.

    That module's teardown is too early, because pytest still holds the fixtures of its last test. Their clusters
    would never be freed, and each cluster slows down `runtime.holds_lock`.
    """
    gc.collect()
    gc.freeze()


@pytest.fixture(scope="module", autouse=True)
def forget_abandoned_transactions() -> None:
    """A test that simulates a crash leaves its transaction open in this thread, so later writes would warn."""
    if queue := sys.modules.get("streamlog.client.transactions.queue"):
        queue._context_entries.set(())


@pytest.fixture(scope="module", autouse=True)
def observe_writes_only_for_drain(request: pytest.FixtureRequest) -> None:
    """Test producers as applications have them, although collecting another module has imported `drain`."""
    from streamlog.client.producing import write_hooks

    uses_drain = hasattr(request.module, "drain")
    write_hooks.observer = (
        getattr(sys.modules.get("streamlog.testing.write_order"), "WRITES", None) if uses_drain else None
    )


@pytest.fixture(autouse=True)
def check_signal_handlers() -> Generator[None]:
    """Fail a test that leaves a handler behind. Otherwise a later test's signal would end its worker."""
    before = {number: signal.getsignal(number) for number in (signal.SIGINT, signal.SIGTERM)}
    yield
    left = {}
    for number, handler in before.items():
        if signal.getsignal(number) is not handler:
            left[number.name] = signal.signal(number, handler)
    assert not left, "the test has not restored a signal handler"


@pytest.fixture
def without_gc() -> Generator[None]:
    """Disable the garbage collector, for a test whose signal handler raises at an arbitrary point.

    Otherwise the exception can be raised in the finalizer of an earlier test's garbage, where it is ignored.
    """
    gc.disable()
    yield
    gc.enable()


def pytest_runtest_makereport() -> None:
    """Keep named warnings out of the summary. Hundreds of tests cause one on purpose, or use old timestamps."""
    if "streamlog.pitfalls" in sys.modules:
        sys.modules["streamlog.pitfalls"].take()


def pytest_make_parametrize_id(val: object, argname: str) -> str | None:
    """Keep non-ASCII bytes out of test IDs. gzip data has a timestamp, so workers would disagree on them."""
    return argname if isinstance(val, bytes) and not val.isascii() else None


@pytest.hookimpl(trylast=True)  # runs after selection by marker
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    cases_max = config.option.cases_max or (CASES_MAX if is_for_users(config) else None)
    if cases_max is None:
        return
    seen: Counter[str] = Counter()
    few = []
    others = []
    for item in items:
        test = item.nodeid.partition("[")[0]
        seen[test] += 1
        (few if seen[test] <= cases_max else others).append(item)
    items[:] = few
    config.hook.pytest_deselected(items=others)


def pytest_configure(config: pytest.Config) -> None:
    if config.option.switch_interval is not None:
        sys.setswitchinterval(config.option.switch_interval)
    config.addinivalue_line(
        "markers", "exclusive(reason): tests what is meant to differ in a guest; skipped by `make guests`"
    )
    config.addinivalue_line(
        "markers", "posix(feature): tests a feature that Windows lacks, and is skipped there"
    )
    if sys.platform == "win32":
        config.pluginmanager.import_plugin("tests.support.windows")
    if config.option.through_guest:
        config.pluginmanager.import_plugin("tests.support.through_guest")
    if config.option.with_index:
        config.pluginmanager.import_plugin("tests.support.with_index")
    if hasattr(config, "workerinput"):
        config.option.markexpr = config.workerinput["markexpr"]
    elif names_tests(config) and config.option.markexpr == DEFAULT:
        config.option.markexpr = "not long"  # include named storm and Kafka tests
    if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
        # A shell's background job ignores SIGINT. Subprocesses would inherit that and never stop when
        # interrupted.
        signal.signal(signal.SIGINT, signal.default_int_handler)
    os.environ["no_proxy"] = f"127.0.0.1,localhost,{os.environ.get('no_proxy', '')}"  # for the tests' servers
    if not sys.dont_write_bytecode or "PYTHONPYCACHEPREFIX" in os.environ:
        return
    cache = tempfile.TemporaryDirectory(prefix="streamlog-tests-bytecode-", ignore_cleanup_errors=True)
    config.add_cleanup(cache.cleanup)
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    os.environ["PYTHONPYCACHEPREFIX"] = cache.name
