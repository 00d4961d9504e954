"""Send dead letters back to their original topics, each at most once.

`resend_progress` notes the letters that have been sent.

Invariants:
 1. A letter is sent in the same transaction as the offset or the key that records it.
 2. All calls for a topic use one transactional ID, and read that state after fencing the previous call. A
    fenced call starts again, so concurrent calls send each letter once.
"""

import zlib
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from typing import Final, NamedTuple

import msgspec

from streamlog import pitfalls
from streamlog.client.consuming.consumer import keep_resent_copies
from streamlog.client.groups.consumer_group import SINK_PREFIX
from streamlog.client.groups.resent_copies import (
    FAILURE,
    GROUP,
    Failure,
    committed_among,
    copy_headers,
    record_for,
)
from streamlog.client.handles import OMITTED, Handle, name_of, selection
from streamlog.client.queues.moved_topics import MovedTopics, moved_topics, warn_of_failed_jobs
from streamlog.client.queues.share_group import DEFAULTS as QUEUE_DEFAULTS
from streamlog.client.services.derived_topics import readable_config
from streamlog.client.services.flow_registry import components
from streamlog.client.services.internals import (
    AsyncCluster,
    admin_of,
    blocking_of,
    internal_producer,
    is_remote,
    runtime_of,
)
from streamlog.client.services.letters import (
    ERROR_HEADER,
    VALUE_LEFT_OUT,
    expires_by_time,
    own_headers,
)
from streamlog.client.services.record_sizes import RECORD_BYTES_MAX, any_size
from streamlog.connectors.running.destination import Destination
from streamlog.connectors.running.refusals import ROW_FIELDS
from streamlog.connectors.running.replaced_rows import row_id
from streamlog.connectors.running.resend_progress import (
    Position,
    ResendProgress,
    create_marks_topic,
    marks_topic,
    offsets_group,
    reader_of,
)
from streamlog.errors import (
    AuthorizationError,
    ConfigError,
    InvalidProducerEpochError,
    ProducerFencedError,
    SerializationError,
    StreamlogError,
)
from streamlog.files.column_types import HEADER
from streamlog.files.imported_rows import IMPORT_HEADERS
from streamlog.record import Record, TopicPartition
from streamlog.runtime import WARNING, Logger
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.client.consuming.consumer import Consumer
lazy from streamlog.client.producing.producer import Producer

POLL_SECONDS: Final = 0.25
BATCH_RECORDS_MAX: Final = 1_000
RETRY_MS_MAX: Final = 500
SCAN_RECORDS_MAX: Final = 1_000
"""Between two selected letters that are further apart than this, the consumer seeks instead of reading."""

BATCH_OVERHEAD_BYTES: Final = 256
"""An upper bound for the framing of a compressed batch with one record."""

_log: Final = Logger("streamlog.connectors")


class Resent(msgspec.Struct, frozen=True):
    """The result of `resend`.

    Attributes:
        topics: The number of records sent to each topic.
        skipped: The number of dead letters that were skipped.
    """

    topics: dict[str, int]
    skipped: int


def resend(
    cluster: Cluster | AsyncCluster,
    topic: str | Handle,
    to: str | Handle | None = None,
    *,
    skip: bool = False,
    offsets: Iterable[int | tuple[int, int]] = OMITTED,
) -> Resent:
    """Send dead letters back to their original topics and partitions, without the error headers.

    Each record is sent exactly once, even if the process is killed and the call is repeated. Letters that an
    earlier call has sent or skipped are left out.

    In a streams application, a copy reaches only the branch that failed.

    A copy names the group that failed. `ConsumerGroup.run`, `Cluster.process`, sinks, streams applications and
    persistent queries of other groups skip it. Other consumers do not, so their groups are logged if they
    read the topic. If the topic has a retention time, the copy is stored with the current time. In a compacted
    topic, a letter is skipped with a warning if its key has a later record, which the copy would replace.
    In any topic, so is a letter that a database or search sink rejected, if its row has a later record.
    A failed job stays pending, with a warning, if its queue no longer reads its topic.

    Args:
        cluster: The cluster that holds the topics.
        topic: The dead-letter topic.
        to: The destination. Defaults to each letter's original topic. Naming that topic confirms that other
            groups may process the records again.
        skip: Skip dead letters that have no destination or whose value was not stored or is too large
            for the destination. By default the first such record raises an error.
        offsets: The letters to send, as `(partition, offset)` pairs in the dead-letter topic. A plain offset
            refers to partition 0. Defaults to all existing letters.

    Returns:
        The numbers of records sent and skipped.

    Raises:
        ConfigError: A dead letter cannot be resent and `skip` is false, or there is no letter at one of the
            `offsets`, or other groups would process a record again. In the last two cases nothing is sent.
        UnknownTopicOrPartitionError: The dead-letter topic does not exist.
    """
    cluster = blocking_of(cluster)
    topic, to = name_of(topic), name_of(to)
    cluster.topic(topic)  # raises if the topic does not exist
    selected = (
        None
        if selection("offsets", offsets) is None
        else _letters_at(cluster, topic, {_position(offset) for offset in offsets})
    )
    moved = moved_topics(cluster, topic)
    if moved and selected is None and not moved.isdisjoint(map(_origin, pending_letters(cluster, topic))):
        selected = list(pending_letters(cluster, topic))  # a committed offset would also cover the moved jobs
    run = _Run(cluster, topic, to, skip, moved)
    if to is None:
        run.check_readers(pending_letters(cluster, topic) if selected is None else selected)
    return _complete(run, cluster, topic, selected)


def retry_jobs(cluster: Cluster, topic: str, positions: Iterable[Position], moved: MovedTopics) -> Resent:
    """Resend the letters of a queue. Those that are skipped stay pending, so that they are still listed."""
    run = _Retrying(cluster, topic, None, False, moved)
    return _complete(run, cluster, topic, _letters_at(cluster, topic, set(positions), skips_deleted=True))


def resend_corrected(
    cluster: Cluster, topic: str, position: Position, correct: Callable[[Record], Record]
) -> Resent:
    """Resend one letter like `retry_jobs`, but write what `correct` returns for its original record."""
    run = _Retrying(cluster, topic, None, False, moved_topics(cluster, topic))
    run.correct = correct
    return _complete(run, cluster, topic, _letters_at(cluster, topic, {position}))


def discard(cluster: Cluster, topic: str, positions: Iterable[Position]) -> None:
    """Mark dead letters as skipped, so that they are no longer pending and are never resent."""
    _complete(
        _Discarding(cluster, topic, None, True, set()),
        cluster,
        topic,
        _letters_at(cluster, topic, set(positions), skips_deleted=True),
    )


def _complete(run: _Run, cluster: Cluster, topic: str, selected: list[Record] | None) -> Resent:
    """Handle the selected letters or all, and start again whenever another call fences this one."""
    runtime = runtime_of(cluster)
    while True:
        try:
            with internal_producer(
                cluster,
                transactional_id=offsets_group(topic),
                compression_type="gzip",
                **any_size(cluster),
            ) as producer:
                run.send_all(producer) if selected is None else run.send_selected(producer, selected)
            pitfalls.log_totals()
            return Resent(dict(run.topics), run.skipped)
        except StreamlogError as error:
            if not any(
                isinstance(cause, (ProducerFencedError, InvalidProducerEpochError))
                for cause in (error, error.__cause__)
            ):
                raise
        runtime.waiter().wait(1 + runtime.random.randrange(RETRY_MS_MAX))


def resent_filter(cluster: Cluster | AsyncCluster, topic: str | Handle) -> Callable[[int, int], bool]:
    """Take a snapshot of which dead letters have been resent or skipped. This needs no write access.

    Args:
        cluster: The cluster that holds the topic.
        topic: The dead-letter topic.

    Returns:
        A function that takes a letter's partition and offset, and returns whether `resend` would leave it
        out.

    Raises:
        UnknownTopicOrPartitionError: The dead-letter topic does not exist.
    """
    return ResendProgress(blocking_of(cluster), name_of(topic)).is_resent


def pending_letters(cluster: Cluster | AsyncCluster, topic: str | Handle) -> Iterator[Record]:
    """Iterate over the dead letters that `resend` would send. This needs no write access.

    Args:
        cluster: The cluster that holds the topic.
        topic: The dead-letter topic.

    Yields:
        The letters with their error headers, in order within each partition.

    Raises:
        UnknownTopicOrPartitionError: The dead-letter topic does not exist.
    """
    yield from pending_letters_from(blocking_of(cluster), name_of(topic), {})


def pending_letters_from(cluster: Cluster, topic: str, starts: Mapping[int, int]) -> Iterator[Record]:
    """Iterate over the pending letters, from an offset of each partition on."""
    progress = ResendProgress(cluster, topic)
    with reader_of(cluster, topic) as consumer:
        progress.seek(consumer, starts)
        yield from (letter for letter in consumer if progress.is_pending(letter))


class _Run:
    """One call of `resend`. Its counts include only committed transactions."""

    keeps_obsolete = False
    """Whether a selected letter stays pending if it is not sent."""

    def __init__(self, cluster: Cluster, topic: str, to: str | None, skip: bool, moved: MovedTopics) -> None:
        self._cluster, self._topic, self._to, self._skip = cluster, topic, to, skip
        self._moved = moved
        self._destinations: dict[str, _Destination | None] = {}
        self._sink_rows: dict[tuple[str, str | None, str], _SinkRows] = {}
        self._has_marks_topic = False
        self._is_committed: dict[tuple[str, int, int], bool] = {}
        self.correct: Callable[[Record], Record] = lambda original: original
        self.topics: Counter[str] = Counter()
        self.skipped = 0

    def check_readers(self, letters: Iterable[Record]) -> None:
        """Raise `ConfigError` if a group that has not failed would certainly process a copy."""
        for letter in letters:
            about = _about(letter)
            destination = (
                self._destination(about.get("topic")) if about.get("offset", "").isdecimal() else None
            )
            if destination is None or not (problem := destination.other_readers(_failed_group(about))):
                continue
            original = None
            with suppress(ConfigError):  # reported when the letter is reached
                original = self._original(letter)
            if original is not None:
                raise ConfigError(
                    f"nothing was resent: {problem}. Send them to another topic with --to (to=), or name "
                    f"{original.topic!r} there to confirm",
                    option="to",
                )

    def send_all(self, producer: Producer) -> None:
        """Send the letters after the committed offsets. Those before an unusable letter are committed."""
        progress = ResendProgress(self._cluster, self._topic)
        with reader_of(self._cluster, self._topic, group_id=offsets_group(self._topic)) as consumer:
            progress.seek(consumer, {})
            while not consumer.at_end:
                letters = consumer.poll(POLL_SECONDS, BATCH_RECORDS_MAX)
                done, originals, failure = self._restored(letters, progress)
                for letter in reversed(letters[len(done) :]):
                    consumer.seek((letter.topic, letter.partition), letter.offset)
                passed = [
                    progress.key(letter.partition, letter.offset)
                    for letter in done
                    if (letter.partition, letter.offset) in progress.marked
                ]
                if done:
                    self._commit(
                        producer,
                        consumer,
                        originals,
                        [*progress.offset_marks(done), *((key, None) for key in passed)],
                    )
                if failure is not None:
                    raise failure

    def send_selected(self, producer: Producer, letters: list[Record]) -> None:
        """Send the given letters, or none if one of them is unusable."""
        progress = ResendProgress(self._cluster, self._topic)
        pending = [letter for letter in letters if progress.is_pending(letter)]
        runnable = self._without_moved(pending)
        _, originals, failure = self._restored(runnable, progress)
        if failure is not None:
            raise failure
        finished = [
            (letter, original)
            for letter, original in zip(runnable, originals, strict=True)
            if original is not None or not self.keeps_obsolete
        ]
        for start in range(0, len(finished), BATCH_RECORDS_MAX):
            batch = finished[start : start + BATCH_RECORDS_MAX]
            marks: list[tuple[bytes, bytes | None]] = [
                (progress.key(letter.partition, letter.offset), b"true") for letter, _ in batch
            ]
            self._commit(producer, None, [original for _, original in batch], marks)
        self.skipped += len(pending) - len(finished)

    def _without_moved(self, letters: list[Record]) -> list[Record]:
        """Leave out the jobs that no queue would run: their copies are only for the queue in which they failed."""
        if not self._moved:
            return letters
        origins = list(map(_origin, letters))
        for queue, topic in sorted(self._moved.intersection(origins)):
            warn_of_failed_jobs(queue, topic, origins.count((queue, topic)))
        return [letter for letter, origin in zip(letters, origins, strict=True) if origin not in self._moved]

    def _restored(
        self, letters: list[Record], progress: ResendProgress
    ) -> tuple[list[Record], list[Record | None], ConfigError | None]:
        """Return the letters before the first unusable one, their originals (None to skip) and its error."""
        originals: list[Record | None] = []
        for destination in (*filter(None, self._destinations.values()), *self._sink_rows.values()):
            destination.is_stale = True
        self._is_committed = self._outcomes([letter for letter in letters if progress.is_pending(letter)])
        for index, letter in enumerate(letters):
            try:
                if progress.is_pending(letter):
                    originals.append(self._original(letter))
            except ConfigError as error:
                if not self._skip:
                    return letters[:index], originals, error
                originals.append(None)
        return letters, originals, None

    def _outcomes(self, letters: list[Record]) -> dict[tuple[str, int, int], bool]:
        """Return whether each letter's original is committed. A read_uncommitted group also fails on aborted ones."""
        places = set()
        for about in map(_about, letters):
            destination, number, offset = (
                self._destination(about.get("topic")),
                about.get("partition", ""),
                about.get("offset", ""),
            )
            if (
                destination
                and number.isdecimal()
                and offset.isdecimal()
                and destination.keeps_all(int(number))
            ):
                places.add((about["topic"], int(number), int(offset)))
        if not places:
            return {}
        with suppress(AuthorizationError), self._cluster.consumer(isolation_level="read_committed") as reader:
            return committed_among(keep_resent_copies(reader), [Record(*place) for place in sorted(places)])
        return {}

    def _commit(
        self,
        producer: Producer,
        consumer: Consumer | None,
        originals: list[Record | None],
        marks: list[tuple[bytes, bytes | None]],
    ) -> None:
        by_topic: dict[str, list[Record]] = {}
        for record in originals:
            if record is not None:
                by_topic.setdefault(record.topic, []).append(record)
        if not self._has_marks_topic:
            create_marks_topic(self._cluster, self._topic)
            self._has_marks_topic = True
        with producer.transaction(consumer):
            for name, records in by_topic.items():
                producer.send_many(name, records)
            producer.send_many(marks_topic(self._topic), marks)
        self.topics.update({name: len(records) for name, records in by_topic.items()})
        self.skipped += sum(record is None for record in originals)

    def _destination(self, topic: str | None) -> _Destination | None:
        """Return a topic to send to, or None if it does not exist."""
        if topic and topic not in self._destinations:
            self._destinations[topic] = (
                _Destination(self._cluster, topic) if topic in self._cluster.topics else None
            )
        return self._destinations.get(topic or "")

    def _original(self, letter: Record) -> Record | None:
        """Return the record to send for a letter, or None if it is obsolete. Raise `ConfigError` if it is unusable."""
        about = _about(letter)
        where = f"{letter.topic}-{letter.partition}@{letter.offset}"
        origin, number = about.get("topic", ""), about.get("partition", "")
        if VALUE_LEFT_OUT in letter.headers:
            place = f"{origin}-{number}@{about.get('offset')}" if origin else "from a source connector"
            raise ConfigError(
                f"dead letter {where} lacks the value of its original record, {place}. "
                "Pass skip=True (--skip) to skip it",
                option="skip",
            )
        destination = self._destination(origin) if self._to in (None, origin) else None
        if destination is None and self._to is None:
            what = f"came from the deleted topic {origin!r}" if origin else "has no original topic"
            raise ConfigError(
                f"dead letter {where} {what}; pass to='topic' (--to) to choose a destination, "
                "or skip=True (--skip) to skip it",
                option="to",
            )
        stamp = about.get("timestamp", "")
        original = Record(
            topic=origin if destination else str(self._to),
            partition=int(number)
            if destination and number.isdecimal() and int(number) < destination.partitions
            else -1,
            timestamp=int(stamp) if stamp.isdecimal() else letter.timestamp,
            key=letter.key,
            value=letter.value,
            headers=own_headers(letter),
        )
        if not origin and (target := self._destination(self._to)):
            original = target.converted(original, where)
        return self._to_send(original, about, where, was_written=destination is not None)

    def _to_send(
        self, original: Record, about: dict[str, str], where: str, was_written: bool
    ) -> Record | None:
        """Return the record to write for a letter's original, or None with a warning if it is obsolete."""
        destination, offset = self._destination(original.topic), about.get("offset", "")
        if destination is None:
            return original
        is_copy = was_written and offset.isdecimal()  # otherwise a source has never written it
        is_hidden = is_copy and not self._is_committed.get(
            (original.topic, original.partition, int(offset)), True
        )
        if is_hidden and destination.has_at(original, int(offset)):
            reason = "its original was aborted in"
        elif (
            destination.is_superseded(original, int(offset)) or self._has_newer_row(original, about)
            if is_copy
            else destination.has_later_record(original)
        ):
            reason = "its key has a later record in"
        else:
            original = self.correct(original)
            record = (
                destination.copy_for(_failed_group(about), _with_failure(original, about))
                if is_copy
                else destination.dated(original)
            )
            return destination.fitting(record, where)
        pitfalls.warn("obsolete-dead-letter", f"skipped {where}", f"{reason} {original.topic!r}")
        return None

    def _has_newer_row(self, original: Record, about: dict[str, str]) -> bool:
        """Return whether the sink that rejected a record would overwrite a later one with its copy."""
        if ROW_FIELDS not in about:
            return False
        view = original.topic, _failed_group(about), about[ROW_FIELDS]
        with suppress(AuthorizationError, msgspec.DecodeError):
            if view not in self._sink_rows:
                self._sink_rows[view] = _SinkRows(self._cluster, *view)
            return self._sink_rows[view].is_superseded(original, int(about["offset"]))
        return False


class _Latest(NamedTuple):
    offset: int
    timestamp: int
    checksum: int


type _LatestByKey = dict[bytes | None, dict[int, _Latest]]


def _checksum(record: Record) -> int:
    return -1 if record.value is None else zlib.crc32(record.value)


class _Retrying(_Run):
    """One call of `retry_jobs` or `resend_corrected`."""

    keeps_obsolete = True


class _Discarding(_Run):
    """One call of `discard`."""

    def _original(self, letter: Record) -> None:
        return None


class _Destination:
    """A topic that one call of `resend` writes to."""

    def __init__(self, cluster: Cluster, topic: str) -> None:
        self._cluster, self._topic = cluster, topic
        self.partitions = len(cluster.topic(topic))
        self._expires = expires_by_time(cluster, topic)
        config = readable_config(cluster, topic)
        self._is_compacted = "compact" in config.get("cleanup.policy", "")
        self._bytes_max = int(config.get("max.message.bytes", RECORD_BYTES_MAX))
        # As with a transform, the rows are converted if that is possible, and the topic is not described.
        self._imports = Destination(cluster, "", topic, "", is_transformed=True)
        self._other_readers: dict[str | None, str] = {}
        self._stable: _LatestByKey = {}
        self._unstable: _LatestByKey = {}
        self._next_offsets: dict[TopicPartition, int] = {}
        self.is_stale = True
        """Whether the topic may have records that were not read yet."""

    def _latest_of(self, key: bytes | None) -> dict[int, _Latest]:
        """Return a key's latest record in each partition. It can be in several after partitions were added."""
        if self.is_stale:
            self._unstable = {}
            self._next_offsets = self._read(self._stable, "read_committed")
            self._read(self._unstable, "read_uncommitted")  # an open transaction hides even committed records
            self.is_stale = False
        return self._stable.get(key, {}) | self._unstable.get(key, {})

    def _read(self, latest: _LatestByKey, isolation_level: str) -> dict[TopicPartition, int]:
        with reader_of(self._cluster, self._topic, isolation_level) as consumer:
            for tp, offset in self._next_offsets.items():
                consumer.seek(tp, offset)
            for record in filter(None, map(self._keyed, consumer)):
                found = _Latest(record.offset, record.timestamp, _checksum(record))
                latest.setdefault(record.key, {})[record.partition] = found
            return {tp: consumer.position(tp) for tp in consumer.assignment}

    def _keyed(self, record: Record) -> Record | None:
        """Return a record with the key under which it replaces earlier ones, or None if it replaces none."""
        return record if self._is_compacted else None

    def keeps_all(self, partition: int) -> bool:
        """Return whether a partition exists, and only an aborted transaction can hide one of its offsets."""
        return partition < self.partitions and not self._is_compacted

    def has_at(self, original: Record, offset: int) -> bool:
        """Return whether a record, committed or not, has an offset. In a mirror's copy, a letter's offset is stale."""
        partition = self._cluster.topic(self._topic)[original.partition]
        found = partition.read(offset, 1, isolation_level="read_uncommitted")
        return [(record.offset, record.key, record.value) for record in found] == [
            (offset, original.key, original.value)
        ]

    def has_later_record(self, original: Record) -> bool:
        """Return whether a record from another topic would replace a later one in a compacted topic."""
        records = self._latest_of(original.key).values() if self._is_compacted else ()
        return any(record.timestamp > original.timestamp for record in records)

    def is_superseded(self, original: Record, offset: int) -> bool:
        """Return whether a copy would undo a later update or deletion.

        That is so unless the original is still the latest record of its key, or retention has removed both.
        """
        if (keyed := self._keyed(original)) is None:
            return False
        others = self._latest_of(keyed.key)
        own = others.pop(original.partition, None)
        if own is not None:
            # A mirror changes the offset, but not the timestamp.
            is_original = own.checksum == _checksum(original) and (
                own.offset == offset or own.timestamp == original.timestamp
            )
            return not is_original or any(other.timestamp >= own.timestamp for other in others.values())
        if others or original.partition < 0:
            return bool(others)
        partition = self._cluster.topic(self._topic)[original.partition]
        # Compaction removed a tombstone.
        return partition.log_start_offset <= offset < partition.high_watermark

    def converted(self, record: Record, where: str) -> Record:
        """Convert a row that an import has rejected, as the import would now. Raise `ConfigError` if it is unfit."""
        headers = dict(record.headers)
        declared = None if IMPORT_HEADERS.isdisjoint(headers) else self._imports.declared_rows(self._topic)
        try:
            return record if declared is None else declared.convert(record, has_cells=HEADER in headers)
        except SerializationError as error:
            raise ConfigError(
                f"dead letter {where}: {error}. Import a corrected row, and pass skip=True (--skip) to skip this one",
                option="skip",
            ) from None

    def fitting(self, record: Record, where: str) -> Record:
        """Return a record, or raise `ConfigError` if it is too large for the topic even when compressed."""
        parts = [
            record.key or b"",
            record.value or b"",
            *(name.encode() + (value or b"") for name, value in record.headers),
        ]
        room = self._bytes_max - BATCH_OVERHEAD_BYTES
        if sum(map(len, parts)) > room and len(zlib.compress(b"".join(parts))) > room:
            raise ConfigError(
                f"dead letter {where} is too large for {self._topic!r}; increase the topic's max.message.bytes, or "
                "pass skip=True (--skip) to skip it",
                option="skip",
            )
        return record

    def copy_for(self, group_id: str | None, original: Record) -> Record:
        """Return the copy of a record that the topic has had before, for the group that failed on it.

        Compaction replaces the original with the copy, so in a compacted topic no group may skip the copy.
        """
        self.other_readers(group_id)
        return self._marked(original, None if self._is_compacted else group_id)

    def dated(self, original: Record) -> Record:
        """Return the record to send, with a timestamp that gives it the topic's whole retention time."""
        return self._marked(original, None) if self._expires else original

    def _marked(self, original: Record, group_id: str | None) -> Record:
        now_ms = runtime_of(self._cluster).clock.wall_ms()
        return msgspec.structs.replace(
            original,
            timestamp=now_ms if self._expires else original.timestamp,
            headers=(*original.headers, *copy_headers(self._topic, group_id, original.timestamp)),
        )

    def other_readers(self, group_id: str | None) -> str:
        """Describe the other groups that must process a group's copies, if any. Log those that may."""
        if group_id not in self._other_readers:
            self._other_readers[group_id] = self._find_other_readers(group_id)
        return self._other_readers[group_id]

    def _find_other_readers(self, group_id: str | None) -> str:
        groups, queues = list(filter(self._is_read_by, self._cluster.groups)), self._reading_queues()
        readers = [*groups, *queues]
        if group_id is not None and readers.count(group_id) > 1:
            return f"both the consumer group and the share group {group_id!r} would process the records"
        others = [name for name in readers if name != group_id]
        if len(others) <= (group_id is None):  # a sole reader is the group that failed
            return ""
        if group_id is None or self._is_compacted:
            reason = "it is compacted" if self._is_compacted else "the letters name no group"
            names = ", ".join(map(repr, others))
            return f"{names} would also process the records in topic {self._topic!r}, because {reason}"
        if others := [name for name in self._without_runners(groups, queues) if name != group_id]:
            message = (
                "topic %r is also read by %s. The resent records are for group %r. streamlog's consumers skip them "
                "in other groups, but a Kafka client must check the header %r"
            )
            _log.log(WARNING, message, self._topic, ", ".join(map(repr, others)), group_id, GROUP)
        return ""

    def _without_runners(self, groups: list[str], queues: list[str]) -> list[str]:
        """Return the groups and queues that are not known to skip the copies for other groups."""
        if not is_remote(self._cluster):  # Kafka Connect's sinks have the same prefix, and skip no copy
            groups = [name for name in groups if not name.startswith(SINK_PREFIX)]
        with suppress(StreamlogError):
            runners = {component.group for component in components(self._cluster).values()}
            groups = [name for name in groups if name not in runners]
            # `Cluster.share_group` sets these options, and a Kafka client does not.
            options_of = admin_of(self._cluster).share_groups().options
            queues = [name for name in queues if QUEUE_DEFAULTS.keys() - options_of(name).keys()]
        return [*groups, *queues]

    def _reading_queues(self) -> list[str]:
        cluster = self._cluster
        try:
            return [name for name in cluster.share_groups if self._topic in cluster.share_group(name).topics]
        except StreamlogError:
            return []  # an older Kafka cluster, or no permission

    def _is_read_by(self, group_id: str) -> bool:
        group = self._cluster.consumer_group(group_id)
        with suppress(AuthorizationError):
            return self._topic in {*group.topics, *(tp.topic for tp in group.offsets())}
        return False


class _SinkRows(_Destination):
    """A topic as it is read by a sink that keeps the latest record of each row."""

    def __init__(self, cluster: Cluster, topic: str, group_id: str | None, row_fields: str) -> None:
        super().__init__(cluster, topic)
        self._group_id, self._fields = group_id, msgspec.json.decode(row_fields, type=list[str])

    def _keyed(self, record: Record) -> Record | None:
        own, key = record_for(self._group_id, record), row_id(record, self._fields)
        return None if own is None or key is None else msgspec.structs.replace(own, key=key)


def _about(letter: Record) -> dict[str, str]:
    """Return a letter's error headers without their prefix."""
    return {
        found[1]: (value or b"").decode("utf-8", "replace")
        for name, value in letter.headers
        if (found := ERROR_HEADER.fullmatch(name))
    }


def _origin(letter: Record) -> tuple[str, str]:
    """Return the group that failed on a letter's record, and the record's topic."""
    about = _about(letter)
    return about.get("group", ""), about.get("topic", "")


def _with_failure(original: Record, about: dict[str, str]) -> Record:
    """Add the header that directs a copy to the branch of a streams application that failed."""
    if "step" not in about:
        return original
    failure = msgspec.json.encode([about.get(name, "") for name in Failure._fields])
    return msgspec.structs.replace(original, headers=(*original.headers, (FAILURE, failure)))


def _failed_group(about: dict[str, str]) -> str | None:
    """Return the group whose handler, application or sink wrote a letter with these error headers."""
    connector = about.get("connector.name")
    return about.get("group") or (connector and f"connect-{connector}") or None


def _position(given: object) -> Position:
    pair = tuple(given) if isinstance(given, (tuple, list)) else (0, given)
    if len(pair) != 2 or not all(type(number) is int and number >= 0 for number in pair):
        allowed = "an offset, or a (partition, offset) pair"
        raise ConfigError(
            f"invalid item {given!r:.80} in offsets: expected {allowed}",
            option="offsets",
            value=given,
            allowed=allowed,
        )
    return pair[0], pair[1]


def _letters_at(
    cluster: Cluster, topic: str, wanted: set[Position], *, skips_deleted: bool = False
) -> list[Record]:
    """Read the letters at the given positions, in order. Raise `ConfigError` if one does not exist."""
    letters = []
    with reader_of(cluster, topic) as consumer:
        partitions = list(consumer.assignment)
        firsts, ends = consumer.beginning_offsets(partitions), consumer.end_offsets(partitions)
        previous: Record | None = None
        for partition, offset in sorted(wanted):
            tp, found = TopicPartition(topic, partition), None
            if firsts.get(tp, 0) <= offset < ends.get(tp, 0):
                if previous is None or previous.partition != partition:
                    consumer.resume(tp)
                    consumer.pause(*(other for other in partitions if other != tp))
                    consumer.seek(tp, offset)
                elif offset - previous.offset > SCAN_RECORDS_MAX:
                    consumer.seek(tp, offset)
                while consumer.position(tp) <= offset:
                    found = next(iter(consumer.poll(POLL_SECONDS, 1)), None)
            if found is None or found.offset != offset:
                if skips_deleted and offset < consumer.beginning_offsets([tp])[tp]:
                    # Another call has handled the letter, and `delete_finished` has deleted it.
                    previous = None
                    continue
                raise ConfigError(
                    f"there is no dead letter at {tp}@{offset}; nothing was resent",
                    option="offsets",
                    value=(partition, offset),
                )
            letters.append(previous := found)
    return letters
