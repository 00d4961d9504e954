"""The load generator, which sends records on a schedule that does not depend on the pipeline."""

from bisect import bisect_left
from collections.abc import Sequence
from contextlib import nullcontext, suppress
from math import ceil
from typing import Final

from streamlog.benchmarking.settings import ACKS
from streamlog.client.producing.partitioner import Crc32Partitioner
from streamlog.client.services.internals import internal_producer, runtime_of
from streamlog.client.services.record_sizes import any_size, explaining_sizes
from streamlog.errors import DeliveryError
from streamlog.runtime.clock import monotonic_seconds
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.client.producing.producer import Producer
lazy from streamlog.record import Record

CHUNK_RECORDS: Final = 10_000
LINGER_MS: Final = 1_000
"""The driver flushes by itself, so no sender thread has to wake up."""


class Load:
    """The records of a trial. Keys choose partitions as by default, and other records are spread evenly.

    Attributes:
        numbers: For each partition, the indexes of its records. A position in such a list is an offset.
        lost: The indexes of the records that a fault has lost.
    """

    def __init__(self, topic: str, records: Sequence[Record], partitions: int) -> None:
        self.topic = topic
        self.records = records
        self.lost: set[int] = set()
        self.numbers: list[list[int]] = [[] for _ in range(partitions)]
        for number, record in enumerate(records):
            place = number if record.key is None else Crc32Partitioner.hash(record.key)
            self.numbers[place % partitions].append(number)
        parts = [[records[number] for number in numbers] for numbers in self.numbers]
        self._columns = [
            (
                [record.value for record in part],
                [record.key for record in part],
                [record.headers for record in part],
            )
            for part in parts
        ]

    def ends(self, count: int) -> list[int]:
        """Return each partition's end offset after the first `count` records."""
        return [bisect_left(numbers, count) for numbers in self.numbers]

    def send(self, producer: Producer, start: int, end: int) -> None:
        """Write a range of the records."""
        for partition, span in enumerate(map(slice, self.ends(start), self.ends(end))):
            if span.start < span.stop:
                values, keys, headers = self._columns[partition]
                given = headers[span] if any(headers[span]) else None
                producer.send_columns(
                    self.topic, values[span], keys[span], headers=given, partition=partition
                )
        producer.flush()


class Driver:
    """Sends a range of a load at a rate, or as fast as possible if the rate is None.

    Attributes:
        started: The monotonic time at which the first record was due.
        sent: For each record so far, the seconds from then until the driver began to send it.
        seconds: The time from then until all records were written.
    """

    def __init__(
        self,
        cluster: Cluster,
        load: Load,
        numbers: range,
        rate: float | None,
        is_atomic: bool,
        acks: str,
        timeout: float | None = None,
    ) -> None:
        """With `is_atomic`, one transaction releases all records together, so that writing them is not timed.

        A transaction requires acks="all", so `acks` then has no effect. A trial with a fault passes `timeout`,
        which limits the retries of a send.
        """
        self._cluster = cluster
        self._load = load
        self._numbers = numbers
        self._rate = rate
        self._is_atomic = is_atomic
        self._acks = ACKS if is_atomic else acks
        self._accepts_losses = timeout is not None and self._acks == "0"
        self._options = any_size(cluster)
        if timeout is not None:
            timeout_ms = ceil(timeout * 1_000)
            self._options |= {"request_timeout_ms": timeout_ms, "delivery_timeout_ms": timeout_ms + LINGER_MS}
        self._waiter = runtime_of(cluster).waiter()
        self._is_stopping = False
        self.started = self.seconds = 0.0
        self.sent: list[float] = []

    def run(self) -> None:
        """Send the records."""
        name = "streamlog-benchmark-driver" if self._is_atomic else None
        with (
            explaining_sizes(self._cluster),
            internal_producer(
                self._cluster,
                acks=self._acks,
                linger_ms=LINGER_MS,
                transactional_id=name,
                **self._options,
            ) as producer,
            producer.transaction() if self._is_atomic else nullcontext(),
        ):
            self.started = monotonic_seconds()
            self._send_all(producer)
            if self._is_atomic:
                self.started = monotonic_seconds()
            self.seconds = monotonic_seconds() - self.started

    def stop(self) -> None:
        """Make `run` return. Any thread may call this."""
        self._is_stopping = True
        self._waiter.set()

    def _send_all(self, producer: Producer) -> None:
        first = self._numbers.start
        count = len(self._numbers)
        rate = self._rate
        while (done := len(self.sent)) < count and not self._is_stopping:
            now = monotonic_seconds() - self.started
            due = min(count if rate is None else int(now * rate) + 1, count, done + CHUNK_RECORDS)
            # With acks=0, a record that meets a crash is not retried. The trial counts it as lost.
            with suppress(DeliveryError) if self._accepts_losses else nullcontext():
                self._load.send(producer, first + done, first + due)
            self.sent += [now] * (due - done)
            if rate is not None and due < count and due - done < CHUNK_RECORDS:
                # Always wait, because a busy loop would take the interpreter from the pipeline.
                self._waiter.wait(max(1, ceil((self.started + due / rate - monotonic_seconds()) * 1_000)))
