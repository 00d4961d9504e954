"""The pytest plugin: a fresh cluster for each test, and a bootstrap address for any Kafka client.

    def test_orders(streamlog_cluster, kafka_bootstrap): ...

pytest loads this module in every run, even in projects that do not use streamlog, so it does not import
streamlog until a test requests a fixture. The fixtures are implemented in `streamlog.testing.fixtures`, and
docs/testing.md explains how to use them.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Generator, Iterator
from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:
    from streamlog import Cluster, Topic, aio
    from streamlog.testing import BenchmarkResult, Faults, MovingClock
    from streamlog.testing.fixtures import SharedCluster

MARKER = (
    "streamlog(**options): cluster options for the `streamlog_cluster` fixture, such as brokers=3 or num_partitions=4; "
    "leaks=False allows the test to leave consumers and clusters open and threads running"
)
BENCHMARK = "pipeline benchmark"
WARNINGS = "streamlog warnings"
HAS_FAILED = pytest.StashKey[bool]()


def pytest_addoption(parser: pytest.Parser) -> None:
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


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", MARKER)
    if config.option.streamlog_seed is None:
        shared_seed = getattr(config, "workerinput", {}).get("streamlog_seed")
        config.option.streamlog_seed = shared_seed or int.from_bytes(os.urandom(4), "big")
    if config.option.streamlog_real and hasattr(config, "workerinput"):
        raise pytest.UsageError(
            "--streamlog-real cannot run tests in parallel, because they share one Kafka cluster; use -n 0"
        )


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


@pytest.fixture
def streamlog_clock(request: pytest.FixtureRequest) -> MovingClock:
    """Return the clock of `streamlog_cluster`. Call `advance(seconds)` on it to skip ahead in time."""
    if _kafka_servers(request):
        from streamlog.testing.real_kafka import KafkaClock

        return KafkaClock()
    from streamlog.testing import MovingClock

    return MovingClock()


@pytest.fixture
def streamlog_cluster(
    request: pytest.FixtureRequest, streamlog_clock: MovingClock, streamlog_seed: int
) -> Iterator[Cluster]:
    """Provide a fresh in-memory cluster, opened with the options of `@pytest.mark.streamlog(...)`.

    The test fails if it leaves a consumer or another cluster open, or a thread running. Pass `leaks=False` to
    the marker to turn this check off.
    """
    from streamlog.testing.fixtures import Leaks, fresh_cluster, marked_options

    options = marked_options(request.node)
    leaks = Leaks()
    servers = _kafka_servers(request)
    if servers:
        from streamlog.testing.real_kafka import real_cluster

        opening = real_cluster(servers, options)
    else:
        opening = fresh_cluster(options, streamlog_clock, streamlog_seed)
    with opening as cluster:
        yield cluster
        checks_leaks = options.get("leaks", True) and not request.node.stash.get(HAS_FAILED, False)
        found = leaks.found(cluster) if checks_leaks else []
    if found:
        pytest.fail(
            f"{request.node.name} leaked resources:\n" + "\n".join(f"  {line}" for line in found),
            pytrace=False,
        )


@pytest.fixture
def streamlog_topic(request: pytest.FixtureRequest, streamlog_cluster: Cluster) -> Topic:
    """Create a topic in `streamlog_cluster`, named after the test.

    The topic has one partition by default. Use `@pytest.mark.streamlog(num_partitions=4)` for more.
    """
    from streamlog.testing.fixtures import marked_options, topic_name

    partitions = marked_options(request.node).get("num_partitions", 1)
    return streamlog_cluster.create_topic(topic_name(request.node.name), partitions)


@pytest.fixture
def kafka_bootstrap(request: pytest.FixtureRequest, streamlog_cluster: Cluster) -> Iterator[str]:
    """Provide the `bootstrap.servers` address of `streamlog_cluster` for any Kafka client on this machine."""
    servers = _kafka_servers(request)
    if servers:
        yield servers
        return
    with streamlog_cluster.listen() as listener:
        yield listener.bootstrap_servers


@pytest.fixture
def schema_registry_url(request: pytest.FixtureRequest, streamlog_cluster: Cluster) -> Iterator[str]:
    """Provide the URL of the schema registry of `streamlog_cluster`, for any client of Confluent's REST API."""
    from streamlog.testing.fixtures import served_registry

    with served_registry(streamlog_cluster, _kafka_servers(request) is not None) as url:
        yield url


@pytest.fixture(scope="module")
def streamlog_module(request: pytest.FixtureRequest) -> Iterator[SharedCluster]:
    """Provide one `cluster`, with its `kafka_bootstrap` and `schema_registry_url`, to all tests of a module.

    The cluster gets the options of `pytestmark = pytest.mark.streamlog(...)`.
    """
    from streamlog.testing.fixtures import shared_cluster

    with shared_cluster(request.node, request.config.option.streamlog_seed) as shared:
        yield shared


@pytest.fixture(scope="session")
def streamlog_session(request: pytest.FixtureRequest) -> Iterator[SharedCluster]:
    """Provide one `cluster`, with its `kafka_bootstrap` and `schema_registry_url`, to the whole test run."""
    from streamlog.testing.fixtures import shared_cluster

    with shared_cluster(request.node, request.config.option.streamlog_seed) as shared:
        yield shared


@pytest.fixture
def streamlog_faults(request: pytest.FixtureRequest, streamlog_cluster: Cluster) -> Iterator[Faults]:
    """Provide fault injection for the clients of `streamlog_cluster`: `fail_next`, `drop_next`, `delay`.

    A fault that has not matched any request by the end of the test causes a warning.
    """
    if _kafka_servers(request):
        pytest.skip("cannot inject faults into a real Kafka cluster")
    from streamlog.testing import Faults
    from streamlog.testing.fixtures import unused_fault_warnings

    faults = Faults(streamlog_cluster)
    yield faults
    for message in unused_fault_warnings(faults, streamlog_cluster):
        request.node.warn(pytest.PytestWarning(message))


@pytest.fixture
def streamlog_aio_cluster(
    request: pytest.FixtureRequest, streamlog_cluster: Cluster
) -> Iterator[aio.Cluster]:
    """Provide `streamlog_cluster` with the asyncio API. It binds to the first event loop that uses it."""
    from streamlog.aio import Cluster as AioCluster
    from streamlog.testing.aio import LazyWorkers

    workers = LazyWorkers(is_remote=_kafka_servers(request) is not None)
    yield AioCluster(workers, streamlog_cluster)
    workers.close()


@pytest.fixture
def streamlog_aio_topic(streamlog_aio_cluster: aio.Cluster, streamlog_topic: Topic) -> aio.Topic:
    """Return `streamlog_topic` with the asyncio API."""
    return streamlog_aio_cluster.topic(streamlog_topic.name)


@pytest.fixture
def streamlog_benchmark(request: pytest.FixtureRequest) -> Callable[..., BenchmarkResult]:
    """Return `streamlog.testing.benchmark_pipeline`, which here fails the test if a fixed rate is not sustained.

    If pytest-benchmark is installed, it shows, saves and compares the repeats. Further calls in one test
    are named `test_name#2` and so on.
    """
    from streamlog.testing.benchmarks import benchmark_pipeline, fixtures_for_calls, store_rounds

    has_plugin = hasattr(request.config.option, "benchmark_compare")
    fixture = request.getfixturevalue("benchmark") if has_plugin else None
    fixtures = fixtures_for_calls(fixture)

    def run(*arguments: Any, **options: Any) -> BenchmarkResult:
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
        if "streamlog_benchmark" in names and "benchmark" not in names:
            names.append("benchmark")


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Add the named warnings to a report, and the cluster's state and the seed if the test has failed."""
    report = yield
    _add_warnings(report, item.config.option.streamlog_strict)
    cluster = getattr(item, "funcargs", {}).get("streamlog_cluster")
    if cluster is not None and report.when == "call" and report.failed:
        from streamlog.testing.fixtures import describe_state

        item.stash[HAS_FAILED] = True
        seed = f"--streamlog-seed={item.config.option.streamlog_seed}"
        report.sections.append(("streamlog", f"{describe_state(cluster)}\n{seed}"))
    return report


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
