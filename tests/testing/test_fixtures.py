"""Tests for the pytest plugin, which run pytest on sample user tests."""

import builtins
import gc
import re
import runpy
import time
import weakref
from typing import Any

import pytest

import pytest_streamlog
import streamlog
from streamlog.client.services.internals import backend_of
from streamlog.testing import Faults, MovingClock
from streamlog.testing.fixtures import (
    describe_state,
    fresh_cluster,
    marked_options,
    seed_of,
    topic_name,
)
from streamlog.testing.leaks import Leaks
from tests.testing.conftest import Run
from tests.wire.wire_client import WireClient, batch, fetch, produce

pytest_plugins = ["pytester"]
FIXTURE = object()


def test_each_test_has_a_cluster_of_its_own(run: Run) -> None:
    result = run(
        """
        import asyncio

        import pytest

        from streamlog.testing import aio, assert_records
        from tests.wire.wire_client import WireClient, batch, produce

        @pytest.mark.parametrize("value", [b"one", b"two"])
        def test_real_clients(streamlog_cluster, streamlog_topic, kafka_bootstrap, value):
            assert streamlog_cluster.topics == [streamlog_topic.name]
            with WireClient(kafka_bootstrap) as client:
                assert produce(client, streamlog_topic.name, batch(value))["error_code"] == 0
            assert_records(streamlog_cluster, streamlog_topic.name, [value])

        pytestmark = pytest.mark.streamlog(num_partitions=2, brokers=2)

        @pytest.mark.streamlog(num_partitions=4)
        def test_markers(streamlog_cluster, streamlog_topic):
            assert (len(streamlog_cluster.brokers), len(streamlog_topic)) == (2, 4)

        def test_asyncio(streamlog_aio_cluster, streamlog_aio_topic):
            async def main():
                name = streamlog_aio_topic.name
                async with streamlog_aio_cluster.producer() as producer:
                    await producer.send(name, b"one")
                group = streamlog_aio_cluster.consumer_group("billing", [name])
                async with group.consumer() as consumer:
                    async def read():
                        while True:
                            await consumer.poll(5)
                    reading = asyncio.create_task(read())
                    await aio.settle(streamlog_aio_cluster)
                    reading.cancel()
                    await asyncio.wait([reading])
                await aio.assert_records(streamlog_aio_cluster, name, [b"one"])
                assert len(await aio.wait_for_records(streamlog_aio_cluster, name)) == 1

            asyncio.run(main())

        def test_faults(streamlog_cluster, streamlog_faults, streamlog_topic):
            streamlog_faults.fail_next("Produce", 44)
            with streamlog_cluster.producer() as producer, pytest.raises(ValueError):
                producer.send(streamlog_topic.name, b"one").result()

        def test_time(streamlog_cluster, streamlog_clock):
            topic = streamlog_cluster.create_topic("old", config={"retention.ms": 60_000})
            with streamlog_cluster.producer() as producer:
                producer.send("old", b"one", partition=0)
            streamlog_clock.advance(3600)
            streamlog_cluster.clean()
            assert topic[0].log_start_offset == 1
        """
    )
    result.assert_outcomes(passed=6)


def test_leaked_resources_fail_the_test(run: Run) -> None:
    result = run(
        """
        import threading

        import pytest
        import streamlog
        from tests.wire.wire_client import WireClient

        left = []
        stop = threading.Event()

        def test_leaky(streamlog_cluster, kafka_bootstrap):
            left.append(streamlog_cluster.consumer())
            left.append(streamlog.open(":memory:", sync="off"))
            left.append(threading.Thread(target=lambda: stop.wait(60), name="worker"))
            left[-1].start()
            left.append(client := WireClient(kafka_bootstrap))
            client.call("FindCoordinator", 3, key="billing", key_type=0)
            client.call("JoinGroup", 3, group_id="billing", session_timeout_ms=10_000, rebalance_timeout_ms=10_000,
                        protocol_type="consumer", protocols=[{"name": "range", "metadata": b""}])

        @pytest.mark.streamlog(leaks=False)
        def test_leaks_allowed(streamlog_cluster):
            stop.set()
            left[1].close()
            left[2].join()
            left[3].__exit__()
            left.append(streamlog_cluster.consumer())

        def test_clean(streamlog_cluster):
            streamlog_cluster.create_topic("orders")
            with streamlog_cluster.consumer_group("billing", ["orders"]).consumer() as consumer:
                consumer.poll(0)
            with streamlog.open(":memory:"):
                thread = threading.Thread(target=stop.wait)
                thread.start()
        """
    )
    result.assert_outcomes(passed=3, errors=1)
    result.stdout.fnmatch_lines(
        [
            "test_leaky leaked resources:",
            "  unclosed consumer: <Consumer no group 0 partitions>*",
            "  consumer of client 'test' is still in its group as test-*",
            "  unclosed cluster: <Cluster *",
            "  thread 'worker' is still running in <lambda> at *test_leaked_resources_fail_the_test.py:*",
        ]
    )


def test_fault_that_was_never_triggered_warns(run: Run) -> None:
    result = run(
        """
        import pytest

        def test_typo(streamlog_cluster, streamlog_faults):
            streamlog_faults.fail_next("Produce", 44, topic="oders")
            streamlog_faults.delay("Fetch", 5)
            streamlog_cluster.create_topic("orders")
            with streamlog_cluster.producer() as producer:
                producer.send("orders", b"one").result()

        def test_topic_created_later(streamlog_cluster, streamlog_faults):
            streamlog_faults.fail_next("Produce", 44, times=2, topic="orders")
            streamlog_cluster.create_topic("orders")
            with streamlog_cluster.producer() as producer, pytest.raises(ValueError):
                producer.send("orders", b"one").result()

        def test_cleared(streamlog_cluster, streamlog_faults):
            streamlog_faults.fail_next("Produce", 44)
            streamlog_faults.clear()
        """
    )
    result.assert_outcomes(passed=3, warnings=2)
    result.stdout.fnmatch_lines(
        [
            "*<Fault: fail Produce of topic 'oders' * topic 'oders' does not exist; did you mean 'orders'?",
            "*<Fault: delay Fetch by 5 ms, met 0>: no request in this test matched this fault",
        ]
    )


def test_failure_report_shows_the_cluster_state(run: Run) -> None:
    result = run(
        """
        from streamlog.testing import read_records

        def test_orders(streamlog_cluster):
            streamlog_cluster.create_topic("orders")
            with streamlog_cluster.producer() as producer:
                producer.send("orders", b"one")
                producer.send("orders", b"two")
            streamlog_cluster.consumer_group("billing", ["orders"]).reset_offsets(1)
            streamlog_cluster.consumer_group("invoices", ["orders"]).reset_offsets("latest")
            with streamlog_cluster.consumer_group("mail", ["orders"], enable_auto_commit=False).consumer() as mail:
                assert len(mail.poll(5)) == 2
            one, two = read_records(streamlog_cluster, "orders")
            assert [one, one] == [one, two]
        """,
        "--streamlog-seed=7",
    )
    result.assert_outcomes(failed=1)
    result.stdout.fnmatch_lines(
        [
            "E * records differ",
            "E *[[]1[]] offset: 0 != 1",
            "E *[[]1[]] value: b'one' != b'two'",
            "topic orders  0:0..2",
            "  <Record orders-0@1 key=None value=b'two' *",
            "group billing  Empty, 0 members, lag {'orders-0': 1}",
            "group invoices  Empty, 0 members, no lag on orders-0",
            "group mail  Empty, 0 members, lag {'orders-0': 2}",
            "--streamlog-seed=7",
        ]
    )


def test_loading_the_plugin_does_not_import_streamlog(monkeypatch: pytest.MonkeyPatch) -> None:
    """pytest loads the plugin in every run."""
    imported: list[str] = []
    real_import = builtins.__import__

    def note(name: str, *arguments: Any, **options: Any) -> Any:
        imported.append(name)
        return real_import(name, *arguments, **options)

    monkeypatch.setattr(builtins, "__import__", note)
    runpy.run_path(pytest_streamlog.__file__)
    assert "pytest" in imported
    assert not [name for name in imported if name.startswith("streamlog")]


def test_plugin_uses_only_the_hook_options_of_pluggy_1_0(monkeypatch: pytest.MonkeyPatch) -> None:
    """Debian 12 has it, with pytest 7.2."""

    def hookimpl(hookwrapper=False, optionalhook=False, tryfirst=False, trylast=False, specname=None):
        return lambda function: function

    monkeypatch.setattr(pytest, "hookimpl", hookimpl)
    assert "pytest_runtest_makereport" in runpy.run_path(pytest_streamlog.__file__)


def test_plugin_has_no_hooks_or_fixtures_before_pytest_7(monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as patched:
        patched.delattr(pytest, "StashKey")
        patched.setattr(
            pytest, "fixture", lambda function=None, **_: FIXTURE if function else lambda _: FIXTURE
        )
        names = runpy.run_path(pytest_streamlog.__file__)
    assert not [name for name, value in names.items() if name.startswith("pytest_") or value is FIXTURE]


@pytest.mark.long
def test_workers_of_xdist_share_the_seed(pytester: pytest.Pytester) -> None:
    pytester.makepyfile(
        """
        import pytest

        @pytest.mark.parametrize("number", range(2))
        def test_seed(request, number):
            with open(f"seed-{number}", "w") as file:
                file.write(str(request.config.option.streamlog_seed))
        """
    )
    result = pytester.runpytest_subprocess("-p", "pytest_streamlog", "-p", "no:cacheprovider", "-n2")
    result.assert_outcomes(passed=2)
    seeds = {(pytester.path / f"seed-{number}").read_text() for number in range(2)}
    assert len(seeds) == 1
    assert seeds != {"None"}


def test_state_report_and_leak_check_do_not_wait_for_a_leader() -> None:
    with streamlog.open(":memory:", brokers=2, sync="off") as cluster:
        cluster.create_topic("orders")
        cluster.consumer_group("billing", ["orders"]).reset_offsets()
        cluster.brokers[0].pause()
        started = time.monotonic()
        assert (
            "some groups may be missing, because not all brokers are running: "
            "[<Broker 0 paused controller>, <Broker 1 running>]" in describe_state(cluster)
        )
        assert Leaks().found(cluster) == []
        assert time.monotonic() - started < 30, "it waited for a leader, which takes a minute"
        cluster.brokers[0].resume()


def test_per_test_cluster_is_cheap() -> None:
    """Opening a cluster with a topic and a listener, checking for leaks and closing takes about 8 ms.

    The limit leaves a margin for machines with shared CPUs.
    """
    durations = []
    for _ in range(7):
        started = time.process_time()
        leaks = Leaks()
        with fresh_cluster({}, MovingClock(), 1) as cluster:
            cluster.create_topic("orders")
            with cluster.listen():
                pass
            assert leaks.found(cluster) == []
        durations.append(time.process_time() - started)
    assert min(durations) < 0.060, durations


def test_cluster_is_garbage_collected_after_its_test() -> None:
    with fresh_cluster({}, MovingClock(), 1) as cluster:
        Faults(cluster).delay("Produce", 1)
        with cluster.listen() as listener, WireClient(listener.bootstrap_servers) as client:
            cluster.create_topic("orders")
            assert fetch(client, "orders", 0)["error_code"] == 0
            produce(client, "orders", batch(b"one"))
        backend = weakref.ref(cluster._backend)
    del cluster, listener, client
    gc.collect()
    assert backend() is None


def test_topic_names_are_derived_from_the_test_name() -> None:
    assert topic_name("test_orders[a b/c-1]") == "test_orders-a-b-c-1"
    assert topic_name("[..]") == "topic"
    assert len(topic_name("x" * 1000)) <= 249


def test_seeds_differ_by_test() -> None:
    assert seed_of(1, "a") == seed_of(1, "a")
    assert len({seed_of(1, "a"), seed_of(2, "a"), seed_of(1, "b")}) == 3


def test_marker_rejects_positional_arguments(request: pytest.FixtureRequest) -> None:
    request.node.add_marker(pytest.mark.streamlog(3))
    with pytest.raises(ValueError, match=r"streamlog\(brokers=3\)"):
        marked_options(request.node)


@pytest.mark.parametrize(
    "replicas",
    [
        pytest.param(replicas, marks=pytest.mark.streamlog(**options))
        for replicas, options in [
            (2, {"brokers": 2}),
            (3, {"brokers": 4}),
            (1, {"brokers": 3, "default_replication_factor": 1}),
            (2, {"brokers": 3, "config": {"default.replication.factor": 2}}),
        ]
    ],
)
def test_topics_get_a_replica_on_each_broker_up_to_three(
    streamlog_topic: streamlog.Topic, replicas: int
) -> None:
    assert streamlog_topic.replication_factor == replicas


@pytest.mark.exclusive("it crashes a broker")
@pytest.mark.streamlog(brokers=3, broker_session_timeout_ms=600_000)
def test_report_lists_the_groups_of_running_brokers(
    streamlog_cluster: streamlog.Cluster, kafka_bootstrap: str
) -> None:
    orders = streamlog_cluster.declare_topic("orders", value=str, partitions=3)
    orders.write("tea", partition=0)
    for name in "abc":
        streamlog_cluster.consumer_group(name, [orders]).run(bool, stop_at_end=True)
    coordinators = {name: streamlog_cluster.brokers.coordinator(group=name).id for name in "abc"}
    reachable = [name for name in "abc" if coordinators[name] != coordinators["a"]]
    streamlog_cluster.brokers[coordinators["a"]].crash()
    report = describe_state(streamlog_cluster)
    assert (
        reachable and re.findall(r"group (\w)  Empty, 0 members, lag unknown, committed", report) == reachable
    )
    assert report.count(":offline") == 1


def test_leak_check_does_not_start_the_group_coordinator(streamlog_cluster: streamlog.Cluster) -> None:
    assert Leaks().found(streamlog_cluster) == []
    assert "__consumer_offsets" not in backend_of(streamlog_cluster).topics
