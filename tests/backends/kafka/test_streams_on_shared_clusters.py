"""Streams applications on a cluster that has ACLs, other processes and Java producers."""

from contextlib import nullcontext

import pytest

pytest.importorskip("confluent_kafka", reason="needs the extra `kafka`")


import streamlog
from streamlog import Streams, col, pitfalls
from streamlog.client.services.internals import producers_of
from streamlog.errors import TopicAuthorizationError, TopologyChangedError
from streamlog.streams.rows.records import OutputRecords
from streamlog.streams.running.copartitioning import Copartitioning
from streamlog.streams.running.main_loop import opened
from streamlog.streams.tasks import checkpoint
from tests.backends.kafka.privileges import least_privileges
from tests.streams.partitioned_joins import NUMBERS, PARTITIONS, Shop


@pytest.fixture
def served():
    with streamlog.open(":memory:", sync="off") as cluster:
        yield cluster


@pytest.fixture
def connections(served):
    """Two connections, as two processes would have."""
    with served.listen() as listener:
        url = f"kafka://{listener.bootstrap_servers}"
        with streamlog.connect(url) as first, streamlog.connect(url) as other:
            yield first, other


def test_application_runs_restarts_and_resets_with_the_acls_of_kafka_streams(
    served, tmp_path, monkeypatch, caplog
):
    monkeypatch.setattr(checkpoint, "LEAST_RECORDS", 1)
    shop = Shop(served, "aggregate-table")
    shop.write("murmur2", "murmur2")
    served.producer().send("orders", b"not JSON", key=b"broken").result()
    served.create_topic("pairs", PARTITIONS, retention_ms=-1)
    served.create_topic("dead")
    with least_privileges(served, ["orders", "customers"], ["pairs", "dead"]) as cluster:
        app = shop.app(cluster, dead_letters="dead", state_dir=str(tmp_path))
        app.run(stop_at_end=True)
        assert shop.matched() == list(NUMBERS)
        assert [record.value for record in served.topic("dead")[0].read()] == [b"not JSON"]
        assert any(partition.log_start_offset for partition in served.topic("app-n-repartition"))
        app.reset("n")
        app.run(stop_at_end=True)
        assert len(app.store("customers")) == len(app.store("n")) == len(NUMBERS)
        app.reset()
    assert served.topics == ["customers", "dead", "orders", "pairs"]
    assert "lacks the optional DescribeConfigs permission on 'orders', 'customers'" in caplog.text


def test_reading_an_output_that_may_only_be_written_raises(served):
    served.create_topic("out").write(b"row")
    with least_privileges(served, [], ["out"]) as cluster, cluster.consumer() as consumer:
        consumer.assign([("out", 0)])
        with pytest.raises(TopicAuthorizationError):
            consumer.poll(30)


def test_missing_output_that_may_not_be_created_is_reported_at_the_start(served):
    served.create_topic("in")
    with least_privileges(served, ["in"], ["out"]) as cluster:
        app = Streams(cluster, "app")
        app.stream("in").map(col.n).to("out")
        with pytest.raises(TopicAuthorizationError, match=r"'out' does not exist.*allow Create"):
            app.run(stop_at_end=True)


def test_processes_have_distinct_transactional_ids_that_begin_with_the_name(served, connections):
    served.create_topic("in")
    ids = set()
    for cluster in connections:
        app = Streams(cluster, "app")
        app.stream("in").peek(print)
        with opened(app.program):
            ids |= {producer.config.transactional_id for producer in producers_of(cluster)} - {None}
    assert len(ids) == 2 and all(name.startswith("app-") for name in ids)


def test_process_that_has_read_no_table_rows_routes_like_their_producer(served, connections):
    shop = Shop(served, "rekeyed stream-table")
    copartitioning = Copartitioning(shop.app(connections[0]).program, connections[0])
    shop.write_customers("murmur2")
    written = {
        record.key: record.partition for partition in served.topic("customers") for record in partition.read()
    }
    sends = copartitioning.route(
        OutputRecords("app-orders-rekey-repartition", list(written), [b""] * len(written), 1)
    )
    assert {key: send.partition for send in sends for key in send.keys} == written


@pytest.mark.parametrize(("join", "moves"), [("stream-table", 0), ("rekeyed stream-stream", 2)])
def test_processes_that_start_together_agree_although_their_samples_differ(served, connections, join, moves):
    shop = Shop(served, join)
    first, second = (shop.app(cluster).program for cluster in connections)
    Copartitioning(first, first.cluster)
    shop.write("crc32", "murmur2")
    # Without the steps, the second process must stop, because the first may be about to join the group.
    with (
        nullcontext() if moves else pytest.raises(TopologyChangedError, match="place their keys differently")
    ):
        Copartitioning(second, second.cluster)
    assert first.topology.move_names == second.topology.move_names
    assert len(first.topology.move_names) == moves


def test_denied_description_gives_a_warning_and_the_handle_still_works(served):
    served.create_topic("out", 2, retention_ms=-1)
    pitfalls.take()
    with least_privileges(served, [], ["out"]) as cluster:
        cluster.declare_topic("out", key=int, value=str).write("a", 1)
    assert [message.rpartition(" ")[2] for message in pitfalls.take()] == ["[description-unavailable]"]
    with least_privileges(served, ["_streamlog_flow"], ["out", "_streamlog_flow"]) as cluster:
        served.declare_topic("other")
        cluster.declare_topic("out", key=int, value=str)
    assert (tuple(served.sql("SELECT * FROM out")[0]), pitfalls.take()) == ((1, "a"), [])
