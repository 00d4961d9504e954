"""Tests for reporting failures: of the invalid record, of the rest of its batch, and with other errors."""

import contextlib
import gc
import time
import weakref

import pytest

import streamlog
from streamlog import Cluster, Producer
from streamlog.client.producing.failures import FailedBatches, attach
from streamlog.errors import DeliveryError, InvalidRecordError, InvalidTimestampError
from tests.broker.interrupting import KINDS, interrupted_at


def test_valid_records_of_a_rejected_batch_point_to_the_invalid_one(cluster: Cluster) -> None:
    cluster.create_topic("latest", config={"cleanup.policy": "compact"})
    producer = cluster.producer(linger_ms=60_000)
    good, bad, other = (producer.send("latest", b"v", key) for key in (b"k", None, b"l"))
    assert type(bad.exception()) is InvalidRecordError and "needs a key" in str(bad.exception())
    for future in (good, other):
        error = future.exception()
        assert isinstance(error, InvalidRecordError) and error.record_indexes == [1]
        assert str(error).startswith(
            "this record for latest-0 was not written because another record in its batch is invalid"
        )
        assert error.__cause__ is bad.batch.error
        with pytest.raises(InvalidRecordError, match="send it again"):
            future.result()
    producer.send("latest", b"again", b"k").result()
    producer.close()  # all errors were already retrieved
    assert [record.value for record in cluster.topic("latest")[0].read()] == [b"again"]


def test_flush_reports_the_unretrieved_failures_of_a_rejected_batch(cluster: Cluster) -> None:
    cluster.create_topic("latest", config={"cleanup.policy": "compact"})
    producer = cluster.producer(linger_ms=60_000)
    sent = producer.send_many("latest", [(b"k", b"1"), (None, b"2"), (b"l", b"3")])
    with pytest.raises(InvalidRecordError, match="needs a key"):
        sent[1].result()
    with pytest.raises(DeliveryError, match="2 records could not be written") as caught:
        producer.flush()
    assert [record.value for record in caught.value.failed] == [b"1", b"3"]
    producer.close()


@pytest.mark.parametrize("kind", KINDS)
def test_interrupt_does_not_prevent_a_failure_from_being_reported(
    cluster: Cluster, kind: type[BaseException]
) -> None:
    """A failure still counts as unreported if `result` or `flush` is interrupted while reporting it."""
    cluster.create_topic("latest", config={"cleanup.policy": "compact"})
    with cluster.producer(linger_ms=0) as producer:
        interrupted_in, point = "", 0
        while interrupted_in is not None:
            point += 1
            future = producer.send("latest", b"has no key")
            with contextlib.suppress(InvalidRecordError):
                interrupted_in = None
                interrupted_in = interrupted_at(point, future.result, kind)
            with pytest.raises(DeliveryError) if interrupted_in else contextlib.nullcontext():
                producer.flush()
        assert point > 5
        failed, interrupted_in, point = FailedBatches(), "", 0
        while interrupted_in is not None:
            point += 1
            failed.add(future.batch)
            future.batch.reported_failures = None
            with contextlib.suppress(DeliveryError):
                interrupted_in = None
                interrupted_in = interrupted_at(point, failed.raise_unreported, kind)
            with pytest.raises(DeliveryError) if interrupted_in else contextlib.nullcontext():
                failed.raise_unreported()
        assert point > 5


@pytest.mark.parametrize("brokers", [1, 3])
def test_failed_record_does_not_keep_the_callers_locals_alive(brokers: int) -> None:
    class Seen:
        pass

    def send_in_vain(producer: Producer) -> weakref.ref[Seen]:
        seen = Seen()
        future = producer.send("latest", b"no key")
        with contextlib.suppress(InvalidRecordError):
            future.result()
        return weakref.ref(seen)

    with streamlog.open(":memory:", brokers=brokers) as cluster:
        cluster.create_topic("latest", config={"cleanup.policy": "compact"})
        with cluster.producer() as producer:
            seen = send_in_vain(producer)
            gc.collect()
            assert seen() is None


def test_send_rejects_an_out_of_range_timestamp_without_failing_other_records(cluster: Cluster) -> None:
    topic = cluster.create_topic("timed", config={"message.timestamp.before.max.ms": 1000})
    now_ms = time.time_ns() // 1_000_000
    with cluster.producer(linger_ms=60_000) as producer:
        producer.send("timed", b"before")
        for wrong, where in ((now_ms + 7_200_000, "future"), (1, "past")):
            with pytest.raises(
                InvalidTimestampError, match=f"topic 'timed': timestamp {wrong} is .* in the {where}"
            ):
                producer.send("timed", b"x", timestamp=wrong)
        producer.send("timed", b"after", timestamp=now_ms)
    assert [record.value for record in topic[0].read()] == [b"before", b"after"]
    topic.alter_config({"message.timestamp.type": "LogAppendTime"})
    with cluster.producer() as producer:
        producer.send("timed", b"x", timestamp=1).result()  # the broker's timestamp is used


def test_attach_creates_no_exception_cycle() -> None:
    first, second = KeyError("a"), ValueError("b")
    second.__context__ = first
    attach(first, second)
    assert first.__context__ is second and second.__context__ is None
    attach(first, second)
    attach(first, first)
    seen, link = set(), first
    while link is not None:
        assert id(link) not in seen
        seen.add(id(link))
        link = link.__cause__ or link.__context__  # type: ignore[assignment]
