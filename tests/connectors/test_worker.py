"""The worker: sources, sinks, rejected records and the Kafka Connect operations."""

import logging
import signal
import threading
from itertools import count
from pathlib import Path
from types import SimpleNamespace

import msgspec
import pytest

import streamlog
from streamlog import Record, TopicPartition, connectors
from streamlog.client.consuming.consumer import engine_of
from streamlog.errors import ConfigError, ConnectorError, IllegalStateError, UnknownTopicOrPartitionError
from streamlog.testing import Simulation
from tests.connectors.conftest import run_and_kill, values
from tests.support import waiting

FAST = {"errors_retry_delay_max_ms": 1}


def numbers(position):
    """Yield 0 to 29 in batches of ten, then empty batches."""
    for number in count(position["next"] if position else 0, 10):
        if number == 30:
            break
        yield [Record(value=b"%d" % (number + one)) for one in range(10)], {"next": number + 10}
    while True:
        yield [], {"next": 30}


def send(cluster, topic: str, *sent: bytes) -> None:
    cluster.create_topic(topic, exist_ok=True)
    with cluster.producer() as producer:
        producer.send_many(topic, [(b"k", value) for value in sent])


def state(worker, name: str) -> str:
    return next(status.state for status in worker.status() if status.name == name)


def test_from_a_source_to_a_sink(cluster) -> None:
    got: list[bytes] = []
    with connectors.Worker(cluster) as worker:
        worker.source("numbers", numbers, to="numbers")
        worker.sink("list", lambda records: got.extend(record.value for record in records), "numbers")
        worker.run(stop_at_end=True)
        assert [(one.name, one.kind, one.state, one.records) for one in worker.status()] == [
            ("numbers", "source", "FINISHED", 30),
            ("list", "sink", "FINISHED", 30),
        ]
    assert got == [b"%d" % number for number in range(30)]


def test_source_resumes_from_its_position(cluster) -> None:
    for _ in range(2):
        with connectors.Worker(cluster) as worker:
            worker.source("numbers", numbers, to="numbers")
            worker.run(stop_at_end=True)
            assert worker.offsets("numbers") == {"next": 30}
    assert len(values(cluster, "numbers")) == 30


def test_recreated_topic_is_filled_from_the_beginning(cluster) -> None:
    got: list[int] = []
    for _ in range(2):
        with connectors.Worker(cluster) as worker:
            worker.source("numbers", numbers, to="numbers")
            worker.sink("count", lambda records: got.append(len(records)), "numbers")
            worker.run(stop_at_end=True)
        cluster.delete_topic("numbers")
    assert sum(got) == 60


def test_position_fields_can_be_added_and_removed(cluster) -> None:
    def source(position):
        seen.append(position)
        yield [Record(value=b"")], {"a": 1, "b": [2]}
        yield [Record(value=b"")], {"b": [2], "c": None}

    seen: list[object] = []
    with connectors.Worker(cluster) as worker:
        worker.source("s", source, to="t")
        worker.run()
        worker.restart("s")
        worker.run()
    assert seen == [None, {"b": [2], "c": None}]


def test_changed_offsets(cluster) -> None:
    got: list[bytes] = []
    with connectors.Worker(cluster) as worker:
        worker.source("numbers", numbers, to="numbers")
        worker.sink("list", lambda records: got.extend(record.value for record in records), "numbers")
        with pytest.raises(IllegalStateError, match=r"stop\('list'\)"):
            worker.alter_offsets("list")
        worker.run(stop_at_end=True)
        worker.alter_offsets("numbers", {"next": 20})
        worker.alter_offsets("list", {TopicPartition("numbers", 0): 5})
        got.clear()
        worker.restart("numbers")
        worker.restart("list")
        worker.run(stop_at_end=True)
        assert got == [b"%d" % number for number in [*range(5, 30), *range(20, 30)]]
        worker.alter_offsets("numbers")
        assert worker.offsets("numbers") is None


def test_restarted_sink_waits_for_a_restarted_source() -> None:
    def slow(position):
        simulation.sleep(5)
        number = position["next"] if position else 0
        yield [Record(value=b"%d" % number)], {"next": number + 1}

    got: list[bytes] = []
    simulation = Simulation(seed=1)
    with (
        streamlog.open(":memory:", sync="off", runtime=simulation) as cluster,
        connectors.Worker(cluster) as worker,
    ):
        worker.source("slow", slow, to="t")
        worker.sink("list", lambda records: got.extend(record.value for record in records), "t")
        worker.run(stop_at_end=True)
        worker.restart("slow")
        worker.restart("list")
        simulation.sleep(2)
        worker.run(stop_at_end=True)
    assert got == [b"0", b"1"]


def test_transform_and_predicate(cluster) -> None:
    got: list[bytes] = []
    with connectors.Worker(cluster) as worker:
        worker.source(
            "numbers",
            numbers,
            to="numbers",
            predicate=lambda record: int(record.value) % 2,
            transform=lambda record: msgspec.structs.replace(record, value=record.value + b"!"),
        )
        worker.sink(
            "list",
            lambda records: got.extend(record.value for record in records),
            "numbers",
            transform=lambda record: None if record.value == b"3!" else record,
        )
        worker.run(stop_at_end=True)
    assert got == [b"%d!" % number for number in range(1, 30, 2) if number != 3]


def test_retried_batch_writes_each_dead_letter_once(cluster) -> None:
    tries = count()

    def sink(records) -> None:
        if next(tries) < 3:
            raise ConnectionError("away")

    send(cluster, "t", b"1", b"x", b"2")
    with connectors.Worker(cluster) as worker:
        worker.sink(
            "s",
            sink,
            "t",
            transform=lambda record: int(record.value) and record,
            errors_deadletterqueue_topic_name="letters",
            **FAST,
        )
        worker.run(stop_at_end=True)
        assert [status.refused for status in worker.status()] == [1]
    assert values(cluster, "letters") == [b"x"]


def test_only_the_records_that_a_topic_rejects_are_refused(cluster) -> None:
    keys = [b"a", None, b"b", None]
    cluster.create_topic("t", config={"cleanup.policy": "compact"})

    def source(position):
        if position is None:
            yield [Record(key=key, value=b"%d" % number) for number, key in enumerate(keys)], {"is": "read"}

    with connectors.Worker(cluster) as worker:
        worker.source("s", source, to="t", errors_deadletterqueue_topic_name="letters")
        worker.run()
    assert (values(cluster, "t"), values(cluster, "letters")) == ([b"0", b"2"], [b"1", b"3"])
    with connectors.Worker(cluster) as worker:
        worker.source("other", source, to="t")
        with pytest.raises(ConnectorError, match="so every record needs a key"):
            worker.run()


def test_refused_without_records_fails_the_connector(cluster) -> None:
    class Sink:
        def positions(self):
            return {}

        def write(self, records, positions) -> None:
            raise connectors.Refused([])

    send(cluster, "t", b"1")
    with connectors.Worker(cluster) as worker:
        worker.sink("s", Sink(), "t")
        with pytest.raises(ConnectorError, match="names no record"):
            worker.run(stop_at_end=True)


def test_unavailable_target_receives_all_records_after_recovery(cluster, caplog) -> None:
    got: list[bytes] = []
    away = True

    def sink(records) -> None:
        if away:
            raise ConnectionError("no way to https://shop:geh:ei/m@example.org/hook?token=abc")
        got.extend(record.value for record in records)

    send(cluster, "t", b"1", b"2")
    with caplog.at_level(logging.INFO), connectors.Worker(cluster) as worker:
        worker.sink("hook", sink, "t", **FAST)
        waiting.until(lambda: caplog.text.count("will retry") > 3)
        [status] = worker.status()
        assert status.state == "RETRYING"
        assert status.error == "ConnectionError: no way to https://shop:***@example.org/hook?token=***"
        away = False
        worker.run(stop_at_end=True)
    assert got == [b"1", b"2"]
    assert "geh" not in caplog.text and "abc" not in caplog.text


def test_source_fails_after_the_retry_timeout(cluster) -> None:
    def source(position):
        raise TimeoutError("postgresql://u:secret@db/x is silent")
        yield

    with connectors.Worker(cluster) as worker:
        worker.source("db", source, to="t", errors_retry_timeout=3, **FAST)
        with pytest.raises(ConnectorError, match=r"'db' has failed: .*postgresql://u:\*\*\*@db/x") as caught:
            worker.run()
        assert caught.value.__cause__ is None
        assert state(worker, "db") == "FAILED"


def test_one_bad_record_among_good_ones(cluster) -> None:
    got: list[bytes] = []

    def sink(records) -> None:
        got.extend(record.value for record in records if record.value != b"bad")
        bad = [(record, ValueError("no number")) for record in records if record.value == b"bad"]
        if bad:
            raise connectors.Refused(bad)

    def transform(record):
        if record.value == b"worse":
            raise ArithmeticError(record.value)
        return record

    send(cluster, "t", b"1", b"bad", b"3", b"worse")
    with connectors.Worker(cluster) as worker:
        worker.sink(
            "s",
            sink,
            "t",
            errors_deadletterqueue_topic_name="letters",
            transform=transform,
        )
        worker.run(stop_at_end=True)
        assert worker.status()[0].refused == 2
    assert got == [b"1", b"3"]
    letters = cluster.topic("letters")[0].read()
    assert [(letter.key, letter.value) for letter in letters] == [(b"k", b"worse"), (b"k", b"bad")]
    headers = {name.removeprefix("__connect.errors."): value for name, value in letters[1].headers}
    del headers["time"], headers["timestamp"]
    assert headers == {
        "attempts": b"1",
        "exception.stacktrace": b"ValueError: no number\n",
        "topic": b"t",
        "partition": b"0",
        "offset": b"1",
        "connector.name": b"s",
        "task.id": b"0",
        "stage": b"TASK_PUT",
        "class.name": b"s",
        "exception.class.name": b"builtins.ValueError",
        "exception.message": b"no number",
    }


def test_refused_records_are_kept_before_their_offsets_are_committed(cluster) -> None:
    def sink(records) -> None:
        raise connectors.Refused(
            [(record, ValueError("odd")) for record in records if record.value in (b"7", b"9")]
        )

    send(cluster, "t", *(b"%d" % number for number in range(10)))
    letters = cluster.create_topic(
        "letters", config={"max.message.bytes": 100}
    )  # too small for any dead letter
    with connectors.Worker(cluster) as worker:
        worker.sink(
            "s", sink, "t", errors_tolerance="all", errors_deadletterqueue_topic_name="letters", **FAST
        )
        with pytest.raises(ConnectorError, match=r"alter_config\(max_message_bytes="):
            worker.run(stop_at_end=True)
        assert worker.offsets("s") == {}
    letters.alter_config(max_message_bytes=10_000)
    with connectors.Worker(cluster) as worker:
        worker.sink("s", sink, "t", errors_deadletterqueue_topic_name="letters", **FAST)
        worker.run(stop_at_end=True)
        assert worker.offsets("s") == {TopicPartition("t", 0): 10}
    assert values(cluster, "letters") == [b"7", b"9"]


def test_no_dead_letter_is_lost_or_repeated_after_one_was_too_large(cluster) -> None:
    large = b"x" * 100_000

    def sink(records) -> None:
        raise connectors.Refused([(record, ValueError("invalid")) for record in records])

    def run() -> None:
        with connectors.Worker(cluster) as worker:
            worker.sink("s", sink, "t", errors_deadletterqueue_topic_name="letters", **FAST)
            worker.run(stop_at_end=True)

    send(cluster, "t", b"first", large, b"last")
    letters = cluster.create_topic("letters", config={"max.message.bytes": 10_000})
    with pytest.raises(ConnectorError, match="too large for topic 'letters'"):
        run()
    letters.alter_config(max_message_bytes=200_000)
    run()
    assert values(cluster, "letters") == [b"first", large, b"last"]


def test_without_dead_letters_a_refused_record_stops_the_connector(cluster) -> None:
    def sink(records) -> None:
        raise connectors.Refused([(records[1], ValueError("no number"))])

    send(cluster, "t", b"1", b"bad")
    with connectors.Worker(cluster) as worker:
        worker.sink("s", sink, "t")
        with pytest.raises(ConnectorError, match=r"t-0@1 was rejected .*no number"):
            worker.run()
        assert worker.offsets("s") == {}
        worker.sink("tolerant", sink, "t", errors_tolerance="all")
        with pytest.raises(ConnectorError, match="'s' has failed"):
            worker.run(stop_at_end=True)
        assert state(worker, "tolerant") == "FINISHED"


def test_letter_that_is_too_large_fails_the_source_until_it_fits(cluster) -> None:
    cluster.create_topic("t", config={"max.message.bytes": 1000})
    cluster.create_topic("letters", config={"max.message.bytes": 1500})

    def source(position):
        yield [Record(value=value) for value in (b"1", b"x" * 2000, b"3")], {"n": 3}

    with connectors.Worker(cluster) as worker:
        worker.source("s", source, to="t", errors_deadletterqueue_topic_name="letters")
        with pytest.raises(ConnectorError, match="alter_config"):
            worker.run()
    cluster.topic("letters").alter_config(max_message_bytes=5000)
    with connectors.Worker(cluster) as worker:
        worker.source("s", source, to="t", errors_deadletterqueue_topic_name="letters")
        worker.run()
    assert values(cluster, "t") == [b"1", b"3"]
    [letter] = cluster.topic("letters")[0].read()
    assert letter.value == b"x" * 2000 and dict(letter.headers)["__connect.errors.stage"] == b"TASK_PRODUCE"


def test_pause_and_resume(cluster) -> None:
    got: list[bytes] = []
    send(cluster, "t", b"1")
    with connectors.Worker(cluster) as worker:
        worker.sink("s", lambda records: got.extend(record.value for record in records), "t")
        waiting.until(lambda: got == [b"1"])
        worker.pause("s")
        waiting.until(lambda: state(worker, "s") == "PAUSED")
        send(cluster, "t", b"2")
        worker.source("numbers", numbers, to="numbers")  # other connectors keep running
        waiting.until(lambda: len(values(cluster, "numbers")) == 30)
        assert got == [b"1"]
        worker.resume("s")
        waiting.until(lambda: got == [b"1", b"2"])


def test_pause_persists_across_workers(cluster) -> None:
    got: list[bytes] = []

    def run() -> list[str]:
        with connectors.Worker(cluster) as worker:
            worker.source("numbers", numbers, to="numbers")
            worker.sink("list", lambda records: got.extend(record.value for record in records), "numbers")
            worker.run(stop_at_end=True)
            return [one.state for one in worker.status()]

    with connectors.Worker(cluster) as worker:
        worker.source("numbers", lambda position: [], to="numbers")
        worker.pause("numbers")
    assert (run(), got) == (["PAUSED", "FINISHED"], [])
    with connectors.Worker(cluster) as worker:
        worker.source("numbers", lambda position: [], to="numbers")
        worker.resume("numbers")
    assert (run(), len(got)) == (["FINISHED", "FINISHED"], 30)


def test_interrupted_close_does_not_wait_again(cluster, caplog) -> None:
    writes, may_end = threading.Event(), threading.Event()

    def stuck(records) -> None:
        writes.set()
        may_end.wait()

    def interrupt() -> None:
        writes.wait()
        waiting.until(lambda: worker._is_detached, "the worker is not closing")
        signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)

    send(cluster, "t", b"1")
    worker = connectors.Worker(cluster)
    worker.sink("s", stuck, "t")
    threading.Thread(target=interrupt, daemon=True).start()
    writes.wait()
    with pytest.raises(KeyboardInterrupt), worker:
        worker.close()
    assert "did not stop in time" not in caplog.text
    may_end.set()
    worker.stop("s")
    assert worker.offsets("s") == {TopicPartition("t", 0): 1}


def test_newer_worker_fences_the_older(cluster) -> None:
    def slow(position):
        number = position["n"] if position else 0
        while True:
            yield [Record(value=b"%d" % number)], {"n": number + 1}
            number += 1
            yield [], {"n": number}

    with connectors.Worker(cluster) as old, connectors.Worker(cluster) as new:
        old.source("s", slow, to="t")
        waiting.until(lambda: values(cluster, "t"))
        new.source("s", slow, to="t")
        with pytest.raises(ConnectorError):
            old.run()
        before = len(values(cluster, "t"))
        waiting.until(lambda: len(values(cluster, "t")) > before)
        new.stop("s")
    found = [int(value) for value in values(cluster, "t")]
    assert found == list(range(len(found)))


def test_invalid_arguments_raise_immediately(cluster) -> None:
    with connectors.Worker(cluster) as worker:
        with pytest.raises(ConfigError, match="expected a cluster"):
            connectors.Worker(object())
        with pytest.raises(ConfigError, match="did you mean 'errors_tolerance'"):
            worker.source("s", numbers, to="t", error_tolerance="all")
        with pytest.raises(ConfigError, match="expected 'none' or 'all'"):
            worker.source("s", numbers, to="t", errors_tolerance="some")
        with pytest.raises(ConfigError, match="a function that takes a record"):
            worker.source("s", numbers, to="t", transform="upper")
        with pytest.raises(ConfigError, match="letters, digits"):
            worker.source("a b", numbers, to="t")
        with pytest.raises(ConfigError, match="is not callable"):
            worker.sink("s", "sqlite:///x", "t")

        async def coroutine(records):
            pass

        with pytest.raises(ConfigError, match="run_coroutine_threadsafe"):
            worker.sink("s", coroutine, "t")
        with pytest.raises(UnknownTopicOrPartitionError, match="available topics: none"):
            worker.sink("s", print, "t")
        with pytest.raises(ConfigError, match="no connector 's'; available connectors: none"):
            worker.pause("s")


def test_kills_cause_no_loss_or_duplicates(tmp_path: Path) -> None:
    log = tmp_path / "log"

    def lines() -> int:
        return log.read_bytes().count(b"\n") if log.exists() else 0

    before: list[int] = []

    def may_kill(count: int) -> bool:
        if len(before) == count:
            before.append(lines())
        return lines() > before[count] + 2

    run_and_kill("numbers", tmp_path / "data", log, 5000, kills=4, may_kill=may_kill)
    expected = [b"%d" % number for number in range(5000)]
    assert log.read_bytes().replace(b"\n", b" ").split() != []
    written = [word for line in log.read_bytes().splitlines() for word in line.partition(b"|")[2].split()]
    assert written == expected
    with streamlog.open(tmp_path / "data") as cluster:
        assert values(cluster, "numbers") == expected


def test_over_kafkas_protocol(cluster) -> None:
    pytest.importorskip("confluent_kafka")
    got: list[bytes] = []
    with cluster.listen() as listener, streamlog.connect(f"kafka://127.0.0.1:{listener.port}") as client:
        for _ in range(2):
            with connectors.Worker(client) as worker:
                worker.source("numbers", numbers, to="numbers")
                worker.sink("list", lambda records: got.extend(record.value for record in records), "numbers")
                worker.run(stop_at_end=True)
    assert got == [b"%d" % number for number in range(30)]


@pytest.mark.parametrize("kind", ["sink", "source"])
def test_connector_does_not_finish_before_it_has_received_its_assignment(cluster, monkeypatch, kind) -> None:
    """librdkafka joins in the background, so the group can become Stable between two polls."""
    pytest.importorskip("confluent_kafka")
    poll, group = streamlog.Consumer.poll, cluster.consumer_group("connect-s")
    late_polls = count()

    def poll_late(consumer, timeout, **options):
        if not consumer.subscription or next(late_polls) >= 2:
            return poll(consumer, timeout, **options)
        engine_of(consumer).membership._update_subscription()  # without running the callbacks
        waiting.until(lambda: worker._connectors["s"].is_ending and group.state == "Stable")
        return []

    monkeypatch.setattr(streamlog.Consumer, "poll", poll_late)
    send(cluster, "t", *[b"x"] * 30)
    with (
        cluster.listen() as listener,
        streamlog.connect(f"kafka://{listener.bootstrap_servers}") as client,
        connectors.Worker(client) as worker,
    ):
        if kind == "sink":
            worker.sink("s", len, "t")
        else:
            worker.source("s", SimpleNamespace(partitions=lambda: {"a": numbers}), to="numbers")
        worker.run(stop_at_end=True)
        assert worker.status()[0].records == 30


def test_sink_fails_if_kafka_connect_runs_the_same_connector(cluster) -> None:
    kafka = pytest.importorskip("confluent_kafka")
    send(cluster, "t", b"1")
    with cluster.listen() as listener:
        other = kafka.Consumer(
            {
                "bootstrap.servers": listener.bootstrap_servers,
                "client.id": "connector-consumer-list-0",
                "group.id": "connect-list",
            }
        )
        other.subscribe(["t"])
        waiting.until(lambda: other.poll(0.01) or other.assignment())
        with connectors.Worker(cluster) as worker:
            worker.sink("list", print, "t")
            with pytest.raises(ConnectorError, match="Kafka Connect also runs a connector named 'list'"):
                worker.run()
        other.close()


def test_offsets_topic_can_be_shared_with_kafka_connect(cluster) -> None:
    """Kafka Connect's offsets topic has the same name, and several partitions."""
    cluster.create_topic("connect-offsets", 5, config={"cleanup.policy": "compact"})
    with cluster.producer() as producer:
        producer.send("connect-offsets", b'{"position":4}', key=b'["file",{"filename":"a.txt"}]')
    for _ in range(2):
        with connectors.Worker(cluster) as worker:
            for name in ("one", "two", "three"):
                worker.source(name, numbers, to=name)
            worker.run(stop_at_end=True)
    assert [len(values(cluster, name)) for name in ("one", "two", "three")] == [30, 30, 30]


def test_legacy_position_is_adopted_once(streamlog_cluster):
    """The first release stored positions without a topic ID."""
    streamlog_cluster.create_topic("connect-offsets", 1, config={"cleanup.policy": "compact"})
    with streamlog_cluster.producer() as producer:
        producer.send("connect-offsets", b"20", key=b'["numbers","next"]')
    for first in (20, 0):  # recreating the topic resets the position
        with connectors.Worker(streamlog_cluster) as worker:
            worker.source("numbers", numbers, to="lines")
            worker.run(stop_at_end=True)
        assert values(streamlog_cluster, "lines") == [b"%d" % number for number in range(first, 30)]
        streamlog_cluster.topic("lines").delete()
