"""The pytest plugin: a fresh cluster for each test, and a bootstrap address for any Kafka client.

    def test_orders(streamlog_cluster, kafka_bootstrap): ...

pytest loads this module in every run, even in projects that do not use streamlog, so it does not import
streamlog until a test requests a fixture. The fixtures are implemented in `streamlog.testing.fixtures`, and
docs/testing.md explains how to use them. For the same reason, it must load under any version of pytest.

pytest reads every attribute of a plugin and the signatures of its fixtures, which would resolve `lazy` imports.
So the imports are inside the functions, and their annotations are quoted.
"""

import inspect
import os
import sys
from collections.abc import Callable, Generator, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:
    from streamlog import Cluster, Topic, aio
    from streamlog.testing import BenchmarkResult, Faults, MovingClock
    from streamlog.testing.directories import DirectoryRuntime
    from streamlog.testing.shared_clusters import SharedCluster

MARKER = (
    "streamlog(**options): cluster options for the `streamlog_cluster` fixture, such as brokers=3 or num_partitions=4; "
    "leaks=False allows the test to leave consumers and clusters open and threads running"
)
PATH_MARKER = (
    "streamlog_path(brokers): the default number of brokers for the clusters in the `streamlog_path` fixture, "
    "whose topics then get up to three replicas"
)
BENCHMARK = "pipeline benchmark"
WARNINGS = "streamlog warnings"
StashKey: Any = getattr(pytest, "StashKey", object)
"""New in pytest 7; see the end of this module."""
HAS_FAILED: pytest.StashKey[bool] = StashKey()
SHARED_FIXTURES = ("streamlog_module", "streamlog_session")
"""The fixtures of shared clusters, with the narrowest scope first."""
SHARED: pytest.StashKey[dict[str, tuple[SharedCluster, set[str]]]] = StashKey()
"""The open cluster of each of those fixtures, and the names of the fixtures that are known to use it."""
DIRECTORY: pytest.StashKey[DirectoryRuntime] = StashKey()
"""The runtime of a test's `streamlog_path`."""
EXPORTED: pytest.StashKey[SharedCluster] = StashKey()
"""The session's cluster, if `streamlog_env` has started it."""


def pytest_addoption(parser: pytest.Parser, pluginmanager: pytest.PytestPluginManager) -> None:
    _exempt_from_rewriting(pluginmanager)
    parser.addini(
        "streamlog_env",
        "environment variables that get the address of `streamlog_session` before anything is imported",
        type="args",
    )
    parser.addini(
        "streamlog_options", "options for the clusters of all fixtures, such as num_partitions=4", type="args"
    )
    group = parser.getgroup("streamlog")
    group.addoption(
        "--streamlog-seed",
        type=int,
        metavar="N",
        help="seed for streamlog's random choices in tests; a failed test reports the seed that it used",
    )
    group.addoption(
        "--streamlog-real",
        metavar="HOST:PORT",
        help="also run each test that uses `streamlog_cluster` on this Kafka cluster, and list the tests whose "
        "outcomes differ; the cluster must be empty, and all its topics and groups are deleted after each test",
    )
    group.addoption(
        "--streamlog-strict",
        action="store_true",
        help="fail each test that causes one of streamlog's named warnings",
    )


def _exempt_from_rewriting(pluginmanager: pytest.PytestPluginManager) -> None:
    """Let Python import streamlog normally, from its bytecode.

    pytest would parse and compile every module of a distribution that has a plugin, and it has no public way to
    decline. The test helpers need no rewriting, because they build their own messages.
    """
    hook = getattr(pluginmanager, "rewrite_hook", None)
    getattr(hook, "_must_rewrite", set()).discard("streamlog")
    getattr(hook, "_marked_for_rewrite_cache", {}).clear()


@pytest.hookimpl(tryfirst=True)
def pytest_load_initial_conftests(early_config: pytest.Config) -> None:
    """Apply `streamlog_env` before a conftest.py, or a plugin such as pytest-django, imports the application."""
    _export_addresses(early_config)


def _export_addresses(config: pytest.Config) -> None:
    if not config.getini("streamlog_env") or EXPORTED in config.stash:
        return
    from streamlog.client.cluster.addresses import variables_for
    from streamlog.errors import StreamlogError
    from streamlog.testing.shared_clusters import shared_cluster

    stack = ExitStack()
    config.add_cleanup(stack.close)
    try:
        shared = config.stash[EXPORTED] = stack.enter_context(shared_cluster(_options(config), 0))
        variables = variables_for(shared, config.getini("streamlog_env"), "streamlog_env")
    except StreamlogError as error:
        raise pytest.UsageError(f"cannot start the cluster for streamlog_env: {error}") from error
    environment = stack.enter_context(pytest.MonkeyPatch.context())
    for name, value in variables.items():
        environment.setenv(name, value)


def _options(config: pytest.Config, node: Any = None) -> dict[str, Any]:
    """Return the options of `streamlog_options`, and those of a node's markers, which take precedence."""
    from streamlog.testing.fixtures import configured_options, marked_options

    marked = {} if node is None else marked_options(node)
    return {**configured_options(config.getini("streamlog_options")), **marked}


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", MARKER)
    config.addinivalue_line("markers", PATH_MARKER)
    if config.option.streamlog_seed is None:
        shared_seed = getattr(config, "workerinput", {}).get("streamlog_seed")
        config.option.streamlog_seed = shared_seed or int.from_bytes(os.urandom(4), "big")
    if config.option.streamlog_real and hasattr(config, "workerinput"):
        raise pytest.UsageError(
            "--streamlog-real cannot run tests in parallel, because they share one Kafka cluster; use -n 0"
        )
    _export_addresses(config)  # a conftest.py may have loaded this plugin
    if EXPORTED in config.stash:  # a pytest-xdist worker learns the seed only now
        from streamlog.client.services.internals import runtime_of
        from streamlog.testing.fixtures import seed_of

        random: Any = runtime_of(config.stash[EXPORTED].cluster).random
        random.seed(seed_of(config.option.streamlog_seed, ""))


@pytest.hookimpl(optionalhook=True)
def pytest_configure_node(node: Any) -> None:
    """Pass the seed to a new pytest-xdist worker, so that all workers use the same one."""
    node.workerinput["streamlog_seed"] = node.config.option.streamlog_seed


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    """With `--streamlog-real`, run each test that uses the cluster twice: on streamlog and on Kafka."""
    if metafunc.config.option.streamlog_real and "streamlog_cluster" in metafunc.fixturenames:
        backends = ["on-streamlog", "on-kafka"]
        metafunc.parametrize("streamlog_cluster", backends, indirect=True, ids=backends)


def _kafka_servers(request: pytest.FixtureRequest) -> str | None:
    """Return the address of the Kafka cluster that this test runs on, or None if it runs in memory."""
    backend = getattr(request.node, "callspec", None) and request.node.callspec.params.get(
        "streamlog_cluster"
    )
    return request.config.option.streamlog_real if backend == "on-kafka" else None


@pytest.fixture
def streamlog_seed(request: pytest.FixtureRequest) -> int:
    """Return a seed for this test, for example for `Simulation(seed=...)`.

    The seed is derived from `--streamlog-seed` and the test's node id.
    """
    from streamlog.testing.fixtures import seed_of

    return seed_of(request.config.option.streamlog_seed, request.node.nodeid)


def _shared_of(item: Any) -> "SharedCluster | None":
    """Return the shared cluster that a test uses, or None if it has its own. The narrowest scope counts."""
    names = set(getattr(item, "fixturenames", ()))
    if names & {"streamlog_cluster", "streamlog_path"}:
        return None
    config: pytest.Config = item.config
    opened = config.stash.get(SHARED, {})
    for shared, users in (opened[name] for name in SHARED_FIXTURES if name in opened):
        if names & users:
            return shared
    return config.stash.get(EXPORTED, None)


def _has_own_cluster(config: pytest.Config) -> bool:
    """Return whether a cluster is open that is not one of the shared ones."""
    from streamlog.testing.leaks import open_handles

    return bool({*open_handles()} - {shared.cluster for shared, _ in config.stash.get(SHARED, {}).values()})


def _warn_of_other_clusters(
    request: pytest.FixtureRequest, shared: "SharedCluster | None", part: str
) -> None:
    """Warn if a test names a cluster that `streamlog_faults` or `streamlog_clock` does not act on."""
    parameters = inspect.signature(request.function).parameters if request.function else ()
    for name, (other, _) in request.config.stash.get(SHARED, {}).items():
        if other is not shared and name in parameters and request.fixturename in parameters:
            message = (
                f"this test uses several clusters, and {request.fixturename} acts only on the one with the "
                f"narrowest scope; for {name}, use {name}.{part}"
            )
            request.node.warn(pytest.PytestWarning(message))


@pytest.fixture
def streamlog_clock(request: pytest.FixtureRequest) -> "Iterator[MovingClock]":
    """Provide the clock of the test's cluster. Call `advance(seconds)` on it to skip ahead in time.

    The wall-clock time of a shared cluster is set back after the test.
    """
    from streamlog.testing.moving_clock import MovingClock, restoring_wall_time

    shared = _shared_of(request.node)
    _warn_of_other_clusters(request, shared, "clock")
    if shared is not None:
        with restoring_wall_time(shared.clock):
            yield shared.clock
    elif _kafka_servers(request):
        from streamlog.testing.real_kafka import KafkaClock

        yield KafkaClock()
    else:
        yield MovingClock()


@pytest.fixture
def streamlog_cluster(
    request: pytest.FixtureRequest, streamlog_clock: "MovingClock", streamlog_seed: int
) -> "Iterator[Cluster]":
    """Provide a fresh in-memory cluster, opened with the options of `@pytest.mark.streamlog(...)`.

    The test fails if it leaves a consumer or another cluster open, or a thread running. Pass `leaks=False` to
    the marker to turn this check off.
    """
    from streamlog.testing.fixtures import fresh_cluster
    from streamlog.testing.leaks import Leaks

    options = _options(request.config, request.node)
    leaks = Leaks()
    servers = _kafka_servers(request)
    if servers:
        from streamlog.testing.real_kafka import real_cluster

        opening = real_cluster(servers, options)
    else:
        opening = fresh_cluster(options, streamlog_clock, streamlog_seed)
    with opening as cluster, ExitStack() as checks:
        exported = request.config.stash.get(EXPORTED, None)
        if exported is not None and "streamlog_session" not in request.fixturenames:
            from streamlog.testing.shared_clusters import rejecting_mix_ups

            def fail(message: str) -> None:
                pytest.fail(f"{request.node.name}: {message}", pytrace=False)

            checks.enter_context(rejecting_mix_ups(exported.cluster, cluster, fail))
        yield cluster
        checks_leaks = options.get("leaks", True) and not request.node.stash.get(HAS_FAILED, False)
        leaked = leaks.found(cluster) if checks_leaks else []
    if leaked:
        pytest.fail(
            f"{request.node.name} leaked resources:\n" + "\n".join(f"  {line}" for line in leaked),
            pytrace=False,
        )


@pytest.fixture
def streamlog_path(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory, streamlog_clock: "MovingClock"
) -> Iterator[Path]:
    """Provide a new, empty directory for an application that calls `streamlog.open` itself.

    `streamlog_clock` and `streamlog_faults` act on every cluster that this process opens in it, or in a
    directory inside it. Those that are still open after the test are closed.
    `@pytest.mark.streamlog_path(brokers=3)` gives them three brokers and three replicas by default.
    """
    from streamlog.testing.directories import directory_runtime, marked_variables
    from streamlog.testing.fixtures import marked_options

    path = tmp_path_factory.mktemp("streamlog")
    with (
        pytest.MonkeyPatch.context() as environment,
        directory_runtime(path, streamlog_clock) as request.node.stash[DIRECTORY],
    ):
        for name, value in marked_variables(path, marked_options(request.node, "streamlog_path")).items():
            environment.setenv(name, value)
        yield path
    del request.node.stash[DIRECTORY]


@pytest.fixture
def streamlog_topic(request: pytest.FixtureRequest, streamlog_cluster: "Cluster") -> "Topic":
    """Create a topic in `streamlog_cluster`, named after the test.

    The topic has one partition by default. Use `@pytest.mark.streamlog(num_partitions=4)` for more.
    """
    from streamlog.testing.fixtures import topic_name

    partitions = _options(request.config, request.node).get("num_partitions", 1)
    return streamlog_cluster.create_topic(topic_name(request.node.name), partitions)


@pytest.fixture
def kafka_bootstrap(request: pytest.FixtureRequest, streamlog_cluster: "Cluster") -> str:
    """Return the `bootstrap.servers` address of `streamlog_cluster` for any Kafka client on this machine."""
    # The listener closes with the cluster, after the leak check has seen which clients are still connected.
    return _kafka_servers(request) or streamlog_cluster.listen().bootstrap_servers


@pytest.fixture
def schema_registry_url(request: pytest.FixtureRequest, streamlog_cluster: "Cluster") -> Iterator[str]:
    """Provide the URL of the schema registry of `streamlog_cluster`, for any client of Confluent's REST API."""
    from streamlog.testing.fixtures import served_registry

    with served_registry(streamlog_cluster, _kafka_servers(request) is not None) as url:
        yield url


@pytest.fixture(scope="module")
def streamlog_module(request: pytest.FixtureRequest) -> "SharedCluster":
    """Provide one `cluster`, with its `kafka_bootstrap` and `schema_registry_url`, to all tests of a module.

    The cluster gets the options of `pytestmark = pytest.mark.streamlog(...)`. Call `reset()` to empty it.
    """
    return _share(request, None)


@pytest.fixture(scope="session")
def streamlog_session(request: pytest.FixtureRequest) -> "SharedCluster":
    """Provide one `cluster`, with its `kafka_bootstrap` and `schema_registry_url`, to the whole test run.

    The cluster gets the options of the pytest option `streamlog_options`. Call `reset()` to empty it.
    """
    return _share(request, request.config.stash.get(EXPORTED, None))


def _share(request: Any, shared: "SharedCluster | None") -> "SharedCluster":
    """Register the cluster of a fixture until its scope ends. Open it, unless it is given."""
    from streamlog.testing.fixtures import seed_of
    from streamlog.testing.shared_clusters import shared_cluster

    config = request.config
    name = request.fixturename
    stack = ExitStack()
    request.addfinalizer(stack.close)
    if shared is None:
        seed = seed_of(config.option.streamlog_seed, request.node.nodeid)
        shared = stack.enter_context(shared_cluster(_options(config, request.node), seed))
    # No test lists this fixture if another one has requested it with getfixturevalue().
    users = {name, getattr(getattr(request, "_parent_request", None), "fixturename", name)}
    config.stash.setdefault(SHARED, {})[name] = shared, users
    stack.callback(config.stash[SHARED].pop, name)
    return shared


def pytest_runtest_call(item: pytest.Item) -> None:
    """Warn if a test's markers have options that do not reach its cluster."""
    if DIRECTORY not in item.stash and any(marker.name == "streamlog_path" for marker in item.own_markers):
        item.warn(pytest.PytestWarning("@pytest.mark.streamlog_path needs the fixture streamlog_path"))
    if item.get_closest_marker("streamlog") is None or (shared := _shared_of(item)) is None:
        return
    names = [*getattr(item, "fixturenames", ()), *(marker.name for marker in item.own_markers)]
    if not any(name.startswith("streamlog") for name in names):
        return  # the module's marker may be meant for its other tests
    options = _options(item.config, item)
    if ignored := [name for name in options if name != "leaks" and shared.options.get(name) != options[name]]:
        message = (
            f"@pytest.mark.streamlog cannot set {', '.join(ignored)} for a shared cluster; use the pytest option "
            "streamlog_options, or for streamlog_module the module's pytestmark"
        )
        item.warn(pytest.PytestWarning(message))


@pytest.fixture
def streamlog_faults(request: pytest.FixtureRequest) -> "Iterator[Faults]":
    """Provide fault injection for the clients of the test's cluster: `fail_next`, `drop_next`, `delay`.

    The faults end with the test. One that has not matched any request by then causes a warning.
    """
    if _kafka_servers(request):
        pytest.skip("cannot inject faults into a real Kafka cluster")
    from streamlog.testing.fixtures import unused_fault_warnings

    faults = _faults_of(request)
    yield faults
    messages = list(unused_fault_warnings(faults))
    faults.clear()
    for message in messages:
        request.node.warn(pytest.PytestWarning(message))


def _faults_of(request: pytest.FixtureRequest) -> "Faults":
    from streamlog.testing import Faults
    from streamlog.testing.directory_faults import DirectoryFaults

    shared = _shared_of(request.node)
    _warn_of_other_clusters(request, shared, "faults")
    if shared is not None:
        return shared.faults
    has_cluster = "streamlog_cluster" in request.fixturenames
    if "streamlog_path" in request.fixturenames:
        request.getfixturevalue("streamlog_path")
        others = [request.getfixturevalue("streamlog_cluster")] if has_cluster else []
        return DirectoryFaults(request.node.stash[DIRECTORY], others)
    if not has_cluster and _has_own_cluster(request.config):
        message = (
            "streamlog_faults acts on streamlog_cluster, which this test does not request; for a cluster that "
            "you have opened, use streamlog.testing.Faults(cluster)"
        )
        request.node.warn(pytest.PytestWarning(message))
    return Faults(request.getfixturevalue("streamlog_cluster"))


@pytest.fixture
def streamlog_aio_cluster(
    request: pytest.FixtureRequest, streamlog_cluster: "Cluster"
) -> "Iterator[aio.Cluster]":
    """Provide `streamlog_cluster` with the asyncio API. It binds to the first event loop that uses it."""
    from streamlog.aio import Cluster as AioCluster
    from streamlog.testing.aio import LazyWorkers

    workers = LazyWorkers(is_remote=_kafka_servers(request) is not None)
    yield AioCluster(workers, streamlog_cluster)
    workers.close()


@pytest.fixture
def streamlog_aio_topic(streamlog_aio_cluster: "aio.Cluster", streamlog_topic: "Topic") -> "aio.Topic":
    """Return `streamlog_topic` with the asyncio API."""
    return streamlog_aio_cluster.topic(streamlog_topic.name)


@pytest.fixture
def streamlog_benchmark(request: pytest.FixtureRequest) -> "Callable[..., BenchmarkResult]":
    """Return `streamlog.testing.benchmark_pipeline`, which here fails the test if a fixed rate is not sustained.

    If pytest-benchmark is installed, it shows, saves and compares the repeats. Further calls in one test
    are named `test_name#2` and so on.
    """
    from streamlog.testing.benchmarks import benchmark_pipeline, fixtures_for_calls, store_rounds

    has_plugin = hasattr(request.config.option, "benchmark_compare")
    fixture = request.getfixturevalue("benchmark") if has_plugin else None
    fixtures = fixtures_for_calls(fixture)

    def run(*arguments: Any, **options: Any) -> "BenchmarkResult":
        if has_plugin:  # a failed call stores no rounds, and the plugin would warn about an unused fixture
            request.addfinalizer(lambda: setattr(fixture, "skipped", True))
        result = benchmark_pipeline(*arguments, **options)
        if result.settings.rate is not None and (result.overloaded or result.p99_ms is None):
            pytest.fail(str(result), pytrace=False)
        request.node.add_report_section("call", BENCHMARK, str(result))
        if has_plugin:
            store_rounds(next(fixtures), result)
        return result

    return run


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[Any]) -> None:
    """Make `--benchmark-skip` and `--benchmark-only` apply to the tests that use `streamlog_benchmark`."""
    for item in items if hasattr(config.option, "benchmark_compare") else ():
        names = getattr(item, "fixturenames", [])
        if "streamlog_benchmark" in names:
            item._nodeid = item.nodeid  # pytest-benchmark 5.3 reads this, and pytest 9.2 no longer has it
            if "benchmark" not in names:
                names.append("benchmark")


@pytest.hookimpl(hookwrapper=True)  # `wrapper=True` needs pluggy 1.1
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, Any]:
    """Add the named warnings to a report, and the cluster's state and the seed if the test has failed."""
    outcome = yield
    if outcome.excinfo is not None:
        return
    report = outcome.get_result()
    _add_warnings(report, item.config.option.streamlog_strict)
    if report.when != "call" or not report.failed:
        return
    shared = _shared_of(item)
    cluster = getattr(item, "funcargs", {}).get("streamlog_cluster") if shared is None else shared.cluster
    if cluster is None and DIRECTORY in item.stash:
        cluster = next(iter(item.stash[DIRECTORY].clusters), None)
    if cluster is not None:
        from streamlog.testing.fixtures import describe_state

        item.stash[HAS_FAILED] = True
        seed = f"--streamlog-seed={item.config.option.streamlog_seed}"
        report.sections.append(("streamlog", f"{describe_state(cluster)}\n{seed}"))


def _add_warnings(report: pytest.TestReport, is_strict: bool) -> None:
    """Attach the warnings of one phase of a test to its report. Each test can cause the same warning again."""
    pitfalls = sys.modules.get("streamlog.pitfalls")
    text = "\n".join(pitfalls.take()) if pitfalls else ""
    if not text:
        return
    if is_strict and report.passed:
        report.outcome = "failed"
        report.longrepr = f"--streamlog-strict fails a test that causes a warning:\n{text}"
    report.sections.append((WARNINGS, text))


def _show_warnings(terminalreporter: Any) -> None:
    """List each named warning with the tests that caused it."""
    tests: dict[str, dict[str, None]] = {}
    for reports in terminalreporter.stats.values():
        for report in reports:
            for warning in dict(getattr(report, "sections", ())).get(WARNINGS, "").splitlines():
                tests.setdefault(warning, {})[report.nodeid] = None
    if tests and not terminalreporter.config.option.disable_warnings:
        terminalreporter.section(WARNINGS, yellow=True)
        for warning, nodeids in tests.items():
            terminalreporter.write_line("\n".join([*nodeids, f"  {warning}"]))


def pytest_assertrepr_compare(op: str, left: Any, right: Any) -> list[str] | None:
    """Show the fields in which records differ, since pytest would truncate their reprs."""
    if op != "==" or "streamlog.record" not in sys.modules:
        return None
    from streamlog.testing.fixtures import compare_records

    return compare_records(left, right)


def pytest_terminal_summary(terminalreporter: Any, config: pytest.Config) -> None:
    """Show named warnings, pipeline benchmarks and the tests whose outcome differed with `--streamlog-real`."""
    _show_warnings(terminalreporter)
    for report in terminalreporter.stats.get("passed", []):
        for title, text in report.sections:
            if BENCHMARK in title:
                terminalreporter.section(report.nodeid, "-")
                terminalreporter.write_line(text)
    if not config.option.streamlog_real:
        return
    from streamlog.testing.real_kafka import parity

    outcomes = [
        (report.nodeid, category)
        for category in ("passed", "skipped", "xfailed", "xpassed", "failed", "error")  # the worst comes last
        for report in terminalreporter.stats.get(category, [])
    ]
    lines = parity(outcomes)
    if lines:
        terminalreporter.section("streamlog and Kafka")
        for line in lines:
            terminalreporter.write_line(line)


if not hasattr(pytest, "StashKey"):
    # The hooks and fixtures need pytest 7. Without them, an older one still runs all other tests.
    for _name in list(globals()):
        if _name.startswith(("pytest_", "streamlog_", "kafka_", "schema_")):
            del globals()[_name]
