"""Copy topics from one cluster to another exactly once, even across crashes.

    source --read committed--> records --------+--one transaction--> target: the topics, and the points
                     their end offsets --------+                     after the records (`mirror_positions`)

    begin: take over the transactional ID --> read the points --> seek to them
    step:  one transaction                --retriable error--> begin again

Keys, values, headers, timestamps and partitions are preserved. All mirrors from the same source to the same
target share one transactional ID, so a newer mirror fences an older one.

Invariant: the resume position is read from the target after the transactional ID is taken over. No position
cached before that is used.

Based on KIP-98 (fencing), KIP-382 (MirrorMaker 2) and KIP-618 (positions in the records' transaction).
"""

from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import ExitStack, suppress
from typing import Any, Final, Self
lazy from os.path import exists

import msgspec

from streamlog.backends.connecting import check_location, connect, directory_of
from streamlog.backends.remote import KAFKA
from streamlog.client.consuming.consumer import keep_resent_copies
from streamlog.client.declarations.descriptions import copy_description, description_keys
from streamlog.client.handles import OMITTED, selection
from streamlog.client.producing.expiry import retention_ms_of
from streamlog.client.producing.producer import backend_of
from streamlog.client.services.internals import (
    AsyncCluster,
    blocking_of,
    images_of,
    internal_producer,
    runtime_of,
)
from streamlog.client.services.internals import backend_of as cluster_backend_of
from streamlog.client.services.schema_presence import TOPIC as SCHEMAS
from streamlog.connectors.mirror.mirror_applications import Applications
from streamlog.connectors.mirror.mirror_copies import Copies, encode_runs
from streamlog.connectors.mirror.mirror_groups import GroupOffsets
from streamlog.connectors.mirror.mirror_keyless import BlockedPartitions, cause_of
from streamlog.connectors.mirror.mirror_marks import marks_after, require_no_divergence
from streamlog.connectors.mirror.mirror_positions import PREFIX, Place, Point, Positions
from streamlog.connectors.mirror.mirror_queues import Queues
from streamlog.connectors.mirror.mirror_resuming import missed_tombstones, require_unused
from streamlog.connectors.mirror.mirror_retention import synchronized_options
from streamlog.connectors.mirror.mirror_schemas import Schemas
from streamlog.connectors.mirror.mirror_state import copy_state, stored_states
from streamlog.connectors.mirror.mirror_summary import summarize, table_cautions
from streamlog.connectors.mirror.mirror_target import TopicPlanner
from streamlog.connectors.mirror.mirror_topics import (
    MirroredTopic,
    Wanted,
    apply_option_changes,
    describe_topics,
    require_not_recreated,
    select_names,
    select_topics,
)
from streamlog.errors import (
    ConfigError,
    LogTruncationError,
    NoOffsetForPartitionError,
    OffsetOutOfRangeError,
    OutOfOrderSequenceError,
    StreamlogError,
    StreamlogTimeoutError,
    TransactionAbortableError,
)
from streamlog.errors.wording import plural
from streamlog.files.change_headers import is_change
from streamlog.record import Record, TopicPartition
from streamlog.runtime import WARNING, Logger
from streamlog.streams.deployment.moving import applications
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.client.consuming.consumer import Consumer
lazy from streamlog.client.producing.producer import Producer

RECORDS_MAX: Final = 10_000
BYTES_MAX: Final = 16 * 1024 * 1024
"""The size at which a transaction is committed. The last fetch may exceed it."""
BATCH_MS: Final = 100
RECORD_BYTES_MAX: Final = 100 * 1024 * 1024
ATTEMPTS_MAX: Final = 6
BACKOFF_MS: Final = 200
"""The backoff before the second attempt. It doubles with each further attempt."""
REFRESH_INTERVAL_MS: Final = 5_000
"""The minimum interval between checks for changed topics and committed offsets when following."""
REFRESH_INTERVAL_FACTOR: Final = 20
"""Limits those checks to about a twentieth of the time, which matters with thousands of groups."""
_RETRIABLE_ERRORS: Final = (
    TransactionAbortableError,
    OutOfOrderSequenceError,
    OffsetOutOfRangeError,
    NoOffsetForPartitionError,  # the topic was recreated
    StreamlogTimeoutError,
)


class MirrorReport(msgspec.Struct, frozen=True):
    """The result of `mirror`, or the planned work if `dry_run` is set.

    Attributes:
        topics: The mirrored topics.
        records: The number of records copied.
        deleted: For each partition, the number of offsets that the source deleted before they were copied.
        groups: The committed offsets that were moved in the target, by group.
        moved: Descriptions of the applications, queries, connectors, queues and schemas that move with the topics.
        left_behind: Descriptions of what is not copied, such as state stores and options that the target lacks.
        cautions: Descriptions of what moves but behaves differently on the target, such as the locks of long jobs.
    """

    topics: tuple[MirroredTopic, ...]
    records: int
    deleted: dict[TopicPartition, int]
    groups: dict[str, dict[TopicPartition, int]]
    moved: tuple[str, ...] = ()
    left_behind: tuple[str, ...] = ()
    cautions: tuple[str, ...] = ()


class Mirror:
    """One run of a mirror, driven step by step.

    `mirror` runs all the steps. The run ends when the `with` block exits.
    """

    def __init__(
        self,
        source: Cluster,
        target: Cluster,
        topics: Wanted = None,
        *,
        groups: Wanted = None,
        follow: bool = False,
        replication_factor: int | None = None,
        append: bool = False,
        schemas: bool = True,
    ) -> None:
        """Inspect both clusters without writing to either.

        Raises:
            ConfigError: A topic or group does not exist, or the source cannot be mirrored to this target.
            InvalidPartitionsError: A topic has more partitions in the target than in the source.
            IllegalStateError: A topic has records of its own in the target.
        """
        self._source = source
        self._target = target
        self._topic_selection = topics
        self._follow = follow
        self._append = append
        self._has_schemas = schemas
        self._runtime = runtime_of(target)
        source_id = source.cluster_id
        self._positions = Positions(target, source_id)
        self._copies = Copies(source, target, self._positions)
        self._offsets = GroupOffsets(self._copies, groups)
        self._applications = Applications(source, target)
        self._queues = Queues(self._copies, groups)
        self._schemas = Schemas(self._copies, schemas)
        self._planner = TopicPlanner(self._copies, replication_factor)
        self._planned_ends: dict[TopicPartition, int] = {}
        self._consumer: Consumer | None = None
        self._producer: Producer | None = None
        self._target_consumer: Consumer | None = None
        self._blocked = BlockedPartitions(follow)
        self._described: dict[Place, set[bytes]] = {}
        """The keys of the descriptions that this run has copied."""
        self._attempts = 0
        self._next_refresh_ms = 0
        self.records = 0
        self._gaps: dict[tuple[TopicPartition, int], int] = {}
        """The number of offsets deleted before they were copied, by partition and start offset."""
        names = self._selected_topics()
        self._check_direction(names, source_id)
        self._positions.load(read_only=True)
        with source.consumer(isolation_level="read_committed") as consumer:
            self.topics = {
                topic.name: self._with_plan(topic, consumer)
                for topic in describe_topics(source, target, names)
            }
        if groups is not None:
            select_names("groups", groups, [*source.groups, *self._queues.names()])
        self._schemas.check(self.topics)
        with target.consumer(isolation_level="read_committed") as consumer:
            growing = [topic for topic in self.topics.values() if topic.offsets and not topic.is_new]
            self._require_unused(
                consumer,
                [place for topic in growing for place in topic.places[: topic.partitions - topic.lacking]],
            )
        if not follow:
            self._queues.check(self._places)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._close_clients()

    def _selected_topics(self) -> list[str]:
        names = select_topics(self._source, self._topic_selection)
        return [name for name in names if self._has_schemas or name != SCHEMAS]

    def _require_unused(self, target: Consumer, places: list[Place]) -> None:
        if not self._append:
            require_unused(self._copies, target, places, self.topics)

    def _check_direction(self, names: list[str], source_id: str) -> None:
        target_id = self._target.cluster_id
        if source_id == target_id:
            raise ConfigError(
                "source and target are the same cluster, or one is a copy of the other made by `backup`",
                option="target",
                value=target_id,
                allowed="another cluster",
            )
        if PREFIX + target_id not in self._source.topics:
            return
        reverse = Positions(self._source, target_id)
        reverse.load(read_only=True)
        if circular := sorted(reverse.topics & set(names)):
            raise ConfigError(
                f"cannot mirror {', '.join(circular)} back to the cluster of origin, because every record would be "
                "duplicated; choose other topics, or move back into a new directory or cluster",
                option="topics",
                value=circular,
                allowed="topics that did not come from the target",
            )

    def _with_plan(self, topic: MirroredTopic, consumer: Consumer) -> MirroredTopic:
        """Return `topic` with the number of offsets to copy, and with the plan for its copy."""
        offsets = 0
        partitions = [place.tp for place in topic.places]
        log_starts, log_ends = consumer.beginning_offsets(partitions), consumer.end_offsets(partitions)
        self._planned_ends |= log_ends
        for place in topic.places:
            newest = self._positions.newest(place)
            start = log_starts[place.tp] if newest is None else max(log_starts[place.tp], newest.source)
            offsets += max(0, log_ends[place.tp] - start)
        return msgspec.structs.replace(self._planner.plan(topic), offsets=offsets)

    @property
    def _places(self) -> dict[TopicPartition, Place]:
        return {place.tp: place for topic in self.topics.values() for place in topic.places}

    @property
    def _first_places(self) -> dict[str, Place]:
        return {name: topic.places[0] for name, topic in self.topics.items()}

    def check(self) -> None:
        """Raise `LogTruncationError` if the source log has diverged, for example after a restore."""
        newest = {tp: self._positions.newest(place) for tp, place in self._places.items()}
        try:
            require_no_divergence(
                self._source, {tp: point for tp, point in newest.items() if point is not None}
            )
        except LogTruncationError as error:
            require_not_recreated(self._source, [self.topics[str(error.topic)]])
            raise

    def require_complete(self) -> None:
        """Raise if the run has left out a partition's records or a queue. Call this after the last `copy_offsets`."""
        self._blocked.check()
        self._queues.require_moved()

    def predict(self) -> MirrorReport:
        """Return the report of a dry run. Raises the same error as `check`."""
        self.check()
        self._schemas.predict(self._places.values())
        report = self.report()
        return msgspec.structs.replace(report, left_behind=(*self._planner.problems, *report.left_behind))

    # -- starting --------------------------------------------------------------------------------------------

    def begin(self) -> None:
        """Create topics and add partitions to match the source, then seek to where the last run ended.

        Raises:
            LogTruncationError: The source log has diverged. See `check`.
            ConfigError: The target's registry could not decode the records.
        """
        self._schemas.require_readable()
        for problem in self._planner.problems:  # Kafka reports some of them only as a timeout
            Logger("streamlog.connectors").log(WARNING, "the mirror may be unable to copy %s", problem)
        self._positions.ensure_topic()
        self.topics |= self._ensure_topics(self.topics.values())
        self._applications.observe(self._offsets.names(), self._places)  # before the consumer fixes its ends
        self._restart_clients()
        self._sync_options()
        self._sync_descriptions()
        for topic in self.topics.values():
            for place, tombstones in missed_tombstones(self._copies, topic).items():
                self._write_tombstones(place, tombstones)

    def _write_tombstones(self, place: Place, tombstones: list[Record]) -> None:
        producer = self._producer
        assert producer is not None
        with producer.transaction():
            end = producer.send_many(place.topic, tombstones)[-1].result().offset + 1
            points = {place: self._next_point(place, target=end)}
            self._positions.send(producer, points)
        self._positions.cache(points)

    def _next_point(
        self, place: Place, records: Sequence[Record] = (), targets: Sequence[int] = (), **changes: int
    ) -> Point:
        """Return the newest point with some changes, after `records` were copied to the offsets `targets`."""
        newest = self._positions.newest(place)
        assert newest is not None
        point = msgspec.structs.replace(newest, marks=marks_after(newest, records), **changes)
        runs = encode_runs(newest, [record.offset for record in records], targets, point)
        return msgspec.structs.replace(point, runs=runs)

    def _ensure_topics(self, topics: Iterable[MirroredTopic]) -> dict[str, MirroredTopic]:
        """Create or expand topics in the target. Return the topics that were created."""
        existing = images_of(self._target, [topic.name for topic in topics])
        created = {}
        for topic in topics:
            if topic.name not in existing:
                created[topic.name] = self._planner.create(topic)
            elif topic.partitions > len(existing[topic.name].partitions):
                self._target.topic(topic.name).add_partitions(topic.partitions)
        return created

    def _sync_options(self) -> None:
        """Apply the topic options that have changed in the source since the last synchronization.

        Other options are left alone, because the target may have its own values for them.
        """
        changed = {}
        for topic in self.topics.values():
            [place, *_] = topic.places
            previous = self._positions.options.get(place)
            if previous == synchronized_options(topic):
                continue
            if previous is not None or topic.inherited:
                self.topics[topic.name] = apply_option_changes(self._target, topic, previous)
            changed[place] = synchronized_options(topic)
        if changed:
            assert self._producer is not None
            self._positions.store_options(self._producer, changed)

    def _sync_descriptions(self) -> None:
        places = self._first_places
        for name, keys in description_keys(self._source).items():
            if name in places and self._described.get(places[name]) != keys:
                copy_description(self._source, name, self._target, name)
                self._described[places[name]] = keys

    def _expires_at_source(self, topic: str, retention_ms: int) -> bool:
        """Return whether the source keeps records no longer than the copy, so that none expires early there."""
        try:
            return retention_ms_of(cluster_backend_of(self._source).topic_config(topic)) <= retention_ms
        except StreamlogError:
            return False

    def _restart_clients(self) -> None:
        self._close_clients()
        self._producer = producer = internal_producer(
            self._target,
            transactional_id=self._positions.topic,
            compression="zstd",
            linger_ms=20,
            batch_size=64 * 1024,
            max_request_size=RECORD_BYTES_MAX,
            buffer_memory=2 * RECORD_BYTES_MAX,
        )
        backend_of(producer).expired.is_expected = self._expires_at_source
        self._positions.load()
        self._target_consumer = self._target.consumer(isolation_level="read_committed")
        self._consumer = consumer = self._source.consumer(
            isolation_level="read_committed",
            auto_offset_reset="none",
            stop_at_end=not self._follow,
            max_poll_records=RECORDS_MAX,
        )
        keep_resent_copies(consumer)
        places = self._places
        if not places:
            return
        log_starts = consumer.beginning_offsets(places)
        self._add_first_points(producer, places, log_starts)
        self.check()
        consumer.assign(places)
        gaps = {}
        for tp, place in places.items():
            newest = self._positions.newest(place)
            assert newest is not None
            if newest.source < log_starts[tp]:
                self._gaps[tp, newest.source] = log_starts[tp] - newest.source
                gaps[place] = self._next_point(place, gap_end=log_starts[tp])
            consumer.seek(tp, max(newest.source, log_starts[tp]))
        self._store_points(producer, gaps)

    def _add_first_points(
        self,
        producer: Producer,
        places: Mapping[TopicPartition, Place],
        log_starts: Mapping[TopicPartition, int],
    ) -> None:
        """Store the initial source and target offsets of partitions that have never been mirrored."""
        new = {tp: place for tp, place in places.items() if self._positions.newest(place) is None}
        points = {
            place: Point(log_starts[tp], self._target.topic(tp.topic)[tp.partition].log_end_offset)
            for tp, place in new.items()
        }
        self._store_points(producer, points)

    def _store_points(self, producer: Producer, points: Mapping[Place, Point]) -> None:
        if points:
            with producer.transaction():
                self._positions.send(producer, points)
            self._positions.cache(points)

    # -- copying ---------------------------------------------------------------------------------------------

    @property
    def at_end(self) -> bool:
        """Whether all records that existed at the start have been copied. Always false with `follow`."""
        if self._follow:
            return False
        return not self.topics or (self._consumer is not None and self._consumer.at_end)

    def step(self, wait_seconds: float = 1.0) -> int:
        """Copy the available records in one transaction.

        After a retriable error, the next step restarts from the stored positions. The error is raised after
        `ATTEMPTS_MAX` consecutive failures.

        Args:
            wait_seconds: Maximum time to wait for records.

        Returns:
            The number of records copied.

        Raises:
            ProducerFencedError: Another mirror of the same source has taken over.
        """
        count = self._attempt(lambda: self._copy(wait_seconds)) or 0
        self.records += count
        return count

    def _attempt[ResultT](self, action: Callable[[], ResultT]) -> ResultT | None:
        """Return the result of `action`, or `None` after a retriable error. The next step then restarts."""
        try:
            result = action()
        except StreamlogError as error:
            cause = cause_of(error)
            is_retriable = cause.retriable or isinstance(cause, _RETRIABLE_ERRORS)
            self._attempts += 1
            if not is_retriable or isinstance(cause, LogTruncationError) or self._attempts >= ATTEMPTS_MAX:
                raise cause.with_traceback(None) from None
            self._close_clients()
            self._next_refresh_ms = 0  # a topic may have been deleted
            self._runtime.waiter().wait(BACKOFF_MS * 2 ** (self._attempts - 1))
            return None
        self._attempts = 0
        return result

    def _copy(self, wait_seconds: float) -> int:
        if self._consumer is None:
            self._restart_clients()
        consumer, producer = self._consumer, self._producer
        assert consumer is not None and producer is not None
        if not self.topics:
            self._runtime.waiter().wait(int(wait_seconds * 1000))
            return 0
        records = self._blocked.filter_records(self._read(consumer, wait_seconds))
        if not records:
            return 0
        timestamp_min_ms = backend_of(producer).timestamp_ms_min
        by_partition: dict[TopicPartition, list[Record]] = defaultdict(list)
        for record in records:
            if 0 <= record.timestamp < timestamp_min_ms:
                record = msgspec.structs.replace(record, timestamp=timestamp_min_ms)
            by_partition[TopicPartition(record.topic, record.partition)].append(record)
        # Topics are fetched by name, so these records could come from the middle of a recreated topic.
        require_not_recreated(self._source, [self.topics[name] for name in {tp.topic for tp in by_partition}])
        assert self._target_consumer is not None
        places = self._places
        self._require_unused(self._target_consumer, [places[tp] for tp in by_partition])
        if self._schemas.has_new_ids(records):
            self._schemas.copy(producer, self._first_places)
        # A sink on the target needs the default of an added column before the first record that has the column.
        if any(is_change(batch[-1].headers) for batch in by_partition.values()):
            self._sync_descriptions()
        self._applications.before_writing({tp.topic for tp in by_partition})
        try:
            self._write(consumer, producer, by_partition)
        except StreamlogError as error:
            if not self._blocked.block_keyless(cause_of(error), by_partition):
                raise
            self._close_clients()
            return 0
        return len(records)

    def _write(
        self, consumer: Consumer, producer: Producer, by_partition: Mapping[TopicPartition, list[Record]]
    ) -> None:
        places = self._places
        with producer.transaction():
            sent = {
                tp: producer.send_many(tp.topic, self._for_target(tp.topic, batch))
                for tp, batch in by_partition.items()
            }
            producer.flush()
            points = {}
            for tp, futures in sent.items():
                targets: Sequence[int] = range(futures[0].result().offset, futures[-1].result().offset + 1)
                if len(targets) != len(futures):  # another producer has written in between
                    targets = [future.result().offset for future in futures]
                source = self._blocked.position(tp, consumer.position(tp))
                points[places[tp]] = self._next_point(
                    places[tp], by_partition[tp], targets, source=source, target=targets[-1] + 1
                )
            self._positions.send(producer, points)
        self._positions.cache(points)

    def _for_target(self, topic: str, records: list[Record]) -> list[Record]:
        for state in stored_states(self._copies):
            records = state.records(topic, records)
        return records

    def _read(self, consumer: Consumer, wait_seconds: float) -> list[Record]:
        clock = self._runtime.clock
        records = more = consumer.poll(wait_seconds)
        deadline_ms = clock.monotonic_ms() + BATCH_MS
        size_bytes = 0
        while more and not consumer.at_end:
            size_bytes += sum(len(record.value or b"") for record in more)
            remaining_ms = deadline_ms - clock.monotonic_ms()
            if len(records) >= RECORDS_MAX or size_bytes >= BYTES_MAX or remaining_ms <= 0:
                break
            more = consumer.poll(remaining_ms / 1000, RECORDS_MAX - len(records))
            records = records + more
        return records

    def copy_offsets(self, is_final: bool = True) -> dict[str, dict[TopicPartition, int]]:
        """Copy the progress of all programs, and the schemas. Return the committed offsets that moved."""
        if self._producer is None:
            self._restart_clients()
        assert self._producer is not None
        moved = self._offsets.copy(self._producer, self._places)
        self._schemas.copy(self._producer, self._first_places)
        self._queues.copy(self._producer, self._places, is_final)
        # Applications refuse to run until this step, so they never see their state without their offsets.
        copy_state(self._copies, self._producer, self._first_places)
        self._applications.settle(self._offsets.names(), self._places, self._has_reached)
        return moved

    def _has_reached(self, ends: Mapping[TopicPartition, int]) -> bool:
        """Return whether all records before some offsets of the source were copied."""
        assert self._consumer is not None
        assigned = ends.keys() & self._places.keys()
        return self.at_end or all(self._consumer.position(tp) >= ends[tp] for tp in assigned)

    def refresh(self) -> dict[str, dict[TopicPartition, int]]:
        """Apply topic changes and copy committed offsets if a check is due. Called while following."""
        clock = self._runtime.clock
        start_ms = clock.monotonic_ms()
        if start_ms < self._next_refresh_ms:
            return {}
        moved = self._attempt(self._refresh)
        if moved is None:
            return {}
        end_ms = clock.monotonic_ms()
        self._next_refresh_ms = end_ms + max(
            REFRESH_INTERVAL_MS, REFRESH_INTERVAL_FACTOR * (end_ms - start_ms)
        )
        return moved

    def _refresh(self) -> dict[str, dict[TopicPartition, int]]:
        found = describe_topics(self._source, self._target, self._selected_topics())
        known = set(self._places.values())
        new = [self._planner.plan(topic) for topic in found if not known.issuperset(topic.places)]
        has_changed = bool(new) or len(found) < len(self.topics)
        created = self._ensure_topics(new)  # before updating `self.topics`, so that a failure is retried
        self.topics = {topic.name: self._with_statistics(created.get(topic.name, topic)) for topic in found}
        if has_changed:
            self._blocked = BlockedPartitions(self._follow)  # a blocked topic may have been recreated
        if new:
            self._schemas.check(self.topics)
            self._schemas.require_readable()
        if has_changed or self._producer is None:
            self._restart_clients()
        self._sync_options()
        self._sync_descriptions()
        return self.copy_offsets(is_final=False)

    def _with_statistics(self, topic: MirroredTopic) -> MirroredTopic:
        """Return the current metadata of a topic, merged with the statistics from the start of the run."""
        previous = self.topics.get(topic.name)
        if previous is None or (previous.topic_id, previous.copy_id) != (topic.topic_id, topic.copy_id):
            return topic
        return msgspec.structs.replace(
            topic,
            is_new=previous.is_new,
            lacking=previous.lacking + topic.lacking,
            offsets=previous.offsets,
            left_out=previous.left_out,
        )

    def _close_clients(self) -> None:
        """Close the clients, aborting any open transaction."""
        clients = self._producer, self._consumer, self._target_consumer
        self._producer = self._consumer = self._target_consumer = None
        with ExitStack() as stack:
            for client in clients:
                if client is None:
                    continue
                stack.callback(_close, client)

    def report(self, groups: Mapping[str, dict[TopicPartition, int]] | None = None) -> MirrorReport:
        """Return a report of the work done so far."""
        deleted: dict[TopicPartition, int] = defaultdict(int)
        purged = {topic for own in applications(self.topics).values() for topic in own}
        for (tp, _), count in self._gaps.items():
            if tp.topic not in purged:  # an application deletes only what it no longer needs
                deleted[tp] += count
        moved, left = summarize(
            self._source, self._target, self.topics, self._offsets.names(), self._applications.running
        )
        moved += [f"queue {name!r}" for name in sorted(self._queues.moved)]
        left += [f"queue {name!r}: {reason}" for name, reason in self._queues.refused.items()]
        left += [*self._queues.notes, *self._offsets.notes(self._places)]
        if self._schemas.problem:
            left.append(f"schemas: {self._schemas.problem}")
        elif self._schemas.subjects:
            moved.append(f"the schemas of {plural(len(self._schemas.subjects), 'subject')}")
        if unfinished := self._unfinished_topics():
            left.append(
                f"the newest records of {', '.join(unfinished)}; stop their writers, let open transactions "
                "end, and mirror again"
            )
        return MirrorReport(
            tuple(self.topics.values()),
            self.records,
            dict(deleted),
            dict(groups or {}),
            tuple(moved),
            tuple(left),
            (*self._queues.cautions, *table_cautions(self._source, self._target, self.topics)),
        )

    def _unfinished_topics(self) -> list[str]:
        """Return the topics that have an open transaction, or have grown since the mirror started."""
        existing = set() if self._follow else set(self._source.topics)
        with self._source.consumer(isolation_level="read_uncommitted") as consumer:
            partitions = [tp for tp in self._planned_ends if tp.topic in existing]
            ends = consumer.end_offsets(partitions) if partitions else {}
        return sorted({tp.topic for tp, end in ends.items() if end > self._planned_ends[tp]})


def _close(client: Any) -> None:
    with suppress(StreamlogError):  # the transaction has already reported these delivery failures
        client.close()


def mirror(
    source: Cluster | AsyncCluster | str,
    target: Cluster | AsyncCluster | str,
    topics: Wanted = OMITTED,
    *,
    groups: Wanted = OMITTED,
    follow: bool = False,
    dry_run: bool = False,
    on_progress: Callable[[int], object] | None = None,
    replication_factor: int | None = None,
    append: bool = False,
    schemas: bool = True,
) -> MirrorReport:
    """Copy topics to another cluster, with their configuration, schemas and the progress of their programs.

    Each record is copied exactly once. A later call resumes where the previous one stopped, even after a
    crash.

    Args:
        source: A cluster, a directory (which may be in use) or `kafka://host:port`.
        target: A cluster, a directory or `kafka://host:port`.
        topics: Topic names, which may contain `*`, or a compiled regular expression. Defaults to all topics
            except internal ones.
        groups: The consumer groups and queues whose progress is copied, in the same forms as `topics`.
            Defaults to all groups. Pass `[]` to copy none.
        follow: Keep copying until Ctrl-C is pressed, picking up new and changed topics. By default, stop at
            the current end offsets.
        dry_run: Ask the target what it accepts, and report what would be copied without copying it.
        on_progress: A function called after each transaction with the number of records in it.
        replication_factor: The replication factor of new copies. Defaults to that of the target's own topics,
            or to the source's if that is higher.
        append: Whether to append to topics that have records of their own in the target.
        schemas: Whether to copy schemas. Pass `False` if the copies will be read with the source's registry.

    Returns:
        A report of the topics, records and offsets that were copied, and of what stays behind.

    Raises:
        ConfigError: A topic or group does not exist, or the source cannot be mirrored to this target, for
            example because its schema IDs mean something else there.
        IllegalStateError: A topic has records of its own in the target. Or a queue was not moved, because its
            finished jobs would run again; everything else is still copied.
        InvalidPartitionsError: A topic has more partitions in the target than in the source.
        LogTruncationError: The source was restored from a backup that is older than the copy.
        ProducerFencedError: Another mirror of the same source has taken over.
        InvalidRecordError: A record has no key and its topic is compacted in the target. The other partitions
            are still copied.
    """
    topics = selection("topics", topics)
    groups = selection("groups", groups)
    with ExitStack() as stack:
        opened_source = stack.enter_context(open_source(source)) if isinstance(source, str) else source
        opened_target = (
            stack.enter_context(open_target(target, dry_run=dry_run)) if isinstance(target, str) else target
        )
        run = stack.enter_context(
            Mirror(
                blocking_of(opened_source),
                blocking_of(opened_target),
                topics,
                groups=groups,
                follow=follow,
                replication_factor=replication_factor,
                append=append,
                schemas=schemas,
            )
        )
        if dry_run:
            return run.predict()
        run.begin()
        _copy_all(run, follow, on_progress)
        report = run.report(run.copy_offsets())
        run.require_complete()
        return report


def _copy_all(run: Mirror, follow: bool, on_progress: Callable[[int], object] | None) -> None:
    while not run.at_end:
        count = run.step()
        if count and on_progress is not None:
            on_progress(count)
        if follow:
            run.refresh()


def open_source(url: str, **options: Any) -> Cluster:
    """Connect to the source. A directory is opened read-only, so another process may own it."""
    return connect(url, **options) if url.startswith(KAFKA) else connect(url, mode="r", **options)


def open_target(url: str, *, dry_run: bool = False, **options: Any) -> Cluster:
    """Connect to the target, creating its directory if necessary.

    With `dry_run`, a directory is neither created nor locked.
    """
    if url.startswith(KAFKA) or not dry_run:
        return connect(url, **options)
    check_location(url)
    return connect(url, mode="r") if exists(directory_of(url)) else connect(":memory:")
