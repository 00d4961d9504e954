"""Resending dead letters: which copies are written, and which groups handle them."""

import pytest

import streamlog
import streamlog.aio
from streamlog import Streams, connectors
from streamlog.client.producing.producer import Producer
from streamlog.errors import ConfigError, PolicyViolationError
from streamlog.testing import Faults, Simulation, read_records
from tests.client.groups.runners import WAYS, fail, opened, put, run, send, values
from tests.support.waiting import until


@pytest.fixture
def cluster():
    with opened() as cluster:
        yield cluster


@pytest.mark.parametrize("way", ["run", "aio run"])
def test_copies_of_an_interrupted_resend_are_not_handled(cluster, way, monkeypatch, caplog):
    send(cluster, 1)
    run(way, cluster, fail, dead_letters="dead")
    send_many = Producer.send_many

    def interrupted(producer, topic, records):
        if topic.startswith("connect-resent"):
            producer.flush()
            raise KeyboardInterrupt
        return send_many(producer, topic, records)

    with monkeypatch.context() as patched, pytest.raises(KeyboardInterrupt):
        patched.setattr(Producer, "send_many", interrupted)
        connectors.resend(cluster, "dead")
    assert [partition.high_watermark for partition in cluster.topic("orders")] == [3, 3]
    connectors.resend(cluster, "dead")
    seen = []
    run(way, cluster, seen.append, isolation_level="read_uncommitted")
    assert sorted(record.partition for record in seen) == [0, 1]


def test_copy_does_not_undo_a_later_update_or_deletion(cluster, caplog):
    cluster.create_topic("users", 2, cleanup_policy="compact")
    with cluster.producer() as producer:
        producer.send_many("users", [(key, b"old") for key in (b"ann", b"bob", b"eve")])
        producer.flush()
        cluster.consumer_group("g", ["users"]).run(fail, dead_letters="dead", stop_at_end=True)
        producer.send_many("users", [(b"ann", b"new"), (b"bob", None)])
    assert connectors.resend(cluster, "dead") == connectors.Resent({"users": 1}, 2)
    latest = {record.key: record.value for record in read_records(cluster, "users")}
    assert latest == {b"ann": b"new", b"bob": None, b"eve": b"old"}
    assert "its key has a later record" in caplog.text


def test_letter_of_a_letter_can_be_resent_twice(cluster):
    send(cluster, 1)
    run("run", cluster, fail, dead_letters="dead")
    cluster.consumer_group("retry", ["dead"]).run(fail, dead_letters="deader", stop_at_end=True)
    first = read_records(cluster, "dead")[0]
    assert connectors.resend(cluster, "deader").topics == {"dead": 2}
    copy = cluster.topic("dead")[0].read(isolation_level="read_uncommitted")[2]
    assert copy.headers[: len(first.headers)] == first.headers


def test_idle_application_commits_past_the_copies_of_other_groups(cluster):
    send(cluster, 1)
    run("run", cluster, fail, dead_letters="dead")
    app = Streams(cluster, "app")
    app.stream("orders").to("out")
    with app:
        until(lambda: len(read_records(cluster, "out")) == 2)
        connectors.resend(cluster, "dead")
        until(lambda: not any(cluster.consumer_group("app", ["orders"]).lag().values()))


def handled(group):
    records = []
    group.run(records.append, stop_at_end=True)
    return [record.value for record in records]


@pytest.mark.parametrize("change", ["partitions added", "recreated", "tombstone removed", None])
def test_resend_never_undoes_a_later_change_of_a_key(change):
    simulation = Simulation(1)
    with streamlog.open(":memory:", runtime=simulation) as cluster:
        topic = cluster.create_topic("prices", 2, cleanup_policy="compact,delete")
        put(cluster, "prices", b"old")
        cluster.consumer_group("g", ["prices"]).run(fail, dead_letters="dead", stop_at_end=True)
        if change == "partitions added":
            topic.add_partitions(3)
            put(cluster, "prices", b"new", partition=2)
        elif change == "recreated":
            topic.delete()
            cluster.create_topic("prices", 2, cleanup_policy="compact")
            put(cluster, "prices", b"new")
        elif change == "tombstone removed":
            put(cluster, "prices", None)
            for _ in range(2):
                put(cluster, "prices", b"other", key=b"bob")
                cluster.clean()
                simulation.jump_wall_clock(2 * 86_400_000)
        assert connectors.resend(cluster, "dead").skipped == (change is not None)


def test_aborted_copy_that_cannot_be_deserialized_is_not_another_letter(cluster):
    put(cluster, "orders", b"not json")
    group = cluster.consumer_group("g", ["orders"], value_deserializer="json")
    group.run(fail, dead_letters="dead", stop_at_end=True)
    Faults(cluster).fail_next("TxnOffsetCommit", PolicyViolationError)
    with pytest.raises(PolicyViolationError):
        connectors.resend(cluster, "dead")
    group.run(fail, dead_letters="dead", stop_at_end=True)
    assert values(cluster, "dead") == [b"not json"]


def test_copy_in_a_dead_letter_topic_is_not_another_letter(cluster):
    put(cluster, "orders", b"order")
    billing = cluster.consumer_group("billing", ["orders"])
    billing.run(fail, dead_letters="dead", stop_at_end=True)
    cluster.consumer_group("alerts", ["dead"]).run(fail, dead_letters="alerts.dead", stop_at_end=True)
    connectors.resend(cluster, "alerts.dead")
    connectors.resend(cluster, "dead")
    assert handled(billing) == [b"order"]


def test_copy_is_handled_through_a_kafka_url():
    pytest.importorskip("confluent_kafka")
    with (
        streamlog.open(":memory:") as server,
        server.listen(port=0) as listener,
        streamlog.connect(f"kafka://{listener.bootstrap_servers}") as cluster,
    ):
        cluster.create_topic("in", 2)
        put(cluster, "in", b"1")
        group = cluster.consumer_group("g", ["in"])
        group.run(fail, dead_letters="dead", stop_at_end=True)
        connectors.resend(cluster, "dead")
        assert handled(group) == [b"1"]


def test_resend_sees_an_update_behind_an_open_transaction(cluster):
    cluster.create_topic("prices", 2, cleanup_policy="compact")
    put(cluster, "prices", b"old")
    cluster.consumer_group("g", ["prices"]).run(fail, dead_letters="dead", stop_at_end=True)
    with cluster.producer(transactional_id="slow") as producer, producer.transaction():
        producer.send("prices", b"other", key=b"bob", partition=1).result()
        put(cluster, "prices", b"new")
        assert connectors.resend(cluster, "dead").skipped == 1


def test_resend_to_another_compacted_topic_keeps_later_records(cluster):
    cluster.create_topic("prices", 2, cleanup_policy="compact")
    with cluster.producer() as producer:
        producer.send("orders", b"old", key=b"ann", timestamp=1)
    cluster.consumer_group("g", ["orders"]).run(fail, dead_letters="dead", stop_at_end=True)
    cluster.delete_topic("orders")
    put(cluster, "prices", b"new")
    assert connectors.resend(cluster, "dead", to="prices").skipped == 1


def test_letter_of_an_aborted_record_is_not_resent(cluster, caplog):
    with cluster.producer(transactional_id="t") as producer, pytest.raises(KeyError), producer.transaction():
        producer.send("orders", b"aborted", partition=1).result()
        raise KeyError
    put(cluster, "orders", b"committed")
    cluster.consumer_group("g", ["orders"], isolation_level="read_uncommitted").run(
        fail, dead_letters="dead", stop_at_end=True
    )
    assert connectors.resend(cluster, "dead") == connectors.Resent({"orders": 1}, 1)
    assert "its original was aborted" in caplog.text


@pytest.mark.parametrize("failing", ["run", "sink", "streams"])
@pytest.mark.parametrize("way", WAYS)
def test_other_groups_skip_a_resent_copy(cluster, failing, way, caplog):
    send(cluster, 2)
    counted, retried = [], []
    run(failing, cluster, fail, "mail", dead_letters="dead")
    run(way, cluster, counted.append, "revenue")
    connectors.resend(cluster, "dead")
    run(way, cluster, counted.append, "revenue")
    run(failing, cluster, retried.append, "mail")
    assert (len(counted), len(retried)) == (4, 4)
    assert "is also read by" not in caplog.text
    assert not any(cluster.consumer_group("connect-revenue").lag().values())


@pytest.mark.parametrize("has_group", [False, True])
def test_warning_about_other_readers_leaves_out_sinks(cluster, has_group, caplog):
    send(cluster, 1)
    run("run", cluster, fail, "mail", dead_letters="dead")
    run("sink", cluster, id, "revenue")
    if has_group:
        with cluster.consumer_group("audit", ["orders"]).consumer(stop_at_end=True) as consumer:
            list(consumer)
    connectors.resend(cluster, "dead")
    named = [text.split(".")[0] for text in caplog.messages if "is also read by" in text]
    assert named == ["topic 'orders' is also read by 'audit'"] * has_group
    assert run("sink", cluster, id, "revenue").records == 0


@pytest.mark.parametrize("to", ["orders", "retries"])
def test_resend_that_other_groups_would_process_needs_a_destination(cluster, to):
    cluster.topic("orders").alter_config(cleanup_policy="compact")
    cluster.create_topic("retries", partitions=2)
    cluster.topic("orders").write(b"1", key=b"a")
    run("run", cluster, fail, "mail", dead_letters="dead")
    run("run", cluster, id, "revenue")
    with pytest.raises(ConfigError, match=r"nothing was resent: 'connect-revenue'.*--to"):
        connectors.resend(cluster, "dead", skip=True)
    assert connectors.resend(cluster, "dead", to=to) == connectors.Resent({to: 1}, 0)


def test_table_of_another_application_ignores_a_copy_also_when_it_is_restored(cluster):
    send(cluster, 1, [0])
    run("run", cluster, fail, dead_letters="dead")
    send(cluster, 3, [0])
    connectors.resend(cluster, "dead")
    for _ in range(2):
        app = Streams(cluster, "prices")
        app.table("orders", store="latest")
        app.run(stop_at_end=True)
        assert app.store("latest")[b"k"] == b"2"


def test_copy_that_is_forwarded_to_another_topic_is_not_skipped_there(cluster):
    send(cluster, 1, [0])
    run("run", cluster, fail, dead_letters="dead")
    connectors.resend(cluster, "dead")
    with cluster.producer() as producer:
        producer.send("out", b"", headers=read_records(cluster, "orders")[-1].headers)
    seen = []
    cluster.consumer_group("other", ["out"]).run(seen.append, stop_at_end=True)
    assert len(seen) == 1


def test_no_group_skips_a_copy_that_compaction_may_leave_as_the_only_record(cluster):
    cluster.topic("orders").alter_config({"cleanup.policy": "compact"})
    send(cluster, 1, [0])
    seen = []
    run("run", cluster, fail, dead_letters="dead")
    run("run", cluster, seen.append, "other")
    connectors.resend(cluster, "dead", to="orders")
    run("run", cluster, seen.append, "other")
    assert len(seen) == 2


def test_resend_remembers_its_progress_after_its_offsets_have_expired(cluster):
    send(cluster, 2)
    run("run", cluster, fail, dead_letters="dead")
    assert connectors.resend(cluster, "dead").topics == {"orders": 4}
    cluster.consumer_group("resend-dead").delete()
    assert connectors.resend(cluster, "dead").topics == {}
    assert list(connectors.pending_letters(cluster, "dead")) == []


def resend_one(cluster):
    """Let the group fail on the second of three records, and resend that one."""
    send(cluster, 3, [1])
    run("run", cluster, lambda record: 1 / (record.value != b"1"), dead_letters="dead")
    connectors.resend(cluster, "dead")


@pytest.mark.parametrize("way", ["run", "process", "sink", "aio run"])
@pytest.mark.parametrize(("start", "expected"), [(0, b"012"), (1, b"12"), (2, b"21")])
def test_reset_group_skips_the_copy_of_a_record_that_it_reads_again(cluster, way, start, expected):
    resend_one(cluster)
    cluster.consumer_group("connect-g").reset_offsets({streamlog.TopicPartition("orders", 1): start})
    seen = []
    run(way, cluster, lambda record: seen.append(record.value))
    assert b"".join(seen) == expected


def test_copy_from_after_a_reset_is_handled(cluster):
    resend_one(cluster)
    cluster.consumer_group("connect-g").reset_offsets("earliest")
    run("run", cluster, lambda record: 1 / (record.value != b"1"), dead_letters="dead")
    connectors.resend(cluster, "dead")
    seen = []
    run("run", cluster, lambda record: seen.append(record.value))
    assert seen == [b"1"]


def test_topic_with_a_copy_cannot_become_compacted(cluster):
    resend_one(cluster)
    with pytest.raises(ConfigError, match="cannot be compacted"):
        cluster.topic("orders").alter_config(cleanup_policy="compact")
    cluster.topic("out").alter_config(cleanup_policy="compact")
    assert cluster.topic("orders").config["cleanup.policy"] == "delete"
