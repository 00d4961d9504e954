"""Sink connectors, which consume topics as the group `connect-NAME` and pass the records to a sink.

    poll --> decode, transform, predicate --> sink(records) --> dead letters --> commit --> poll
                                                  | on error: pause partitions, keep polling, rewind to last commit

A sink is a function that returns once the records passed to it are durable. An offset is therefore never
committed before its records are stored, and the last batch is redelivered after a crash. A sink that stores
positions in the same transaction as its records receives no duplicates. Its positions are authoritative, and
the group's offsets only follow them, except after `reset_offsets` or a restore (see `sink_positions.py`).

A sink that writes one file per call sets its batch size with `batch_limits`. Records are buffered here,
uncommitted, until a limit is reached. Other sinks get batches that take them about a second (see `pacing`).

Modeled on Kafka Connect's WorkerSinkTask, with put, flush and preCommit combined into one call.
"""

from collections.abc import Callable, Iterable, Mapping
from contextlib import ExitStack, closing, suppress
from functools import partial
from operator import attrgetter
from typing import Any, Final

from streamlog.client.cancellation import Cancellation
from streamlog.client.consuming.consumer import engine_of
from streamlog.client.declarations.expired_rows import check_rows_can_expire
from streamlog.client.declarations.holds import START, hold_tables
from streamlog.client.groups.consumer_group import RESET, SINK_PREFIX, committed_with_metadata
from streamlog.client.groups.pacing import Pacing
from streamlog.client.groups.resent_copies import records_for
from streamlog.client.handles import Handle, name_of
from streamlog.client.services.internals import internal_producer, is_remote
from streamlog.client.services.offset_history import OffsetHistory
from streamlog.client.services.record_sizes import any_size
from streamlog.client.services.sql_exports import SqlExport, sql_export
from streamlog.client.services.timelines import Timelines
from streamlog.connectors.running.connector import TOPICS_READ, Connector, has_assignment
from streamlog.connectors.running.key_forms import KeyForms
from streamlog.connectors.running.newer_records import NewerRecords
from streamlog.connectors.running.recreated_topics import RecreatedTopics
from streamlog.connectors.running.refusals import PUT, TRANSFORMATION, Refusal, Refused
from streamlog.connectors.running.replaced_rows import ReplacedRows, has_keys, has_row_keys, row_id
from streamlog.connectors.running.sink import BatchLimits, CustomSink, MissingColumnsError, Sink
from streamlog.connectors.running.sink_conversion import SinkConversion
from streamlog.connectors.running.sink_history import POLL_SECONDS, SinkHistory
from streamlog.connectors.running.sink_positions import SinkPositions
from streamlog.connectors.running.sink_readings import SinkReadings
from streamlog.connectors.running.table_export import TableExport
from streamlog.errors import CommitFailedError, ConnectorError, IllegalStateError
from streamlog.record import OffsetAndMetadata, Record, TopicPartition
from streamlog.runtime import WARNING
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.client.consuming.consumer import Consumer
lazy from streamlog.client.groups.consumer_group import ConsumerGroup
lazy from streamlog.client.producing.producer import Producer
lazy from streamlog.client.producing.producer_batch import SendFuture
lazy from streamlog.connectors.running.options import Options
lazy from streamlog.values.descriptions import Description

CONVERSION: Final = "VALUE_CONVERTER"
"""The stage at which a record that does not match its schema is rejected."""
TOPIC_POLL_MS: Final = 50
TOPIC_POLLS_QUIET: Final = 600
"""The number of checks for a missing topic before the wait is logged."""
KAFKA_CONNECT: Final = "connector-consumer-"
"""The client ID prefix of Kafka Connect's sink consumers. The connector's name and a number follow it."""
ID_CHARACTERS: Final = 12
"""The length of the topic ID prefix that distinguishes topics with the same name."""
WRITE_MS_MAX: Final = 86_400_000
"""The time limit for one sink call. With Kafka's five minutes, a slow sink would repeat a batch forever."""
HELD_RECORDS_MAX: Final = 200_000
HELD_BYTES_MAX: Final = 128 * 1024 * 1024
"""The size up to which a batch grows while the sink waits for later records."""
HELD_MS_MAX: Final = 2_000
"""The time for which such a batch waits at the end of the topics."""
TABLES_CHECK_MS: Final = 1_000
"""The interval at which an idle sink looks for source tables that have no records."""
REPLACE_MS: Final = 5_000
REPLACE_PAUSES: Final = 9
"""The shortest interval at which files are replaced, and its ratio to the time that a replacement takes."""
FINISH_MS_MAX: Final = 1_000
"""The time for which a finite run reads on after the ends that its partitions had."""


class SinkConnector(Connector):
    """A connector that copies from topics into a sink."""

    kind = "sink"

    def __init__(
        self,
        cluster: Cluster,
        name: str,
        options: Options,
        sink: Any,
        given: list[str | Handle],
        start_batch: Callable[[list[Record]], None] | None = None,
    ) -> None:
        """Create the connector. `start_batch` gets each new batch before the transform gets its records."""
        topics = [name_of(topic) for topic in given]
        super().__init__(cluster, name, options, sink, topics)
        self._sink = sink if isinstance(sink, Sink) else CustomSink(sink)
        self._start_batch = start_batch
        self._consumer: Consumer | None = None
        self._sql: SqlExport | None = None
        self._omission: str | None = None
        self._export: TableExport | None = None
        self._replace_due_ms: int | None = None
        """The time at which the outdated files of a table are replaced."""
        self._tables_due_ms = 0
        self._cancellation = Cancellation()
        self._group_id = SINK_PREFIX + name
        self._own_count = 0
        """The number of records in the last batch, without the resent copies for other groups."""
        self._history = OffsetHistory(cluster, self._group_id)
        self._timelines = Timelines(cluster)
        self._positions = SinkPositions(cluster, name, self._sink, self._timelines)
        self._recreated = RecreatedTopics(self, self._sink, self._positions, self._has_started)
        self._records = SinkHistory(self, self._positions.stored_offset, self._prepared)
        self._replaced_rows = ReplacedRows(cluster, self._sink, self._records)
        self._newer = NewerRecords(cluster, self._records)
        self._sink.is_table = partial(has_row_keys, cluster)
        self._readings = SinkReadings(cluster, name, self._has_started)
        self._conversion = SinkConversion(
            cluster,
            self._sink,
            given,
            self.refusals,
            self._readings,
            KeyForms(cluster, name),
            options.schema_registry_url,
        )
        self._has_checked_start = False
        self._awaited = [topic for topic in topics if topic not in cluster.topics]
        """The topics that a source of the same worker has yet to create."""
        self._batch: list[Record] = []
        self._batch_bytes = 0
        self._batch_since_ms = 0
        self._held = 0
        """The size of the buffered batch when the sink last found it incomplete, or 0."""
        self._has_new_members = True
        self._is_retryable = False
        """Whether the current batch can be retried as it is, because there was no rebalance or seek since."""
        self._refused: set[tuple[str, int, int]] = set()
        """The records of the current batch already reported as rejected. The batch may be retried."""
        self._sent_letters: dict[tuple[str, int, int], SendFuture | None] = {}
        """The dead letters sent for the current batch. A retry resends only those that have failed."""

    def check_complete(self) -> None:
        if self._omission is not None:
            raise ConnectorError(f"the copy is incomplete: {self._omission}")

    def offsets(self) -> dict[TopicPartition, int]:
        """Return the next offset of each partition that has been consumed."""
        return self._group().offsets()

    def alter_offsets(self, offsets: Mapping[TopicPartition, int] | None) -> None:
        """Set the offsets from which to resume. `None` resets them to the beginning."""
        moved = self._group().reset_offsets("earliest" if offsets is None else offsets)
        self._refused.clear()
        self._sent_letters.clear()
        if self._sink.keeps_positions:
            with closing(self._sink):
                self._positions.load()
                self._sink.write([], self._positions.keys(moved))

    def ask_to_stop(self) -> None:
        super().ask_to_stop()
        self._cancellation.cancel()
        self._end_poll()

    def ask_to_end(self) -> None:
        if not self.is_ending:
            super().ask_to_end()
            self._end_poll()

    def _end_poll(self) -> None:
        consumer = self._consumer
        if consumer is not None:
            consumer.wakeup()

    def _group(self) -> ConsumerGroup:
        return self.cluster.consumer_group(self._group_id, self.topics)

    def _has_started(self, topic: str) -> bool:
        if self._sink.keeps_positions:
            return bool(self._positions.of_topic(topic))
        commits = committed_with_metadata(self._group(), None)
        return any(
            tp.topic == topic and not commit.metadata.startswith(START) for tp, commit in commits.items()
        )

    def _origins(self, records: list[Record]) -> list[str]:
        """Return the `places` argument of `write_from`.

        The strings omit the connector's name, so that another connector produces the same output. They include
        the timeline of a record that was written after a restore, because its offset may have been used before.
        """
        known: dict[tuple[str, int], str] = {}
        for place in {(record.topic, record.partition) for record in records}:
            known[place] = f"{place[0]}-{place[1]}-{self.cluster.topic(place[0]).topic_id[:ID_CHARACTERS]}"
        origins = [known[record.topic, record.partition] for record in records]
        starts = {place: self._timelines.starts(*place) for place in known}
        for index, record in enumerate(records if any(starts.values()) else ()):
            place = record.topic, record.partition
            if timelines := [name for name, start in starts[place].items() if start <= record.offset]:
                origins[index] += f".{timelines[-1]}"
        return origins

    # -- connector thread ------------------------------------------------------------------------------------

    def _work(self) -> None:
        TOPICS_READ.set(tuple(self.topics))
        if not self._wait_for_topics():
            return
        self._has_checked_start = False
        self._sql = sql_export(self.cluster, self.topics)
        self._cancellation = Cancellation()
        if self._sql is not None:
            self._cancellation.run(self._sql.start_queries)
        for topic in self.topics if self._sink.keeps_rows else ():
            check_rows_can_expire(self.cluster, topic, f"connector {self.name!r}")
        with (
            closing(self._sink),
            closing(self._replaced_rows),
            closing(self._conversion),
            ExitStack() as stack,
        ):
            if not self._sink.keeps_positions:
                self._history.check(self.topics)
                stack.callback(self._history.save)
                self._records.check_start(self._group().offsets().__contains__)
                self._recreated.check(self.topics, will_write=False)
                self._conversion.start(self.topics)
            letters = None
            if self._options.errors_deadletterqueue_topic_name is not None:
                letters = stack.enter_context(internal_producer(self.cluster, **any_size(self.cluster)))
            if self._sink.only_appends:
                refuse = partial(self._refuse, letters, stage=PUT)
                self._export = TableExport(
                    self.cluster,
                    self._sink,
                    self._records,
                    self._positions,
                    self._conversion.identities,
                    refuse,
                )
                self._replace_due_ms = None
                stack.callback(self._export.close)
            self._consumer = stack.enter_context(
                self._group().consumer(
                    enable_auto_commit=False,
                    isolation_level="read_committed",
                    auto_offset_reset="earliest",
                    max_poll_interval_ms=WRITE_MS_MAX,
                    on_assigned=self._on_assigned,
                    on_revoked=self._discard_buffered,
                )
            )
            self._copy(self._consumer, letters)

    def _on_assigned(self, partitions: list[TopicPartition]) -> None:
        assert self._consumer is not None
        if self._sink.keeps_positions:
            self._seek_to_stored(partitions)
        else:
            self._discard_buffered(partitions)
            if self._sink.keeps_rows:
                commits = committed_with_metadata(self._group(), partitions)
                self._check_tombstones(
                    {tp: commits[tp].offset if tp in commits else 0 for tp in partitions}, commits
                )
        hold_tables(self.cluster, self._group(), self._consumer, partitions)
        if self.is_ending:
            self._end_poll()  # the partitions may have no new records to wait for

    def _check_tombstones(
        self, offsets: Mapping[TopicPartition, int], commits: Mapping[TopicPartition, OffsetAndMetadata]
    ) -> None:
        """Check the offsets at which the sink resumes. It begins again where it has been reset, or has not read yet."""
        new = {tp for tp, commit in commits.items() if commit.metadata in (RESET, START)}
        self._records.check_tombstones(self._sink, {tp: 0 if tp in new else offsets[tp] for tp in offsets})

    def _wait_for_topics(self) -> bool:
        """Return whether the topics exist, or `False` if stopped. Fail if the sources end without creating them."""
        polls = 0
        while self._awaited and not self.is_stopping:
            have_sources_ended = self.is_ending
            existing = list(self.cluster.topics)
            self._awaited = [topic for topic in self._awaited if topic not in existing]
            problem = f"no such topic: {', '.join(self._awaited)}; available topics: {', '.join(existing)}"
            if self._awaited and have_sources_ended:
                raise IllegalStateError(problem)
            if (polls := polls + 1) == TOPIC_POLLS_QUIET:
                self._log.log(WARNING, "connector %s is waiting for a source: %s", self.name, problem)
            self._sleep(TOPIC_POLL_MS)
        return not self._awaited

    def _check_members(self) -> None:
        """Raise `IllegalStateError` if a Kafka Connect connector of the same name is in the group."""
        prefix = f"{KAFKA_CONNECT}{self.name}-"
        if any(member.client_id.startswith(prefix) for member in self._group().members()):
            raise IllegalStateError(
                f"Kafka Connect also runs a connector named {self.name!r}, and each would receive only some of the "
                "records. Stop that connector to resume from its offsets, or choose another name"
            )
        self._has_new_members = False

    def _copy(self, consumer: Consumer, letters: Producer | None) -> None:
        self._batch = []
        missed = self.missed
        records_max = self._options.max_poll_records or self._sink.records_max
        pacing = Pacing(consumer.config, records_max, has_fixed_cost=True)
        if self._options.max_poll_records is None or isinstance(self._sink, CustomSink):
            pacing.size = min(pacing.size, self._sink.first_records_max or records_max)
        finish = _Finish(consumer, self._runtime.clock.monotonic_ms)
        has_caught_up = False
        while self.should_continue():
            is_last_poll = self.is_ending
            if is_last_poll and self._sql is not None and not has_caught_up:  # the sources have ended by now
                self._cancellation.run(self._sql.catch_up)
                has_caught_up, self._omission = True, self._sql.omission()
            is_overdue = is_last_poll and finish.is_overdue()
            has_read_all = is_last_poll and finish.has_reached_ends and self._is_at_end(consumer)
            wait_seconds = 0 if has_read_all else POLL_SECONDS
            polled = [] if is_overdue else consumer.poll(wait_seconds, max_records=pacing.size)
            self.missed += engine_of(consumer).gaps.take_count()
            if self._has_new_members:
                self._check_members()
            is_at_end = is_overdue or (not polled and is_last_poll and self._is_at_end(consumer))
            records = self._collect(polled, is_at_end)
            may_wait = not is_at_end and self._may_wait(consumer, records)
            if may_wait and len(records) < 2 * self._held and not (polled and self._is_at_end(consumer)):
                self._batch = records  # retry only when it has doubled, so that the cost stays linear
                continue
            if not records:
                if not self._batch and not self._replace_files(consumer, is_at_end):
                    continue
                if not self._batch:
                    with suppress(CommitFailedError):  # no record depends on it
                        self._commit_idle(consumer, has_missed=self.missed > missed)
                    missed = self.missed
                    self._create_missing_tables(consumer, is_at_end)
                if is_at_end:
                    return
                continue
            self._deliver(consumer, records, letters, may_wait, pacing)
            if not self._batch:
                self._replace_files(consumer, is_last_call=False)
        if self._batch and not self._held:  # the caller of `stop` expects the buffered records to be written
            self._write(self._batch, letters)
            self._commit(consumer)
            self.succeed(self._own_count)
        if self._export is not None and self._export.outdated:
            self._export.replace(self._positions.offer(consumer, consumer.assignment))
            self._commit(consumer)

    def _replace_files(self, consumer: Consumer, is_last_call: bool) -> bool:
        """Replace the outdated files of tables if that is due, and return whether none are left.

        All polled records must have been delivered.
        """
        if self._export is None or not self._export.outdated:
            return True
        now_ms = self._runtime.clock.monotonic_ms
        started_ms = now_ms()
        if not is_last_call and started_ms < (self._replace_due_ms or 0):
            return False
        if not is_last_call and (self.is_ending or self._replace_due_ms is None):
            self._replace_due_ms = started_ms + REPLACE_MS
            return False
        try:
            self._export.replace(self._positions.offer(consumer, consumer.assignment))
            self._commit(consumer)
        except Exception as error:
            self._hold(consumer, self._pause_after(error))
            self._rewind(consumer, [])
            return False
        self.succeed(0)
        self._refused.clear()
        self._sent_letters.clear()
        self._replace_due_ms = now_ms() + max(REPLACE_MS, REPLACE_PAUSES * (now_ms() - started_ms))
        return True

    def _create_missing_tables(self, consumer: Consumer, is_last_call: bool) -> None:
        """Create what a source table has but no record shows, once all records are written."""
        now_ms = self._runtime.clock.monotonic_ms()
        is_due = is_last_call or now_ms >= self._tables_due_ms
        if not (is_due and self._sink.creates_tables) or self._options.transform is not None:
            return
        self._tables_due_ms = now_ms + TABLES_CHECK_MS
        tables = self._conversion.tables
        # The first partition's reader does it, so that workers do not compete.
        topics = [tp.topic for tp in consumer.assignment if tp.partition == 0]
        if tables.refresh(topics) and self._is_at_end(consumer):
            tables.create_missing()

    def _commit(self, consumer: Consumer) -> None:
        if self._export is not None and self._export.outdated:
            return  # compaction may wait for the group, whose offsets must not pass the stored positions
        if self._sink.keeps_positions:
            self._positions.commit(consumer)
        else:
            consumer.commit()
            self._history.on_commit()

    def _commit_idle(self, consumer: Consumer, has_missed: bool) -> None:
        """Commit past transaction markers and deleted records."""
        has_moved = engine_of(consumer).commits.has_moved
        if self._sink.keeps_positions:
            if has_moved and has_missed:  # or the next start reports the gap again
                self._sink.write([], self._positions.offer(consumer, consumer.assignment))
            self._positions.commit(consumer)
        elif has_moved:
            consumer.commit()

    def _deliver(
        self,
        consumer: Consumer,
        records: list[Record],
        letters: Producer | None,
        may_wait: bool,
        pacing: Pacing,
    ) -> None:
        """Write and commit a batch, or else rewind so that its records are polled again.

        A retry passes the same batch if possible, so that a receiver can recognize it as a duplicate.
        """
        self._is_retryable = not self._sink.keeps_positions
        now_us = self._runtime.clock.monotonic_us
        while True:
            try:
                started_us = now_us()
                if not self._write(records, letters, may_wait):
                    self._batch = records
                    self._held = len(records)
                    return
                if self._sink.batch_limits is None:
                    pacing.observe(len(records), now_us() - started_us)
                self._commit(consumer)
                break
            except Exception as error:
                self._hold(consumer, self._pause_after(error))
                is_interrupted = self.is_stopping or self.is_paused or isinstance(error, CommitFailedError)
                if is_interrupted or not self._is_retryable:
                    self._rewind(consumer, records)
                    return
        self.succeed(self._own_count)
        self._refused.clear()
        self._sent_letters.clear()

    def _may_wait(self, consumer: Consumer, records: list[Record]) -> bool:
        """Return whether the sink may postpone this batch until more records have been read."""
        if not records or not self._sink.waits_for_records:
            return False
        if len(records) >= HELD_RECORDS_MAX or self._batch_bytes >= HELD_BYTES_MAX:
            return False
        waited_ms = self._runtime.clock.monotonic_ms() - self._batch_since_ms
        return waited_ms < HELD_MS_MAX or not self._is_at_end(consumer)

    def _collect(self, polled: list[Record], is_at_end: bool) -> list[Record]:
        """Buffer `polled`. Return the whole buffer if it is ready for the sink, or an empty list if not."""
        now_ms = self._runtime.clock.monotonic_ms()
        if not self._batch:
            self._batch_bytes = 0
            self._batch_since_ms = now_ms
            self._held = 0
        self._batch += polled
        limits = self._sink.batch_limits or BatchLimits(1, 1, 0)
        self._batch_bytes += sum([len(record.value or b"") for record in polled])
        if not (
            is_at_end
            or len(self._batch) >= limits.records_max
            or self._batch_bytes >= limits.bytes_max
            or now_ms - self._batch_since_ms >= limits.ms_max
        ):
            return []
        records, self._batch = self._batch, []
        return records

    def _discard_buffered(self, partitions: list[TopicPartition]) -> None:
        """Discard the buffered records of these partitions.

        They were not committed, so they will be redelivered to this member or another one.
        """
        self._has_new_members = True
        self._is_retryable = False
        self._newer = NewerRecords(self.cluster, self._records)
        gone = set(partitions)
        self._batch = [record for record in self._batch if (record.topic, record.partition) not in gone]

    def _write(self, records: list[Record], letters: Producer | None, may_wait: bool = False) -> bool:
        """Pass a batch to the sink. Return False if `may_wait` is set and the sink needs more records."""
        own = records_for(self._group_id, records)
        self._own_count = len(own)
        self._recreated.check(
            map(attrgetter("topic"), own if len(self.topics) > 1 else own[:1]), will_write=True
        )
        self._conversion.start_batch(own)
        if self._start_batch is not None:
            self._start_batch(own)
        made, originals, undecodable, failed = self._conversion.converted(own, self._sql)
        self._refuse(letters, undecodable, CONVERSION)
        self._refuse(letters, failed, TRANSFORMATION)
        if self._export is not None:
            made = self._export.on_batch(own, made, originals)
        self._readings.check_declared(self._check_default)
        if self._export is not None and (outdated := self._export.outdated):
            kept = [at for at, original in enumerate(originals) if original.topic not in outdated]
            made, originals = [made[at] for at in kept], [originals[at] for at in kept]
            if not (records := [record for record in records if record.topic not in outdated]):
                return True
        if self._sink.keeps_positions:
            return self._write_with_positions(records, made, originals, letters, may_wait)
        if made:
            self._replaced_rows.check(made, originals)
            try:
                places = self._origins(originals) if self._sink.uses_places else []
                self._sink.write_from(list(made), places)  # a function may modify its argument
            except Refused as error:
                refused = _with_originals(error, made, originals)
                self._refuse(letters, refused, PUT, zip(originals, made, strict=True))
        return True

    def _check_default(self, description: Description, topic: str, name: str) -> None:
        """Raise `ConnectorError` if written rows lack a field's default, because their column is older than it."""
        row = None if self._sink.appends else self._records.row_with_default(description, topic, name)
        if row is None or not self._sink.fills_column(row, name):
            return
        # The CSV file of a table can be written again as a whole.
        if not (
            self._sink.has_header and self._export is not None and self._export.replaces_instead({topic})
        ):
            raise ConnectorError(
                f"the target got the column {name!r} before the class had that field, so the rows of records such as "
                f"{topic}-{row.partition}@{row.offset} lack its default. If the topic still has all records, drop the "
                "table or delete the output to have it written again. To keep the empty cells, run once with "
                "--append (append=True)"
            )

    def _write_with_positions(
        self,
        records: list[Record],
        made: list[Record],
        originals: list[Record],
        letters: Producer | None,
        may_wait: bool,
    ) -> bool:
        assert self._consumer is not None
        # The batch has all polled records. The positions are also past any transaction markers that follow them.
        partitions = [TopicPartition(*place) for place in dict.fromkeys(map(_partition_of, records))]
        positions = self._positions.offer(self._consumer, partitions)
        self._replaced_rows.check(made, originals)
        self._sink.find_newer_records = None
        if self._sink.has_partitions and has_keys(made):
            find = partial(self._newer.find, self._consumer, records)
            self._sink.note_newer_records(find())
            self._sink.find_newer_records = find if self._newer.has_other_workers else None
        while True:
            try:
                needed = self._sink.select(made, originals, positions)
                if not may_wait:
                    self._sink.write(needed, positions)
                elif not self._sink.write_if_complete(needed, positions):
                    return False
                return True
            except Refused as error:
                export = self._export if isinstance(error, MissingColumnsError) else None
                if export is not None and export.replaces_instead({tp.topic for tp in partitions}):
                    return True
                if export is not None and self._sink.add_columns([record for record, _ in error.refusals]):
                    continue
                refused = _with_originals(error, made, originals)
                if not refused:
                    raise ValueError("the sink raised Refused but names no record") from error
                self._refuse(letters, refused, PUT, zip(originals, made, strict=True))
                gone = {id(record) for record, _ in refused}
                made = [
                    transformed
                    for transformed, original in zip(made, originals, strict=True)
                    if id(original) not in gone
                ]
                originals = [original for original in originals if id(original) not in gone]

    def _refuse(
        self,
        letters: Producer | None,
        refused: list[Refusal],
        stage: str,
        batch: Iterable[tuple[Record, Record]] = (),
    ) -> None:
        """Report rejected records and flush their dead letters before any later position is stored.

        `batch` pairs each original with the record that the sink was given.
        """
        new = [rejection for rejection in refused if _place_of(rejection[0]) not in self._refused]
        if new:
            self.refusals.check(new, stage)
            given = {id(original): made for original, made in batch}
            # A letter that is too large ends the run, and those sent before it would be repeated by the next one.
            new.sort(key=lambda rejection: not self.refusals.may_be_too_large(rejection[0]))
            for record, error in new:
                sent = self._sent_letters.get(_place_of(record))
                if sent is None or (sent.done() and sent.exception() is not None):
                    fields = self._row_fields(record, given[id(record)]) if id(record) in given else None
                    sent = self.refusals.keep_one(letters, record, error, stage, fields)
                    self._sent_letters[_place_of(record)] = sent
            if letters is not None:
                letters.flush()
            self.refusals.count += len(new)
            self._refused.update(_place_of(record) for record, _ in new)

    def _row_fields(self, original: Record, made: Record) -> list[str] | None:
        """Return the sink's `row_fields`, unless the transform has changed their values."""
        fields = self._sink.row_fields(made)
        if fields is None or self.refusals.is_passthrough:
            return fields
        return fields if row_id(original, fields) == row_id(made, fields) else None

    def _while_paused(self) -> None:
        assert self._consumer is not None
        self._hold(self._consumer, 1000, lambda: self.is_paused)
        if not self.is_paused:
            positions = {tp: self._consumer.position(tp) for tp in self._consumer.assignment}
            self._records.check_tombstones(self._sink, positions)

    def _hold(self, consumer: Consumer, ms: int, waits: Callable[[], bool] = lambda: True) -> None:
        """Wait with all partitions paused, polling to remain a member of the group."""
        clock = self._runtime.clock
        until_ms = clock.monotonic_ms() + ms
        while not self.is_stopping and waits() and (left_ms := until_ms - clock.monotonic_ms()) > 0:
            consumer.pause(*consumer.assignment)
            if polled := consumer.poll(min(left_ms / 1000, POLL_SECONDS)):  # from newly assigned partitions
                self._rewind(consumer, polled)
        consumer.resume(*consumer.assignment)

    def _rewind(self, consumer: Consumer, records: list[Record]) -> None:
        """Discard these records and the buffer, and seek to the last stored positions.

        A partition without one returns to its first discarded record, so that a gap before the retry is reported.
        """
        firsts = {_partition_of(record): record.offset for record in reversed([*self._batch, *records])}
        self._batch = []
        self._is_retryable = False
        for tp in consumer.assignment:
            committed = None if self._sink.keeps_positions else consumer.committed(tp)
            if (offset := firsts.get(tp) if committed is None else committed) is not None:
                consumer.seek(tp, offset)
        if self._sink.keeps_positions:
            self._seek_to_stored(list(consumer.assignment))

    def _seek_to_stored(self, partitions: list[TopicPartition]) -> None:
        """Seek to the positions stored in the target system."""
        assert self._consumer is not None
        self._discard_buffered(partitions)
        self._sink.prepare(self.name, self._records.batches)
        self._sink.has_partitions = any(len(self.cluster.topic(topic)) > 1 for topic in self.topics)
        self._positions.load()
        if self._export is not None:
            self._export.restart()
        self._conversion.start(self.topics)
        self._sink.check_written_records(self.name, self._records.batches())
        commits = committed_with_metadata(self._group(), partitions)
        # On Kafka, the check is too slow to be repeated.
        if not (self._has_checked_start and is_remote(self.cluster)):
            self._check_tombstones({tp: self._positions.stored_offset(tp) for tp in partitions}, commits)
        if partitions and not self._has_checked_start:
            resets = {tp for tp, commit in commits.items() if commit.metadata == RESET}
            self._records.check_start(lambda tp: tp in resets or self._positions.stored_offset(tp))
            if not resets:
                self._sink.check_target()
            self._has_checked_start = True
        # A mirror gives its topics new IDs, and resets their sinks.
        moved = {tp.topic for tp, commit in commits.items() if commit.metadata.startswith(RESET)}
        self._recreated.check({tp.topic for tp in partitions} - moved, will_write=False)
        self._positions.resume(self._consumer, partitions, commits, self._recreated.check_rewind)

    def _prepared(self, polled: list[Record]) -> list[Record]:
        """Return records as the sink receives them, without reporting the rejected ones."""
        return self._conversion.converted(records_for(self._group_id, polled), self._sql).records

    def _is_at_end(self, consumer: Consumer) -> bool:
        partitions = list(consumer.assignment)
        if not partitions:  # still joining, or all partitions are assigned to other members
            return has_assignment(consumer) and self._group().state == "Stable"
        ends = consumer.end_offsets(partitions)
        return all(consumer.position(tp) >= end for tp, end in ends.items())


class _Finish:
    """Ends a finite run whose input never pauses, soon after it has read what there was."""

    def __init__(self, consumer: Consumer, now_ms: Callable[[], int]) -> None:
        self._consumer = consumer
        self._now_ms = now_ms
        self._ends: dict[TopicPartition, int] = {}
        self._reached_ms: int | None = None

    @property
    def has_reached_ends(self) -> bool:
        """Whether the last call of `is_overdue` found the consumer at the ends that its partitions had at first."""
        return self._reached_ms is not None

    def is_overdue(self) -> bool:
        partitions = self._consumer.assignment
        if new := [tp for tp in partitions if tp not in self._ends]:
            self._ends |= self._consumer.end_offsets(new)
        if not partitions or any(self._consumer.position(tp) < self._ends[tp] for tp in partitions):
            self._reached_ms = None
            return False
        if self._reached_ms is None:
            self._reached_ms = self._now_ms()
        if self._now_ms() - self._reached_ms < FINISH_MS_MAX:
            return False
        return engine_of(self._consumer).ends.stop_at({tp: self._consumer.position(tp) for tp in partitions})


_partition_of: Final = attrgetter("topic", "partition")


def _place_of(record: Record) -> tuple[str, int, int]:
    return record.topic, record.partition, record.offset


def _with_originals(error: Refused, made: list[Record], originals: list[Record]) -> list[Refusal]:
    """Map the records that a sink rejected to the originals, as they were before the transform.

    Raise `ValueError` if the sink rejected a record that it was not given.
    """
    by_id = dict(zip(map(id, made), originals, strict=True))
    by_place = {_place_of(record): record for record in originals}
    refused = []
    for record, why in error.refusals:
        original = by_id.get(id(record)) or by_place.get(_place_of(record))
        if original is None:
            raise ValueError(f"the sink rejected {record!r}, which was not in its batch") from error
        refused.append((original, why))
    return refused
