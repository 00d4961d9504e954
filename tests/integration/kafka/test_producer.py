"""Producing to a real Kafka: futures, callbacks, waiting and error reporting."""

import asyncio
import threading
from itertools import pairwise

import pytest

import streamlog
from streamlog import Cluster
from streamlog.errors import (
    BufferExhaustedError,
    ClosedError,
    DeliveryError,
    InvalidTimestampError,
    UnknownTopicOrPartitionError,
)


def test_a_result_does_not_wait_for_linger(connected: Cluster, name: str) -> None:
    connected.create_topic(name)
    with connected.producer(linger_ms=60_000) as producer:
        assert producer.send(name, b"now").result(timeout=10).offset == 0
        waiting = producer.send(name, b"later")
        assert not waiting.done() and producer.pending_records == 1
        assert "1 records in flight" in repr(producer)
    assert waiting.done() and waiting.result().offset == 1


def test_a_flush_waits_for_the_last_record_not_for_each(connected: Cluster, name: str) -> None:
    connected.create_topic(name)
    with connected.producer(linger_ms=60_000) as producer:
        sent = [producer.send(name, b"") for _ in range(1_000)]
        producer.flush()
        assert [future.batch.waiters is not None for future in sent] == [False] * 999 + [True]


def test_futures_in_an_event_loop(connected: Cluster, name: str) -> None:
    connected.create_topic(name)

    async def send() -> list[int]:
        with connected.producer(linger_ms=60_000) as producer:
            sent = await asyncio.gather(*[producer.send(name, b"%d" % number) for number in range(100)])
            return [metadata.offset for metadata in sent]

    assert asyncio.run(send()) == list(range(100))


def test_callbacks_run_in_order_in_the_producers_thread(connected: Cluster, name: str) -> None:
    connected.create_topic(name)
    seen: list[int] = []
    threads: set[str] = set()
    done = threading.Event()

    def note(future: streamlog.client.producing.producer_batch.SendFuture) -> None:  # type: ignore[name-defined]
        threads.add(threading.current_thread().name)
        seen.append(future.result().offset)
        if len(seen) == 500:
            done.set()
        raise KeyError("logged, and stops nothing")

    with connected.producer() as producer:
        for _ in range(500):
            producer.send(name, b"").add_done_callback(note)
        assert done.wait(60)
    assert seen == list(range(500)) and threads == {"streamlog-producer"}


def test_a_callback_may_send_and_wait(connected: Cluster, name: str) -> None:
    connected.create_topic(name)
    offsets: list[int] = []
    done = threading.Event()

    with connected.producer() as producer:

        def answer(future: object) -> None:
            offsets.append(producer.send(name, b"answer").result(timeout=30).offset)
            producer.flush(timeout=30)
            done.set()

        producer.send(name, b"question").add_done_callback(answer)
        assert done.wait(60)
    assert offsets == [1]


def test_many_threads_send_concurrently(connected: Cluster, name: str) -> None:
    connected.create_topic(name, partitions=4)
    with connected.producer() as producer:

        def send(number: int) -> None:
            for index in range(500):
                producer.send(name, b"%d" % index, key=b"%d" % number)

        threads = [threading.Thread(target=send, args=(number,)) for number in range(4)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
    with connected.consumer(stop_at_end=True) as consumer:
        consumer.assign([(name, number) for number in range(4)])
        values: dict[bytes, list[int]] = {}
        for record in consumer:
            values.setdefault(record.key, []).append(int(record.value))
    assert all(found == list(range(500)) for found in values.values()) and len(values) == 4


def test_records_without_a_key_stick_to_a_partition_per_batch(connected: Cluster, name: str) -> None:
    connected.create_topic(name, partitions=4)
    with connected.producer(batch_size=2_000, linger_ms=50) as producer:
        placed = [one.partition for one in producer.send_many(name, [(None, b"x" * 90)] * 2_000).result()]
    moves = sum(before != after for before, after in pairwise(placed))
    assert set(placed) == {0, 1, 2, 3} and 50 < moves < 200


def test_full_buffer_blocks_and_then_raises(connected: Cluster, name: str) -> None:
    connected.create_topic(name)
    with connected.producer(buffer_memory=100_000, linger_ms=0) as producer:
        for _ in range(50):
            producer.send(name, b"x" * 20_000)  # waits for buffer space
    with connected.producer(buffer_memory=100_000, linger_ms=60_000, max_block_ms=50) as producer:
        with pytest.raises(BufferExhaustedError, match="max_block_ms=50"):
            for _ in range(50):
                producer.send(name, b"x" * 20_000)
        sent = producer.pending_records
    assert connected.topic(name)[0].high_watermark == 50 + sent


def test_unread_failures_are_raised_once(connected: Cluster, name: str) -> None:
    connected.create_topic(name, config={"cleanup.policy": "compact"})
    with connected.producer() as producer:
        producer.send(name, b"without a key")
        with pytest.raises(DeliveryError) as caught:
            producer.flush()
        assert [record.value for record in caught.value.failed] == [b"without a key"]
        producer.flush()
    with pytest.raises(KeyError) as raised, connected.producer() as producer:
        producer.send(name, b"without a key")
        raise KeyError("the user's own is the news")
    assert isinstance(raised.value.__context__, DeliveryError)


def test_compression(connected: Cluster, name: str) -> None:
    connected.create_topic(name)
    for codec in ("none", "gzip", "snappy", "lz4", "zstd"):
        with connected.producer(compression=codec) as producer:
            producer.send(name, codec.encode() * 100)
    values = [record.value[:4] for record in connected.topic(name)[0].read()]
    assert values == [b"none", b"gzip", b"snap", b"lz4l", b"zstd"]


def test_timestamp_zero_is_rejected_instead_of_meaning_now(connected: Cluster, name: str) -> None:
    connected.create_topic(name)
    with connected.producer() as producer, pytest.raises(InvalidTimestampError, match="librdkafka"):
        producer.send(name, b"", timestamp=0)


def test_metrics(url: str, name: str) -> None:
    with streamlog.connect(url) as cluster, cluster.producer() as producer:
        cluster.create_topic(name)
        producer.send_many(name, [(None, b"x")] * 10).result()
        mbean = "kafka.producer:type=producer-topic-metrics"
        tags = {"client-id": "producer-1", "topic": name}
        assert cluster.metrics().value(mbean, "record-send-total", **tags) == 10


def test_topic_deleted_by_another_client_is_not_recreated(url: str, connected: Cluster, name: str) -> None:
    connected.create_topic(name)
    with streamlog.connect(url) as other, other.producer(topic_metadata_propagation_max_ms=0) as producer:
        producer.send(name, b"1").result()
        connected.delete_topic(name)
        for _ in range(3):
            with pytest.raises(UnknownTopicOrPartitionError):
                producer.send(name, b"2").result()
    assert name not in connected.topics


def test_closed_producer_rejects_sends(connected: Cluster, name: str) -> None:
    producer = connected.producer()
    producer.close()
    producer.close()
    with pytest.raises(ClosedError):
        producer.send(name, b"")
    assert repr(producer) == "<KafkaProducer acks=all closed>"
