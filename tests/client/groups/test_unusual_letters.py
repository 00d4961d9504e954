"""Dead letters and their copies when the topics change meanwhile, and handlers that do not do what they seem to."""

import asyncio
import os

import pytest

import streamlog
import streamlog.aio
from streamlog import Streams, connectors
from streamlog.client.producing.producer import Producer
from streamlog.errors import (
    CommitFailedError,
    ConfigError,
    ConnectorError,
    NoOffsetForPartitionError,
    PolicyViolationError,
)
from streamlog.testing import Faults, Simulation, read_records
from tests.client.groups.test_long_lived_workers import fail, opened, run, send
from tests.waiting import until


@pytest.fixture
def cluster():
    with opened() as cluster:
        yield cluster


def delete_orders(cluster):
    for partition in cluster.topic("orders"):
        partition.delete_records(partition.high_watermark)


def values(cluster, topic):
    return sorted(record.value for record in read_records(cluster, topic))


@pytest.mark.parametrize("way", ["run", "process", "aio run", "aio process"])
@pytest.mark.parametrize("options", [{}, {"value_deserializer": "json"}])
@pytest.mark.parametrize("is_callback", [False, True])
def test_letter_has_the_bytes_that_were_polled(cluster, way, options, is_callback):
    def handle(record):
        delete_orders(cluster)
        raise ValueError

    send(cluster, 3, partitions=[1])
    letters = (
        {"on_error": connectors.dead_letters(cluster, "dead")} if is_callback else {"dead_letters": "dead"}
    )
    run(way, cluster, handle, **options, **letters)
    assert values(cluster, "dead") == [b"0", b"1", b"2"]


@pytest.mark.parametrize("way", ["run", "sink"])
def test_large_record_is_kept_and_resent_if_it_fits_when_compressed(cluster, way):
    cluster.topic("orders").alter_config(max_message_bytes=3_000_000)
    with cluster.producer(max_request_size=3_000_000) as producer:
        producer.send("orders", os.urandom(2_000_000), partition=0)
        producer.send("orders", b"a" * 2_000_000, partition=1)
    run(way, cluster, fail, dead_letters="dead")
    assert list(map(len, values(cluster, "dead"))) == [2_000_000] * 2
    cluster.topic("orders").alter_config(max_message_bytes=1_000_000)
    with pytest.raises(ConfigError, match=r"increase the topic's max.message.bytes"):
        connectors.resend(cluster, "dead")
    assert connectors.resend(cluster, "dead", skip=True).skipped == 1
    assert values(cluster, "orders").count(b"a" * 2_000_000) == 2


@pytest.mark.parametrize("way", ["run", "aio run"])
def test_copies_of_an_interrupted_resend_are_not_handled(cluster, way, monkeypatch):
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
    assert [len(partition.read()) for partition in cluster.topic("orders")] == [2, 2]
    connectors.resend(cluster, "dead")
    seen = []
    run(way, cluster, seen.append)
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
    assert read_records(cluster, "dead")[2].headers[: len(first.headers)] == first.headers


def test_sink_may_not_read_its_own_letters(cluster):
    with connectors.Worker(cluster) as worker, pytest.raises(ConfigError, match="its own dead letters"):
        worker.sink("s", print, ["orders"], errors_deadletterqueue_topic_name="orders")


def test_idle_application_commits_past_the_copies_of_other_groups(cluster):
    send(cluster, 1)
    run("run", cluster, fail, dead_letters="dead")
    app = Streams(cluster, "app")
    app.stream("orders").to("out")
    with app:
        until(lambda: len(read_records(cluster, "out")) == 2)
        connectors.resend(cluster, "dead")
        until(lambda: not any(cluster.consumer_group("app", ["orders"]).lag().values()))


# -- functions whose code would never run --------------------------------------------------------------------


def generator(*_):
    yield b"output"


async def async_generator(*_):
    yield b"output"


async def coroutine(*_):
    pass


@pytest.mark.parametrize(
    ("way", "handler", "options"),
    [
        ("run", generator, {}),
        ("run", async_generator, {}),
        ("aio run", generator, {}),
        ("aio run", async_generator, {}),
        ("run", fail, {"on_error": coroutine}),
        ("process", fail, {"on_error": generator}),
    ],
)
def test_nothing_is_committed_for_a_function_that_has_not_run(cluster, way, handler, options):
    send(cluster, 1)
    with pytest.raises(ConfigError):
        run(way, cluster, handler, **options)
    assert not any(cluster.consumer_group("connect-g").offsets().values())


def test_sink_that_returns_a_coroutine_fails(cluster):
    send(cluster, 1)
    with pytest.raises(ConnectorError, match="coroutine"), connectors.Worker(cluster) as worker:
        worker.sink("g", lambda records: coroutine(), ["orders"])
        worker.run(stop_at_end=True)
    assert not cluster.consumer_group("connect-g").offsets()


def test_asyncio_process_writes_what_an_async_generator_yields(cluster):
    send(cluster, 1)
    run("aio process", cluster, async_generator)
    assert values(cluster, "out") == [b"output"] * 2


# -- members and offsets -------------------------------------------------------------------------------------


def test_record_that_always_outlasts_the_poll_interval_ends_the_run():
    simulation = Simulation(1)
    with opened(simulation) as cluster:
        send(cluster, 1)
        with pytest.raises(CommitFailedError, match="max_poll_interval_ms"):
            run("run", cluster, lambda record: simulation.sleep(400), on_error="skip")


@pytest.mark.parametrize("way", ["run", "process", "aio run"])
def test_static_workers_do_not_fence_each_other(cluster, way):
    send(cluster, 2)
    assert (
        run(
            way, cluster, lambda record: None, workers=2, group_instance_id="host", session_timeout_ms=6_000
        ).records
        == 4
    )


def test_asyncio_run_is_stopped_through_another_handle(cluster):
    async def main():
        async with streamlog.aio.open(":memory:workers", sync="off") as other:
            group = other.consumer_group("g", ["orders"])
            await group.run(lambda record: other.consumer_group("g").stop(), enable_auto_commit=False)

    send(cluster, 1, partitions=[1])
    asyncio.run(asyncio.wait_for(main(), 30))
    assert cluster.consumer_group("g").offsets() == {("orders", 1): 1}


def test_records_from_before_a_group_existed_are_not_missed(cluster):
    send(cluster, 5)
    delete_orders(cluster)
    send(cluster, 2)
    group = cluster.consumer_group("g", ["orders"])
    group.run(lambda record: group.stop())
    report = group.run(lambda record: None, stop_at_end=True)
    assert (report.records, report.missed) == (3, 0)


def test_lag_of_a_stopped_group_includes_a_topic_that_was_empty(cluster):
    send(cluster, 1)
    cluster.consumer_group("g", ["orders", "out"]).run(lambda record: None, stop_at_end=True)
    cluster.producer().send("out", b"1").result()
    assert cluster.consumer_group("g").lag() == {("orders", 0): 0, ("orders", 1): 0, ("out", 0): 1}


class Positioned:
    def __init__(self):
        self.offsets, self.stored = [], {}

    def positions(self):
        return self.stored

    def write(self, records, positions):
        self.offsets += [record.offset for record in records]
        self.stored |= positions

    def run(self, cluster):
        with connectors.Worker(cluster) as worker:
            worker.sink("s", self, ["orders"])
            worker.run(stop_at_end=True)
            return worker.status()[0].missed


def test_sink_that_stores_positions_follows_a_reset_once(cluster):
    send(cluster, 2)
    sink = Positioned()
    sink.run(cluster)
    cluster.consumer_group("connect-s").reset_offsets(1)
    for _ in range(2):
        sink.run(cluster)
    assert sorted(sink.offsets) == [0, 0, 1, 1, 1, 1]


def test_sink_that_stores_positions_reports_a_gap_once(cluster):
    send(cluster, 1)
    sink = Positioned()
    sink.run(cluster)
    send(cluster, 2)
    delete_orders(cluster)
    assert [sink.run(cluster), sink.run(cluster)] == [4, 0]


@pytest.mark.parametrize("way", ["run", "process", "aio run", "aio process"])
def test_retry_does_not_see_what_the_failed_attempt_changed(cluster, way):
    seen = []

    def handle(record):
        record.value.append("changed")
        seen.append(list(record.value))
        if len(seen) < 3:
            raise ConnectionError

    put(cluster, "orders", b"[]")
    run(way, cluster, handle, retries=2, backoff=0.001, value_deserializer="json")
    assert seen == [["changed"]] * 3


def put(cluster, topic, value, key=b"ann", partition=1):
    with cluster.producer() as producer:
        producer.send(topic, value, key=key, partition=partition)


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


def test_existing_topic_accepts_and_keeps_every_letter():
    with streamlog.open(":memory:", log_cleanup_policy="compact") as cluster:
        cluster.create_topic("in", 2, cleanup_policy="delete")
        cluster.create_topic("dead")
        sent = [b"1", b"2", b"3", b"4" * 1_048_400]
        for value in sent:
            put(cluster, "in", value)
        cluster.consumer_group("g", ["in"]).run(fail, dead_letters="dead", stop_at_end=True)
        cluster.clean()
        assert values(cluster, "dead") == sent


@pytest.mark.parametrize("is_recreated", [False, True])
def test_letters_are_kept_after_their_topic_was_deleted_during_the_run(is_recreated):
    simulation = Simulation(1)
    with streamlog.open(":memory:", runtime=simulation) as cluster:
        cluster.create_topic("in", 2)
        group = cluster.consumer_group("g", ["in"])
        worker = simulation.spawn(lambda: group.run(fail, dead_letters="dead"))
        put(cluster, "in", b"1")
        simulation.sleep(2)
        cluster.delete_topic("dead")
        if is_recreated:
            cluster.create_topic("dead")
        put(cluster, "in", b"2")
        simulation.sleep(2)
        group.stop()
        worker.result()
        assert values(cluster, "dead") == [b"2"] and cluster.topic("dead").config["retention.ms"] == "-1"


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


def test_expiry_is_noticed_after_the_option_was_removed(tmp_path):
    def copy(cluster):
        cluster.process(
            cluster.consumer_group("g", ["in"]), lambda record: record.value, "out", stop_at_end=True
        )

    simulation = Simulation(1)
    with streamlog.open(tmp_path, runtime=simulation, offsets_retention_minutes=60) as cluster:
        cluster.create_topic("in", 2), cluster.create_topic("out")
        put(cluster, "in", b"1")
        copy(cluster)
        simulation.jump_wall_clock(86_400_000)
        cluster.clean()
    with streamlog.open(tmp_path, runtime=Simulation(1)) as cluster, pytest.raises(NoOffsetForPartitionError):
        copy(cluster)


def test_records_deleted_before_the_first_retry_of_a_sink_are_missed(cluster):
    class Sink:
        def __init__(self):
            self.stored, self.count, self.is_down = {}, 0, True

        def positions(self):
            return self.stored

        def write(self, records, positions):
            if self.is_down:
                self.is_down = False
                cluster.topic("orders")[1].delete_records(3)
                raise ConnectionError
            self.count += len(records)
            self.stored.update(positions)

    for _ in range(5):
        put(cluster, "orders", b"x")
    with connectors.Worker(cluster) as worker:
        worker.sink("s", sink := Sink(), "orders")
        worker.run(stop_at_end=True)
        assert (sink.count, worker.status()[0].missed) == (2, 3)


def test_finite_sink_ends_although_its_input_never_pauses(cluster):
    put(cluster, "orders", b"x")
    with connectors.Worker(cluster) as worker:
        worker.sink("s", lambda records: put(cluster, "orders", b"x"), "orders")
        worker.run(stop_at_end=True)
    assert sum(cluster.consumer_group("connect-s").lag().values()) == 1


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
    cluster.consumer_group("g", ["orders"]).run(fail, dead_letters="dead", stop_at_end=True)
    assert connectors.resend(cluster, "dead") == connectors.Resent({"orders": 1}, 1)
    assert "its original was aborted" in caplog.text


def test_letter_topic_can_be_deleted_between_two_failures(cluster):
    def handle(record):
        if record.value == b"2":
            cluster.delete_topic("dead")
        raise ValueError

    put(cluster, "orders", b"1"), put(cluster, "orders", b"2")
    cluster.consumer_group("g", ["orders"]).run(handle, dead_letters="dead", stop_at_end=True)
    assert values(cluster, "dead") == [b"2"]
