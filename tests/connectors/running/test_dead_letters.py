"""Dead letters of connectors, groups and streams programs, and resending them."""

from pathlib import Path

import pytest

import streamlog
from streamlog import Record, Streams, connectors
from streamlog.client.groups.resent_copies import original_of
from streamlog.errors import ConfigError, OffsetOutOfRangeError, UnknownTopicOrPartitionError
from tests.connectors.conftest import run_and_kill, values

HEADERS = (("h", b"1"),)
SENT = [
    Record("t", number % 3, -1, 1000 + number, b"%d" % (number % 2), b"%d" % number, HEADERS)
    for number in range(12)
]


def fill(cluster) -> None:
    cluster.create_topic("t", partitions=3, exist_ok=True)
    with cluster.producer() as producer:
        producer.send_many("t", SENT)


def refused_by_a_sink(cluster) -> None:
    def sink(records) -> None:
        raise connectors.Refused([(one, ValueError("odd")) for one in records if int(one.value) % 2])

    with connectors.Worker(cluster) as worker:
        worker.sink("s", sink, "t", errors_deadletterqueue_topic_name="letters")
        worker.run(stop_at_end=True)


def refused_by_a_group(cluster) -> None:
    def handle(record) -> None:
        if record.value["n"] % 2:
            raise ValueError("odd")

    group = cluster.consumer_group("g", ["t"], value_deserializer=lambda value: {"n": int(value)})
    group.run(handle, on_error=connectors.dead_letters(cluster, "letters"), stop_at_end=True)


def refused_by_a_program(cluster) -> None:
    cluster.create_topic("letters")
    app = Streams(cluster, "app", dead_letters="letters")
    app.stream("t").map(lambda value: 1 // (int(value) % 2 == 0)).to("out")
    app.run(stop_at_end=True)


@pytest.mark.parametrize("refuse", [refused_by_a_sink, refused_by_a_group, refused_by_a_program])
def test_resend_restores_the_original_records(cluster, refuse) -> None:
    fill(cluster)
    refuse(cluster)
    odd = [record for record in SENT if int(record.value) % 2]
    assert sorted(values(cluster, "letters")) == sorted(record.value for record in odd)
    assert connectors.resend(cluster, "letters") == connectors.Resent({"t": 6}, 0)
    assert connectors.resend(cluster, "letters") == connectors.Resent({}, 0)
    for number in range(3):
        before = [record for record in SENT if record.partition == number]
        again = [record for record in odd if record.partition == number]
        stored = map(original_of, cluster.topic("t")[number].read(isolation_level="read_uncommitted"))
        found = [(record.key, record.value, record.timestamp, record.headers) for record in stored]
        assert found == [(sent.key, sent.value, sent.timestamp, sent.headers) for sent in [*before, *again]]


def test_dead_letters_without_a_destination(cluster) -> None:
    for name in ("letters", "gone", "other"):
        cluster.create_topic(name)
    with cluster.producer() as producer:
        producer.send("letters", b"1")
        producer.send("letters", b"2", headers=[("__connect.errors.topic", b"gone")])
        producer.send("letters", b"3", headers=[("__streams.errors.topic", b"other")])
    cluster.delete_topic("gone")
    with pytest.raises(ConfigError, match="letters-0@0 has no original topic; pass to='topic'"):
        connectors.resend(cluster, "letters")
    assert connectors.resend(cluster, "letters", to="other") == connectors.Resent({"other": 3}, 0)
    cluster.consumer_group("resend-letters").reset_offsets("earliest")
    assert connectors.resend(cluster, "letters", skip=True) == connectors.Resent({"other": 1}, 2)
    with pytest.raises(UnknownTopicOrPartitionError):
        connectors.resend(cluster, "letter")


@pytest.mark.parametrize("size", [2000, 2_000_000])
def test_record_that_is_too_large_for_its_topic_is_kept_whole(cluster, size) -> None:
    cluster.create_topic("t", config={"max.message.bytes": 1000})
    with connectors.Worker(cluster) as worker:
        worker.source(
            "s",
            lambda position: [([Record(key=b"k", value=b"x" * size)], {"n": 1})],
            to="t",
            errors_deadletterqueue_topic_name="letters",
        )
        worker.run()
    cluster.topic("t").alter_config(max_message_bytes=2 * size)
    connectors.resend(cluster, "letters", to="t")
    assert [len(record.value) for record in cluster.topic("t").read()] == [size]


def test_stored_letter_without_its_value_is_not_resent_as_a_tombstone(cluster) -> None:
    cluster.create_topic("t")
    headers = {"__connect.errors.exception.message": b"too large", "__connect.errors.value.left.out": b"true"}
    with cluster.producer() as producer:
        producer.send(cluster.create_topic("letters"), None, key=b"k", headers=headers)
    with pytest.raises(ConfigError, match="lacks the value"):
        connectors.resend(cluster, "letters", to="t")
    assert values(cluster, "t") == []


def test_deleted_original_is_not_replaced_by_the_next_record(cluster) -> None:
    fill(cluster)
    record = cluster.topic("t")[1].read(0, 1)[0]
    cluster.topic("t")[1].delete_records(1)
    connectors.dead_letters(cluster, "letters")(record, ValueError("odd"))
    [letter] = cluster.topic("letters")[0].read()
    assert (letter.value, dict(letter.headers)["__connect.errors.offset"]) == (record.value, b"0")


def test_poll_loop_writes_the_stored_bytes_of_a_deleted_record(cluster) -> None:
    numbers = cluster.declare_topic("numbers", value=int, partitions=2)
    written = numbers.write(7)
    write_letter = connectors.dead_letters(cluster, "letters")
    with cluster.consumer_group("g", [numbers]).consumer() as consumer:
        [record] = consumer.poll(60)
        numbers[written.partition].delete_records(1)
        write_letter(record, ValueError("odd"))
    assert values(cluster, "letters") == [b"7"]
    with pytest.raises(OffsetOutOfRangeError, match="before the next poll"):
        write_letter(record, ValueError("odd"))


def test_resend_is_exactly_once_across_kills(tmp_path: Path) -> None:
    count = 30_000
    with streamlog.open(tmp_path / "data", sync="off") as cluster:
        cluster.create_topic("t")
        cluster.create_topic("letters")
        with cluster.producer() as producer:
            about = (("__connect.errors.topic", b"t"), ("__connect.errors.partition", b"0"))
            producer.send_many(
                "letters", [Record(value=b"%d" % number, headers=about) for number in range(count)]
            )
    seen: list[int] = []

    def may_kill(kill: int) -> bool:
        with streamlog.open(tmp_path / "data", mode="r") as reader:
            end = reader.topic("t")[0].log_end_offset
        if len(seen) == kill:
            seen.append(end)
        return end > seen[kill]

    run_and_kill("resend", tmp_path / "data", "log", kills=2, may_kill=may_kill)
    with streamlog.open(tmp_path / "data") as cluster:
        assert values(cluster, "t") == [b"%d" % number for number in range(count)]
    assert seen[-1] > 0
