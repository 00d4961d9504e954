"""Clusters that several tests share: their faults, clock, options and addresses, and `reset`."""

import os
from collections.abc import Iterator

import pytest

from streamlog import errors
from streamlog.testing import assert_records, read_records
from streamlog.testing.shared_clusters import SharedCluster, shared_cluster
from tests.support.waiting import until
from tests.testing.conftest import Run
from tests.wire.consumer_group import WireGroup
from tests.wire.wire_client import WireClient

pytest_plugins = ["pytester"]

TOTALS = """
    CREATE STREAM sales (customer STRING, total INT) WITH (partitions=2);
    CREATE TABLE totals AS SELECT customer, SUM(total) AS total FROM sales GROUP BY customer;
    INSERT INTO sales VALUES ('a', 1), ('a', 2);
    SELECT * FROM totals
"""


@pytest.fixture
def shared() -> Iterator[SharedCluster]:
    with shared_cluster({"num_partitions": 2}, 1) as shared:
        shared.cluster.create_topic("orders")
        yield shared


@pytest.mark.parametrize("fixture", ["streamlog_module", "streamlog_session"])
def test_faults_and_clock_act_on_the_shared_cluster_for_one_test(run: Run, fixture: str) -> None:
    result = run(
        f"""
        import time

        import pytest
        from streamlog.errors import TopicAuthorizationError

        @pytest.fixture(scope="module")
        def clients(request):
            cluster = request.getfixturevalue("{fixture}").cluster
            cluster.create_topic("orders", 2, retention_ms=60_000)
            with cluster.producer() as producer, cluster.consumer() as consumer:
                consumer.assign([("orders", 0)])
                producer.send("orders", b"one", partition=0).result()
                assert consumer.poll(5)
                yield cluster, producer, consumer

        def test_faults(clients, streamlog_faults):
            _, producer, consumer = clients
            producer.send("orders", b"two", partition=0).result()
            streamlog_faults.fail_next("Fetch", TopicAuthorizationError)
            with pytest.raises(TopicAuthorizationError):
                consumer.poll(5)
            streamlog_faults.fail_next("Produce", 44, times=2)
            with pytest.raises(ValueError):
                producer.send("orders", b"three").result()

        def test_clock(clients, streamlog_clock):
            streamlog_clock.advance(3600)
            clients[0].clean()
            assert clients[0].topic("orders")[0].log_start_offset == 2

        def test_nothing_remains({fixture}, clients):
            clients[1].send("orders", b"four").result()
            assert {fixture}.clock.wall_ms() <= time.time() * 1000 + 1

        def test_several_clusters({fixture}, streamlog_topic, streamlog_faults):
            assert streamlog_faults is not {fixture}.faults

        @pytest.mark.streamlog(brokers=3)
        def test_marker_is_too_late({fixture}):
            assert False
        """
    )
    result.assert_outcomes(passed=4, failed=1, warnings=2)
    result.stdout.fnmatch_lines(
        [
            "topic orders *",
            f"*for {fixture}, use {fixture}.faults",
            "*cannot set brokers for a shared cluster*",
        ]
    )


def test_faults_warn_that_they_miss_a_cluster_of_the_users(run: Run, shared: SharedCluster) -> None:
    result = run("def test_it(streamlog_faults): pass")
    result.stdout.fnmatch_lines(["*use streamlog.testing.Faults(cluster)"])


def test_addresses_and_options_apply_before_the_first_import(run: Run, pytester: pytest.Pytester) -> None:
    pytester.makeini(
        """
        [pytest]
        streamlog_env = BROKERS URL=kafka://{bootstrap}
        streamlog_options = num.partitions=3 auto_create_topics=False
        """
    )
    pytester.makeconftest("import os; os.environ['BROKERS']")
    result = run(
        """
        import os

        import pytest
        from tests.wire.wire_client import WireClient

        BROKERS, URL = os.environ["BROKERS"], os.environ["URL"]

        def test_session(streamlog_session):
            assert (BROKERS, URL) == (streamlog_session.kafka_bootstrap, f"kafka://{BROKERS}")
            assert len(streamlog_session.cluster.create_topic("orders")) == 3
            with WireClient(BROKERS) as client:
                client.call("Metadata", 4, topics=[{"name": "ordres"}], allow_auto_topic_creation=True)
            assert streamlog_session.cluster.topics == ["orders"]

        def test_faults_without_a_cluster_fixture(streamlog_faults):
            fault = streamlog_faults.delay("Metadata", 1)
            with WireClient(BROKERS) as client:
                client.call("Metadata", 4, topics=[], allow_auto_topic_creation=False)
            assert fault.met == 1

        @pytest.mark.streamlog(auto_create_topics=True)
        def test_marker_wins(streamlog_cluster, kafka_bootstrap):
            with WireClient(kafka_bootstrap) as client:
                client.call("Metadata", 4, topics=[{"name": "ordres"}], allow_auto_topic_creation=True)
            assert len(streamlog_cluster.topic("ordres")) == 3
        """
    )
    result.assert_outcomes(passed=3, warnings=0)
    assert "BROKERS" not in os.environ


@pytest.mark.parametrize("option", ["streamlog_options=brokers", "streamlog_env=A={brokers}"])
def test_invalid_pytest_options_are_usage_errors(run: Run, option: str) -> None:
    result = run("def test_nothing(): pass", "-o", "streamlog_env=A", "-o", option)
    assert result.ret == pytest.ExitCode.USAGE_ERROR
    result.stderr.fnmatch_lines([f"*invalid {option.partition('=')[0]} *"])


@pytest.mark.long
def test_each_xdist_worker_exports_its_own_address(pytester: pytest.Pytester) -> None:
    pytester.makeconftest("import os; os.environ['BROKERS']")
    pytester.makepyfile(
        """
        import os
        from pathlib import Path

        BROKERS = os.environ["BROKERS"]

        def test_address(streamlog_session, worker_id):
            assert BROKERS == streamlog_session.kafka_bootstrap
            Path(worker_id).write_text(BROKERS)
        """
    )
    options = ["-p", "pytest_streamlog", "-o", "streamlog_env=BROKERS", "-n2", "--dist=each"]
    pytester.runpytest_subprocess(*options).assert_outcomes(passed=2)
    assert len({path.read_text() for path in pytester.path.glob("gw*")}) == 2


def test_reset_empties_the_cluster(shared: SharedCluster) -> None:
    cluster = shared.cluster
    for _ in range(2):
        assert [tuple(row) for row in cluster.sql(TOTALS)] == [("a", 3)]
        cluster.consumer_group("billing", ["orders"]).reset_offsets()
        cluster.share_group("mailers", ["orders"]).schedule("orders", b"reminder", delay="1h")
        assert cluster.share_group("mailers").status().delayed == 1
        with WireClient(shared.kafka_bootstrap) as client:
            WireGroup(client, "killed").join("a")
            member = {"member_id": "a", "member_epoch": 0, "subscribed_topic_names": ["orders"]}
            assert client.call("ShareGroupHeartbeat", 1, group_id="mailers", **member)["error_code"] == 0
        shared.faults.fail_next("DeleteTopics", 44)
        shared.reset()
        assert (cluster.topics, cluster.groups, cluster.share_groups, shared.faults.rules) == ([], [], [], [])
        cluster.create_topic("orders")


def test_reset_deletes_subjects_but_cached_ids_stay_readable(shared: SharedCluster) -> None:
    cluster, schemas = shared.cluster, shared.cluster.schemas
    first = schemas.register("orders-value", '"int"')
    data = schemas.json_encoder("orders-value")("7")
    schemas.set_compatibility("FULL")
    shared.reset()
    shared.reset()
    assert (schemas.subjects(), schemas.compatibility()) == ([], "BACKWARD")
    second = schemas.register("orders-value", '"string"')
    assert second.version == 1 and second.id != first.id
    cluster.create_topic("orders")
    with cluster.producer() as producer:
        producer.send("orders", data)
    assert_records(cluster, "orders", [7])


@pytest.mark.parametrize("is_kafka_client", [True, False])
def test_reset_keeps_topics_for_a_running_service(shared: SharedCluster, is_kafka_client: bool) -> None:
    cluster = shared.cluster
    prices = cluster.create_topic("prices", cleanup_policy="compact")
    group = cluster.consumer_group("billing", ["orders"])
    with WireClient(shared.kafka_bootstrap) if is_kafka_client else group.consumer() as service:
        if is_kafka_client:
            WireGroup(service).join("a")
        until(lambda: (is_kafka_client or not service.poll(0)) and group.state == "Stable")
        with cluster.producer() as producer:
            producer.send("orders", b"old")
            producer.send("prices", b"old", b"key")
        with pytest.raises(errors.IllegalStateError, match=r"'billing' still has a consumer.*keep_topics"):
            shared.reset()
        shared.reset(keep_topics=True)
        assert read_records(cluster, "orders") == read_records(cluster, "prices") == []
        assert (len(group.members()), prices.config["cleanup.policy"]) == (1, "compact")


def test_reset_that_keeps_topics_empties_an_event_store(shared: SharedCluster) -> None:
    store = shared.cluster.event_store("accounts")
    version = store.append(b"a", [b"old"])
    shared.reset(keep_topics=True)
    assert (store.read(b"a"), store.last(b"a")) == ([], None)
    with pytest.raises(errors.ConfigError, match="discard the snapshot"):
        store.read(b"a", after=version)
    store.append(b"a", [b"new"], expected=0)
    assert [event.value for event in store.read(b"a")] == [b"new"]


def test_queries_and_disconnected_clients_are_not_leaks(streamlog_cluster, kafka_bootstrap) -> None:
    streamlog_cluster.sql(TOTALS)
    with WireClient(kafka_bootstrap) as client:
        WireGroup(client, topic="sales").join("a")
    assert len(streamlog_cluster.consumer_group("billing").members()) == 1


def test_package_is_not_rewritten(pytester: pytest.Pytester) -> None:
    """pytest marks all packages of a distribution that has a plugin, unless it is an editable install."""
    pytester.makepyfile(marking="import pytest; pytest.register_assert_rewrite('streamlog')")
    pytester.syspathinsert()
    pytester.makepyfile(
        """
        def test_loader(pytestconfig):
            assert pytestconfig.pluginmanager.rewrite_hook.find_spec("streamlog.serde", PATH) is None
        """.replace("PATH", repr(errors.__spec__.submodule_search_locations[0].rpartition(os.sep)[:1]))
    )
    options = ["-p", "marking", "-p", "pytest_streamlog", "-p", "no:benchmark"]
    pytester.runpytest_inprocess(*options).assert_outcomes(passed=1, warnings=0)


def test_checking_another_cluster_than_the_applications_fails(run: Run) -> None:
    result = run(
        """
        import os
        from confluent_kafka import Producer

        def test_mix_up(streamlog_cluster):
            streamlog_cluster.create_topic("orders")
            producer = Producer({"bootstrap.servers": os.environ["BROKERS"]})
            producer.produce("orders", b"one")
            assert producer.flush(30) == 0

        def test_own_cluster(streamlog_cluster):
            streamlog_cluster.create_topic("orders")

        def test_advice(streamlog_session):
            before = len(list(streamlog_session.cluster.topic("orders").read()))
            producer = Producer({"bootstrap.servers": os.environ["BROKERS"]})
            producer.produce("orders", b"two")
            assert producer.flush(30) == 0
            assert len(list(streamlog_session.cluster.topic("orders").read())) == before + 1
        """,
        *("-o", "streamlog_env=BROKERS"),
    )
    result.assert_outcomes(passed=3, errors=1)
    result.stdout.fnmatch_lines(["*test_mix_up: the application wrote 1 record to topic 'orders'*"])


def test_reset_restarts_brokers_and_keeps_a_member_that_is_reconnecting() -> None:
    with shared_cluster({"brokers": 3}, 1) as shared:
        with WireClient(shared.kafka_bootstrap.split(",")[0]) as client:
            coordinator = client.call("FindCoordinator", 1, key="service", key_type=0)
        with WireClient(f"{coordinator['host']}:{coordinator['port']}") as client:
            WireGroup(client, "service").join("a")
        other = shared.cluster.brokers[(coordinator["node_id"] + 1) % 3]
        other.crash()
        shared.reset(keep_topics=True)
        assert other.state == "running" and shared.cluster.groups == ["service"]
