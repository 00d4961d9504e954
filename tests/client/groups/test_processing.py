"""Tests that `cluster.process` commits output and offsets together, despite errors and failures."""

import asyncio
import signal
import threading
from collections.abc import Iterator
from typing import Any, NamedTuple

import msgspec
import pytest

import streamlog
from streamlog import Record
from streamlog.backends.local import transaction_manager
from streamlog.backends.local.transaction_manager import call_transaction
from streamlog.broker.requests.api import EndTxn
from streamlog.broker.requests.commits import Commit
from streamlog.client.groups import poll_commits, processing
from streamlog.client.groups.processing import results_of
from streamlog.client.producing.committer import Committer
from streamlog.client.services.internals import processing_producer
from streamlog.errors import (
    ConfigError,
    DeserializationError,
    IllegalGenerationError,
    InvalidRecordError,
    RecordTooLargeError,
    SerializationError,
    StreamlogTimeoutError,
    TransactionAbortableError,
    UnknownTopicOrPartitionError,
)
from streamlog.testing import Simulation
from tests.client.ending import ended_by

COUNT = 200
SEEDS = pytest.mark.parametrize(
    "seed", [0, *[pytest.param(seed, marks=pytest.mark.long) for seed in range(1, 8)]]
)


@pytest.fixture
def cluster() -> Iterator[Any]:
    with streamlog.open(":memory:") as opened:
        opened.create_topic("in", partitions=3)
        opened.create_topic("out", partitions=2)
        fill(opened)
        yield opened


def fill(cluster: Any, count: int = COUNT) -> None:
    with cluster.producer() as producer:
        producer.send_many("in", [(b"%d" % (number % 7), b"%03d" % number) for number in range(count)])


def read(cluster: Any, topic: str = "out", level: str = "read_committed") -> list[Record]:
    with cluster.consumer(isolation_level=level, stop_at_end=True) as reader:
        reader.assign([(topic, number) for number in range(len(cluster.topic(topic)))])
        return list(reader)


def values(cluster: Any) -> list[bytes]:
    return sorted(record.value for record in read(cluster))


EVERYTHING = [b"%03d" % number for number in range(COUNT)]


@pytest.mark.parametrize("exactly_once", [True, False])
@pytest.mark.parametrize("workers", [1, 3])
def test_every_record_is_processed_once_and_keeps_its_key(
    cluster: Any, exactly_once: bool, workers: int
) -> None:
    group = cluster.consumer_group("g", ["in"])
    options = {"workers": workers, "exactly_once": exactly_once, "stop_at_end": True, "max_poll_records": 20}
    cluster.process(group, lambda record: record.value, "out", **options)
    assert values(cluster) == EVERYTHING and sum(group.lag().values()) == 0
    assert {(record.key, record.value) for record in read(cluster)} == {
        (record.key, record.value) for record in read(cluster, "in")
    }
    cluster.process(group, lambda record: record.value, "out", **options)
    assert len(read(cluster)) == COUNT and group.members() == []


RECORD = Record("in", 0, 0, 0, b"k", b"v", ())


@pytest.mark.parametrize(
    ("result", "outputs"),
    [
        (None, []),
        (b"x", [b"x"]),
        ("text", ["text"]),
        ({"a": 1}, [{"a": 1}]),
        (7, [7]),
        ((b"other", b"x"), [(b"other", b"x")]),
        ((b"gone", None), [(b"gone", None)]),
        ([], []),
        ([b"x", (b"l", b"y"), None, RECORD], [b"x", (b"l", b"y"), RECORD]),
        ((one for one in (b"x", b"y")), [b"x", b"y"]),
        (RECORD, [RECORD]),
    ],
)
def test_handler_results_are_normalized_to_a_list_of_outputs(result: object, outputs: list[Any]) -> None:
    assert results_of(result) == outputs


class Alert(NamedTuple):
    """An object with the `topic`, `key` and `value` attributes of a `Record`."""

    topic: str
    key: bytes
    value: bytes


@pytest.mark.parametrize("exactly_once", [True, False])
def test_output_record_selects_its_topic_and_partition(cluster: Any, exactly_once: bool) -> None:
    cluster.create_topic("alerts", partitions=2)
    cluster.create_topic("copies")

    def handler(record: Record) -> Any:
        match int(record.value):
            case 0:
                return Record("alerts", 1, value=b"made", headers=(("h", b"x"),), timestamp=7)
            case 1:
                return [Alert("alerts", b"a", b"alike"), b"plain", Record(value=b"unnamed", key=b"u")]
            case 2:
                return record  # unchanged input record
            case 3:
                return msgspec.structs.replace(record, value=b"changed")
            case 4:
                return msgspec.structs.replace(record, topic="copies")
        return None

    group = cluster.consumer_group("g", ["in"])
    cluster.process(group, handler, "out", exactly_once=exactly_once, stop_at_end=True)
    assert values(cluster) == [b"002", b"changed", b"plain", b"unnamed"]
    assert {(r.key, r.value) for r in read(cluster)} >= {(b"2", b"002"), (b"1", b"plain"), (b"u", b"unnamed")}
    alerts = {record.value: record for record in read(cluster, "alerts")}
    assert set(alerts) == {b"made", b"alike"} and alerts[b"alike"].key == b"a"
    alert = alerts[b"made"]
    assert (alert.partition, alert.key, alert.timestamp, alert.headers) == (1, None, 7, (("h", b"x"),))
    assert [record.value for record in read(cluster, "copies")] == [b"004"]


def test_each_output_must_name_a_topic_if_there_is_no_default(cluster: Any) -> None:
    group = cluster.consumer_group("g", ["in"])
    for output in (b"x", (b"k", b"x"), Record(value=b"x"), RECORD):
        with pytest.raises(
            ConfigError, match=r'output without a topic.* Record\("topic", value=\.\.\.\), or pass to='
        ):
            cluster.process(group, lambda record, given=output: given, on_error="skip")
    assert sum(group.lag().values()) == COUNT
    cluster.process(group, lambda record: Record("out", value=record.value), stop_at_end=True)
    assert values(cluster) == EVERYTHING


@pytest.mark.parametrize("exactly_once", [True, False])
def test_record_produces_no_output_if_its_second_output_is_invalid(cluster: Any, exactly_once: bool) -> None:
    wrong = {
        b"010": 7,
        b"020": Record("nowhere", value=b"x"),
        b"030": Record("out", partition=5, value=b"x"),
        b"040": Record("out", value=b"x", headers=(("h", 7),)),  # type: ignore[arg-type]
        b"050": Record("out", value=b"x", timestamp=2**70),
        b"060": b"x" * 2_000_000,
    }
    judged: dict[bytes, str] = {}
    cluster.process(
        cluster.consumer_group("g", ["in"]),
        lambda record: [
            Record(value=record.value),
            *([wrong[record.value]] if record.value in wrong else ()),
        ],
        "out",
        exactly_once=exactly_once,
        on_error=lambda record, error: judged.update({record.value: type(error).__name__}),
        stop_at_end=True,
    )
    assert values(cluster) == [value for value in EVERYTHING if value not in wrong]
    assert judged == {
        b"010": "SerializationError",
        b"020": "UnknownTopicOrPartitionError",
        b"030": "UnknownTopicOrPartitionError",
        b"040": "SerializationError",
        b"050": "InvalidTimestampError",
        b"060": "RecordTooLargeError",
    }


REJECTING = {"max.message.bytes": 1000, "cleanup.policy": "compact", "min.compaction.lag.ms": 3_600_000}


@pytest.mark.parametrize("exactly_once", [True, False])
def test_output_rejected_by_the_topic_is_an_error_of_its_input_record(
    cluster: Any, exactly_once: bool
) -> None:
    """Otherwise the input record would be reprocessed forever."""
    cluster.create_topic("small", config=REJECTING)
    outputs = {b"050": (b"k", b"x" * 2000), b"199": (None, b"no key")}
    group = cluster.consumer_group("g", ["in"])
    options = {"exactly_once": exactly_once, "stop_at_end": True, "max_poll_records": 30}

    def handler(record: Record) -> Any:
        return outputs.get(record.value, record.value)

    with pytest.raises((RecordTooLargeError, InvalidRecordError)):
        cluster.process(group, handler, "small", **options)
    assert 0 < sum(group.lag().values()) < COUNT
    judged: list[bytes] = []
    cluster.process(
        group, handler, "small", on_error=lambda record, _: judged.append(record.value), **options
    )
    assert sorted(judged) == sorted(outputs) and sum(group.lag().values()) == 0
    written = {record.value for record in read(cluster, "small")}
    assert written == set(EVERYTHING) - set(outputs)


@pytest.mark.parametrize("exactly_once", [True, False])
def test_processing_survives_membership_loss_during_on_error(exactly_once: bool) -> None:
    simulation, judged = Simulation(1), []

    def on_error(record: Record, error: Exception) -> None:
        judged.append(record.value)
        if len(judged) == 1:
            simulation.sleep(1)
            assert not group.members()

    with streamlog.open(":memory:", runtime=simulation) as cluster:
        cluster.create_topic("in", partitions=3)
        cluster.create_topic("small", config={"max.message.bytes": 500})
        fill(cluster)
        group = cluster.consumer_group("g", ["in"])
        cluster.process(
            group,
            lambda record: b"x" * (2000 if record.value == b"100" else 1),
            "small",
            exactly_once=exactly_once,
            on_error=on_error,
            stop_at_end=True,
            max_poll_interval_ms=300,
            heartbeat_interval_ms=50,
        )
        assert judged == [b"100", b"100"] and sum(group.lag().values()) == 0


def test_input_deserializer_and_output_serializer_are_applied(cluster: Any) -> None:
    group = cluster.consumer_group("g", ["in"], value_deserializer=lambda data: int(data))
    cluster.process(
        group,
        lambda record: {"n": record.value * 2},
        "out",
        stop_at_end=True,
        producer={"value_serializer": "json"},
    )
    assert values(cluster) == sorted(b'{"n":%d}' % (2 * number) for number in range(COUNT))


@pytest.mark.parametrize(
    ("kind", "on_error"),
    [(LookupError, "raise"), (SystemExit, "skip"), (asyncio.CancelledError, "skip")],
)
@pytest.mark.parametrize("exactly_once", [True, False])
def test_error_commits_only_processed_records(
    cluster: Any, exactly_once: bool, kind: type[BaseException], on_error: str
) -> None:
    group = cluster.consumer_group("g", ["in"])
    handled: list[bytes] = []

    def handler(record: Record) -> bytes:
        if record.value == b"100" and record.value not in handled:
            handled.append(record.value)
            raise kind("100")
        return record.value

    with pytest.raises(kind, match="100"):
        cluster.process(group, handler, "out", exactly_once=exactly_once, on_error=on_error)
    assert 0 < len(values(cluster)) < COUNT and b"100" not in values(cluster)
    assert sum(group.lag().values()) == COUNT - len(values(cluster))
    cluster.process(group, handler, "out", exactly_once=exactly_once, stop_at_end=True)
    assert values(cluster) == EVERYTHING


@pytest.mark.parametrize("route", ["commit", "transaction", "transaction after the handler"])
def test_nothing_is_lost_if_the_commit_after_an_error_fails(
    cluster: Any, monkeypatch: pytest.MonkeyPatch, route: str
) -> None:
    """The worker seeks back to the failed record, the commit aborts, and the whole poll is redelivered."""
    failed: list[bytes] = []

    def handler(record: Record) -> bytes:
        if record.value == b"100" and not failed:
            failed.append(record.value)
            raise LookupError("100")
        return record.value

    def rejecting(backend: Any, transactional_id: str, event: Any, timeout_ms: int) -> Any:
        if isinstance(event, EndTxn) and event.is_commit and len(failed) == 1:
            failed.append(b"refused")
            raise TransactionAbortableError("not this time")
        return call_transaction(backend, transactional_id, event, timeout_ms)

    def refusing(committer: Committer, commit: Commit, timeout_ms: int) -> Any:
        if commit.offsets and len(failed) == 1:
            failed.append(b"refused")
            raise IllegalGenerationError("not this time")
        return send_commit(committer, commit, timeout_ms)

    send_commit = Committer.commit
    monkeypatch.setattr(Committer, "commit", refusing)
    monkeypatch.setattr(transaction_manager, "call_transaction", rejecting)
    if route == "transaction":
        monkeypatch.setattr(processing, "can_commit", lambda cluster: False)
    elif route != "commit":
        monkeypatch.setattr(poll_commits, "COMMIT_BYTES_MAX", 0)
    cluster.process(cluster.consumer_group("g", ["in"]), handler, "out", stop_at_end=True)
    assert failed == [b"100", b"refused"] and values(cluster) == EVERYTHING


def test_handler_error_propagates_even_if_its_type_is_retriable(cluster: Any) -> None:
    def handler(record: Record) -> None:
        raise StreamlogTimeoutError("the handler's own")

    with pytest.raises(StreamlogTimeoutError, match="own"):
        cluster.process(cluster.consumer_group("g", ["in"]), handler, "out")


def test_errors_are_skipped_or_passed_to_on_error(cluster: Any) -> None:
    def handler(record: Record) -> bytes:
        return b"%d" % (7 // (int(record.value) % 10))

    judged: list[bytes] = []
    for on_error in ("skip", lambda record, error: judged.append(record.value)):
        group = cluster.consumer_group(f"g {on_error!r:.4}", ["in"])
        cluster.process(group, handler, "out", on_error=on_error, stop_at_end=True)
    assert len(read(cluster)) == 2 * 180 and sorted(judged) == [b"%03d" % n for n in range(0, COUNT, 10)]


def test_unserializable_output_is_an_error_of_its_input_record(cluster: Any) -> None:
    """A record's outputs are written all or none, even if the first one is valid."""

    def handler(record: Record) -> Any:
        return [record.value, 7] if record.value == b"050" else record.value

    group = cluster.consumer_group("g", ["in"])
    with pytest.raises(SerializationError):
        cluster.process(group, handler, "out")
    assert b"050" not in values(cluster)
    cluster.process(group, handler, "out", on_error="skip", stop_at_end=True)
    assert values(cluster) == [value for value in EVERYTHING if value != b"050"]


def test_on_error_also_applies_to_deserialization_errors(cluster: Any) -> None:
    with cluster.producer() as producer:
        producer.send("in", b"?")
    group = cluster.consumer_group("g", ["in"], value_deserializer="json")
    with pytest.raises(DeserializationError):
        cluster.process(group, lambda record: None, "out", producer={"value_serializer": "json"})
    cluster.process(
        group,
        lambda record: record.offset,
        "out",
        on_error="skip",
        stop_at_end=True,
        producer={"value_serializer": "json"},
    )
    assert sum(group.lag().values()) == 0


def test_stop_ends_processing_and_leaves_no_open_transaction(cluster: Any) -> None:
    group = cluster.consumer_group("g", ["in"])
    seen: list[Record] = []

    def handler(record: Record) -> bytes | None:
        seen.append(record)
        if len(seen) >= 50:
            group.stop()
        return record.value

    thread = threading.Thread(target=cluster.process, args=(group, handler, "out"), kwargs={"workers": 2})
    thread.start()
    thread.join(30)
    assert not thread.is_alive() and group.members() == []
    assert (
        len(read(cluster))
        == len(read(cluster, level="read_uncommitted"))
        == COUNT - sum(group.lag().values())
    )


@pytest.mark.parametrize("exactly_once", [True, False])
@pytest.mark.parametrize("ending", [signal.SIGINT, signal.SIGTERM])
def test_process_interrupted_by_a_signal_waits_for_its_workers(
    cluster: Any, ending: int, exactly_once: bool
) -> None:
    group = cluster.consumer_group("g", ["in"])
    handled: list[Record] = []
    with ended_by(ending) as end:

        def handler(record: Record) -> bytes | None:
            if len(handled) >= 50:
                end()
            handled.append(record)
            return record.value

        cluster.process(group, handler, "out", workers=2, exactly_once=exactly_once)
    assert group.members() == []
    assert len(read(cluster)) == sum(group.offsets().values()) == len(handled) > 50


@pytest.mark.parametrize(
    "wrong",
    [
        {"group": "g"},
        {"to": 7},
        {"exactly_once": "yes"},
        {"workers": 0},
        {"on_error": "ignore"},
        {"handler": 7},
    ],
)
def test_invalid_arguments_are_named_in_the_error(cluster: Any, wrong: dict[str, Any]) -> None:
    given = {
        "group": cluster.consumer_group("g", ["in"]),
        "handler": lambda record: None,
        "to": "out",
        **wrong,
    }
    with pytest.raises(ConfigError, match=next(iter(wrong))):
        cluster.process(**given)


def test_unknown_output_topic_raises(cluster: Any) -> None:
    with pytest.raises(UnknownTopicOrPartitionError, match="nowhere"):
        cluster.process(cluster.consumer_group("g", ["in"]), lambda record: record.value, "nowhere")


def test_worker_fenced_while_stopping_exits_without_error(
    cluster: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(processing, "can_commit", lambda cluster: False)  # only a transaction can be fenced
    group = cluster.consumer_group("g", ["in"])

    def handle(record: Record) -> bytes:
        if not others:
            others.append(processing_producer(cluster, transactional_id="g-process-0"))
            group.stop()
        return record.value

    others: list[Any] = []
    cluster.process(group, handle, to="out")
    others[0].close()
    assert read(cluster) == []
    cluster.process(group, handle, to="out", stop_at_end=True)
    assert values(cluster) == EVERYTHING


def test_two_runs_of_one_group_do_not_fence_each_other(cluster: Any) -> None:
    group = cluster.consumer_group("g", ["in"])
    options = {"stop_at_end": True, "max_poll_records": 5}
    threads = [
        threading.Thread(
            target=cluster.process, args=(group, lambda record: record.value, "out"), kwargs=options
        )
        for _ in range(2)
    ]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(30)
    assert values(cluster) == EVERYTHING


# -- multiple brokers and faults -----------------------------------------------------------------------------


@SEEDS
@pytest.mark.parametrize("exactly_once", [True, False])
def test_processing_survives_broker_crashes(seed: int, exactly_once: bool) -> None:
    simulation = Simulation(seed)
    with streamlog.open(":memory:", brokers=3, sync="off", runtime=simulation) as cluster:
        for name in ("in", "out"):
            cluster.create_topic(name, 3, replication_factor=3, config={"min.insync.replicas": 2})
        fill(cluster)
        group = cluster.consumer_group("g", ["in"], session_timeout_ms=6_000)

        def handler(record: Record) -> bytes:
            simulation.sleep(0.05)
            return record.value

        producer = {
            "request_timeout_ms": 2_000,
            "delivery_timeout_ms": 20_000,
            "transaction_timeout_ms": 20_000,
        }
        running = simulation.spawn(
            lambda: cluster.process(
                group,
                handler,
                "out",
                exactly_once=exactly_once,
                workers=2,
                max_poll_records=10,
                producer=producer if exactly_once else {"request_timeout_ms": 2_000},
            )
        )
        for number in range(3):
            simulation.sleep(1 + number / 3)
            cluster.brokers[number].crash()
            simulation.sleep(2)
            cluster.brokers[number].start()
        for _ in range(200):
            if len(group.lag()) == 3 and not sum(group.lag().values()):
                break
            simulation.sleep(0.5)
        group.stop()
        running.result()
        simulation.sleep(5)
        assert sorted(set(values(cluster))) == EVERYTHING
        if exactly_once:
            assert values(cluster) == EVERYTHING


@SEEDS
def test_fenced_worker_restarts(seed: int) -> None:
    simulation = Simulation(seed)
    with streamlog.open(":memory:", brokers=3, sync="off", runtime=simulation) as cluster:
        for name in ("in", "out"):
            cluster.create_topic(name, 3, replication_factor=3)
        fill(cluster)
        group = cluster.consumer_group("g", ["in"])

        def handler(record: Record) -> bytes:
            simulation.sleep(0.02)
            return record.value

        running = simulation.spawn(lambda: cluster.process(group, handler, "out", max_poll_records=10))
        for _ in range(3):
            simulation.sleep(1)
            cluster.producer(transactional_id="g-process-0").close()
        while len(group.lag()) < 3 or sum(group.lag().values()):
            assert not running.join(500)
        group.stop()
        running.result()
        assert values(cluster) == EVERYTHING
