"""One thread and one consumer for all the feeds that a cluster has on a topic.

    consumer --poll--> `_Reader` --only where a key matches--> `Subscription.parts` --wake--> the feed

A write therefore wakes only the feeds that want it, and an idle feed costs nothing.

Invariants:
 1. A subscription gets every wanted record from the `ends` at which it was added, until it is dropped.
 2. A feed that does not take its parts is dropped, so it holds little memory. It then reads the log itself.
 3. The lock is reentrant and is never held during I/O, because a finalizer may remove a subscription.
"""

from collections.abc import Callable, Hashable, Sequence
from contextlib import suppress
from typing import Final

from streamlog.client.cluster_core import runtime_of
from streamlog.client.consuming.consumer import engine_of
from streamlog.client.reading.log_follower import LogFollower
from streamlog.client.services.staleness import AddedPartitions, check_topics, reject_recreated_topics
from streamlog.columns import FIELDS
from streamlog.errors import ClosedError, OffsetOutOfRangeError
from streamlog.record import TopicPartition
lazy from streamlog.client.consuming.consumer import Consumer
lazy from streamlog.client.reading.record_decoder import Spelling
lazy from streamlog.client.services.cluster_clients import ClusterClients
lazy from streamlog.columns import Columns

POLL_SECONDS: Final = 0.25
"""The longest wait for records between two checks for added partitions."""
SKIPPED_MS: Final = 250
"""The interval at which all partitions are checked for markers and aborted records that the consumer has skipped."""
PARTS_MAX: Final = 64
"""The number of batches that may wait for a feed."""


class Subscription:
    """One feed's share of the new records: those of a canonical key, or with None all."""

    def __init__(self, spelling: Spelling, key: bytes | None, wake: Callable[[], object]) -> None:
        self.spelling = spelling
        self.key = key
        self.wake = wake
        self.parts: list[Columns] = []
        self.reader: _Reader | None = None
        """None unless it gets records."""
        self.error: Exception | None = None
        """The reason for which it was dropped, unless that was its slowness or a gap in the log."""


class NewRecords:
    """The readers of one cluster, by topic ID. Thread-safe."""

    def __init__(self, cluster: ClusterClients) -> None:
        self._cluster = cluster
        self._lock = runtime_of(cluster).turn_lock()
        self._readers: dict[str, _Reader] = {}
        self._is_closed = False

    def add(self, subscription: Subscription, topic: str, topic_id: str, offsets: Sequence[int]) -> None:
        """Begin to deliver records. The topic's first subscription begins at `offsets`, and others where that is."""
        with self._lock:
            if self._is_closed:
                raise ClosedError("the cluster is closed")
            reader = self._readers.get(topic_id)
            is_new = reader is None
            if reader is None:
                reader = self._readers[topic_id] = _Reader(self, topic, topic_id, offsets)
            reader.add(subscription)
        if is_new:
            reader.start()

    def take(self, subscription: Subscription) -> tuple[list[Columns], dict[int, int], dict[int, int]]:
        """Return the parts that have arrived, the offsets before which there are no others, and the `removed_ends`."""
        with self._lock:
            parts, subscription.parts = subscription.parts, []
            reader = subscription.reader
            return (
                (parts, {}, {}) if reader is None else (parts, dict(reader.ends), dict(reader.removed_ends))
            )

    def wake_later(self, subscription: Subscription) -> None:
        """Wake a feed after the next poll, because the end of a transaction that it waits for may bring no records."""
        with self._lock:
            if subscription.reader is not None:
                subscription.reader.waiting.add(subscription)

    def remove(self, subscription: Subscription, *, waits: bool = False) -> None:
        """End a subscription. After the topic's last one, the consumer is closed; with `waits`, before this returns."""
        with self._lock:
            reader = subscription.reader
            if reader is None or reader.remove(subscription):
                return
            self._readers.pop(reader.topic_id, None)
        reader.stop(waits)

    def close(self) -> None:
        with self._lock:
            self._is_closed = True
            readers = list(self._readers.values())
        for reader in readers:
            self.drop(reader.subscriptions(), ClosedError("the cluster is closed"))
            reader.stop(waits=True)

    def drop(self, subscriptions: list[Subscription], error: Exception | None) -> None:
        for subscription in subscriptions:
            subscription.error = error
            self.remove(subscription)
            subscription.wake()


class _Reader:
    """The thread that reads one topic."""

    def __init__(self, owner: NewRecords, topic: str, topic_id: str, offsets: Sequence[int]) -> None:
        self._owner = owner
        self._topic = topic
        self.topic_id = topic_id
        self.ends = dict(enumerate(offsets))
        """The offset of each partition before which the records were delivered."""
        self.removed_ends: dict[int, int] = {}
        """The offset of each partition before which compaction has removed a tombstone that was not delivered."""
        self._wanted: dict[tuple[Hashable, bytes | None], dict[Subscription, None]] = {}
        """The subscriptions by the name of their spelling and their key."""
        self.waiting: set[Subscription] = set()
        self._spellings: dict[Hashable, Spelling] = {}
        self._consumer: Consumer | None = None
        self._join: Callable[[], object] = bool
        self._is_stopped = False

    def subscriptions(self) -> list[Subscription]:
        return [one for group in list(self._wanted.values()) for one in list(group)]

    def add(self, subscription: Subscription) -> None:
        subscription.reader = self
        if subscription.key is not None:
            self._spellings[subscription.spelling.name] = subscription.spelling
        self._wanted.setdefault(_interest(subscription), {})[subscription] = None

    def remove(self, subscription: Subscription) -> bool:
        """Remove a subscription, and return whether others remain."""
        subscription.reader = None
        subscription.parts = []
        group = self._wanted.get(_interest(subscription), {})
        group.pop(subscription, None)
        if not group:
            self._wanted.pop(_interest(subscription), None)
        return bool(self._wanted)

    def start(self) -> None:
        try:
            self._join = (
                runtime_of(self._owner._cluster).spawn(f"streamlog-feed-{self._topic}", self._run).join
            )
        except RuntimeError as error:  # no thread can be started
            self._fail(error)

    def stop(self, waits: bool) -> None:
        self._is_stopped = True
        if (consumer := self._consumer) is not None:
            with suppress(ClosedError):
                consumer.wakeup()
        if waits:
            self._join()

    def _run(self) -> None:
        cluster = self._owner._cluster
        try:
            with cluster.consumer(isolation_level="read_committed", auto_offset_reset="none") as consumer:
                engine_of(consumer).is_internal = True
                reject_recreated_topics(consumer)
                consumer.assign([TopicPartition(self._topic, number) for number in self.ends])
                for number, offset in self.ends.items():
                    consumer.seek(TopicPartition(self._topic, number), offset)
                added = AddedPartitions(cluster, consumer)
                check_topics(cluster, {self._topic: self.topic_id})
                self._consumer = consumer
                now_ms, due_ms = runtime_of(cluster).clock.monotonic_ms, 0
                while not self._is_stopped:
                    self._poll(consumer)
                    if now_ms() >= due_ms:
                        due_ms = now_ms() + SKIPPED_MS
                        self._pass_skipped(consumer)
                    added.assign(has_records=True)  # the only new records may be in the added partitions
                    for _ in range(len(self.waiting)):
                        self.waiting.pop().wake()
        except OffsetOutOfRangeError:
            self._fail(None)  # each feed finds out what it has missed
        except Exception as error:
            self._fail(error)

    def _poll(self, consumer: Consumer) -> None:
        parts = consumer.poll_columns(POLL_SECONDS, fields=FIELDS)
        lasts = {part.partition: part for part in parts}
        for part in parts:
            number, end = part.partition, part.offsets[-1] + 1
            if part is lasts[number]:  # the consumer has passed the transaction markers that follow it
                end = consumer.position(TopicPartition(self._topic, number))
            if end - self.ends.get(number, 0) > len(part):
                self._note_removals(number)
            self._deliver(part, end)

    def _pass_skipped(self, consumer: Consumer) -> None:
        """Advance past offsets that have brought no records, so that no feed fails when retention deletes them."""
        for number, delivered in list(self.ends.items()):
            if (end := consumer.position(TopicPartition(self._topic, number))) > delivered:
                self._note_removals(number)
                with self._owner._lock:
                    self.ends[number] = end

    def _note_removals(self, number: int) -> None:
        follower = LogFollower(self._owner._cluster, self._topic)
        if follower.is_remote:
            return
        removals = follower.removals(number)
        if removals.is_missed(self.ends.get(number, 0)):
            with self._owner._lock:
                self.removed_ends[number] = removals.highest_end_offset

    def _fail(self, error: Exception | None) -> None:
        while subscriptions := self.subscriptions():  # another can be added until the last is gone
            self._owner.drop(subscriptions, error)

    def _deliver(self, part: Columns, end: int) -> None:
        interests: set[tuple[Hashable, bytes | None]] = {(None, None)}
        decoded: set[Hashable] = set()
        while True:
            for name, spelling in list(self._spellings.items()):
                if name not in decoded:  # outside the lock, because this may call the application's serde
                    interests.update((name, key) for key in set(spelling.canonical_keys(part)))
                    decoded.add(name)
            with self._owner._lock:
                if len(decoded) == len(self._spellings):
                    receivers = [
                        one for interest in interests for one in list(self._wanted.get(interest, ()))
                    ]
                    for subscription in receivers:
                        subscription.parts.append(part)
                    self.ends[part.partition] = end
                    break
        for subscription in receivers:
            if len(subscription.parts) > PARTS_MAX:
                self._owner.drop([subscription], None)
            else:
                subscription.wake()


def _interest(subscription: Subscription) -> tuple[Hashable, bytes | None]:
    return (None, None) if subscription.key is None else (subscription.spelling.name, subscription.key)
