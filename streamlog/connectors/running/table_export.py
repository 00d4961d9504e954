"""Keep the files of a sink equal to a table, although they can only be appended to or replaced.

    inserts               --> appended, as events are
    an update or a delete --> nothing more is written, and the stored positions stay, until the files are replaced
                              with the current rows: at the end of the run, or after an interval

The next run therefore finds the change again if this one is killed. Compaction and retention may remove the record
that a change replaces. So the sink stores each partition's number of rows with its position, and a topic that has
fewer rows before that position has lost some.

With `append=True`, the files get the history instead, in which the field `_op` marks each change.
"""

from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from itertools import groupby
from operator import attrgetter
from typing import Final

import msgspec

from streamlog.client.services.derived_topics import readable_config
from streamlog.connectors.running.key_index import Entry, KeyIndex, entry_for
from streamlog.connectors.running.refusals import Refusal, Refused
from streamlog.connectors.running.replaced_rows import has_keys
from streamlog.connectors.running.schema_headers import DELETED_GROUP, OPERATION
from streamlog.connectors.running.sink_positions import current_positions
from streamlog.errors import ConnectorError
from streamlog.files.change_headers import is_change, is_truncation, replaces_rows, table_of
from streamlog.files.json_paths import fields_of
from streamlog.record import Record, TopicPartition
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.connectors.running.sink import Sink
lazy from streamlog.connectors.running.sink_history import SinkHistory
lazy from streamlog.connectors.running.sink_positions import SinkPositions

INSERT, UPDATE, DELETE, TRUNCATE = "insert", "update", "delete", "truncate"
_EXPIRED: Final = "retention has removed some of the exported rows from the topic"


class TableExport:
    """The rows of the tables that one connector exports.

    Attributes:
        outdated: The topics whose files must be replaced.
    """

    def __init__(
        self,
        cluster: Cluster,
        sink: Sink,
        history: SinkHistory,
        positions: SinkPositions,
        identify: Callable[[list[Record]], list[bytes | None]],
        refuse: Callable[[list[Refusal]], None],
    ) -> None:
        """Create the export. `identify` returns the keys to compare, and `refuse` applies the error policy."""
        self._cluster = cluster
        self._sink = sink
        self._history = history
        self._positions = positions
        self._identify = identify
        self._refuse = refuse
        self.outdated: set[str] = set()
        self._tables: set[str] = set()
        self._index = KeyIndex()
        self._ends: dict[TopicPartition, int] = {}
        """The offsets up to which the index has the records."""
        self._incomplete: set[str] = set()
        """The topics that have lost exported rows to retention."""

    def restart(self) -> None:
        """Delete the keys, because records will be read again."""
        self.close()
        self._index = KeyIndex()
        self._ends = {}

    def close(self) -> None:
        """Delete the keys."""
        self._index.close()

    def on_batch(self, polled: list[Record], made: list[Record], originals: list[Record]) -> list[Record]:
        """Note a batch before it is written, and return its converted records, with marks if it is a history.

        Raises:
            ConnectorError: The batch changes a row, and the files cannot be replaced.
        """
        # Skip the search in a bulk export of one topic without keys, unless it has captured rows.
        if has_keys(polled) or len(self._history.topics) > 1 or (polled and is_change(polled[-1].headers)):
            runs = groupby(polled, attrgetter("topic", "headers"))
            self._tables |= {topic for (topic, headers), _ in runs if is_change(headers)}
            keyed = {record.topic for record in polled if record.key is not None} - self._tables
            self._tables.update(filter(self._sink.is_table, keyed))
        by_partition: dict[TopicPartition, list[Record]] = {}
        for place, run in groupby(polled if self._tables else (), attrgetter("topic", "partition")):
            if place[0] in self._tables:
                by_partition.setdefault(TopicPartition(*place), []).extend(run)
        operations: dict[int, str] = {}
        for tp, records in by_partition.items():
            self._load(tp.topic)
            self._read(tp, records[0].offset)
            changes = self._add(tp, records)
            operations |= changes
            if not self._sink.appends:
                self._check(tp, records, bool(changes))
        if not (self._sink.appends and by_partition and self._sink.reads):
            return made
        return [
            self._marked(record, operations.get(id(original), INSERT))
            if original.topic in self._tables
            else record
            for record, original in zip(made, originals, strict=True)
        ]

    def replaces_instead(self, topics: set[str]) -> bool:
        """Replace the file of a table if that is possible, because its new rows need columns that it lacks."""
        if self._sink.appends or not topics <= self._tables - self._incomplete:
            return False
        if not any(map(self._sink.obstacle_to_replacing, topics)):
            self.outdated |= topics
        return topics <= self.outdated

    def _check(self, tp: TopicPartition, records: list[Record], has_changes: bool) -> None:
        if tp.topic in self._incomplete and (has_changes or not is_change(records[0].headers)):
            raise _error(tp.topic, _EXPIRED)  # without the earlier records, any other record may be an update
        if has_changes:
            self._outdate(tp.topic)
        if tp.topic not in self.outdated:
            self._sink.row_counts[self._positions.place(tp)] += len(records)

    def _outdate(self, topic: str) -> None:
        if topic not in self.outdated:
            self._check_output(topic)
            self.outdated.add(topic)

    def _check_output(self, topic: str) -> None:
        if obstacle := self._sink.obstacle_to_replacing(topic):
            raise _error(topic, obstacle)

    def _load(self, topic: str) -> None:
        """Read the keys that the files have, and compare them with the stored numbers of rows."""
        partitions = [partition.topic_partition for partition in self._cluster.topic(topic)]
        new = [tp for tp in partitions if tp not in self._ends]
        for tp in new:
            self._read(tp, self._positions.stored_offset(tp))
        for tp in () if self._sink.appends else new:
            count = self._index.count_rows(tp, self._ends[tp])
            if count < self._sink.row_counts.setdefault(self._positions.place(tp), count):
                if self._is_trimmed(tp):
                    self._incomplete.add(topic)
                else:
                    self._outdate(topic)

    def _is_trimmed(self, tp: TopicPartition) -> bool:
        is_compacted = readable_config(self._cluster, tp.topic).get("cleanup.policy") == "compact"
        return not is_compacted and bool(self._start_of(tp))

    def _start_of(self, tp: TopicPartition) -> int:
        return self._cluster.topic(tp.topic)[tp.partition].log_start_offset

    def _read(self, tp: TopicPartition, end: int) -> None:
        start = self._ends.setdefault(tp, 0)
        for records in self._history.stored(tp, start, end) if start < end else ():
            self._add(tp, records)
        self._ends[tp] = max(start, end)

    def _add(self, tp: TopicPartition, records: list[Record]) -> dict[int, str]:
        """Add records to the index. Return the operation of each one that is no insert, by its `id`."""
        changes = {}
        start = 0
        cuts = [
            at for at, record in enumerate(records) if record.value is None and is_truncation(record.headers)
        ]
        for end in (*cuts, len(records)):
            run = records[start:end]
            for at, known, _ in self._index.add(list(map(_entry, run, self._identify(run)))):
                if known[-1]:
                    changes[id(run[at])] = UPDATE
            for record in run:
                if record.value is None or (record.headers and replaces_rows(record.headers)):
                    changes[id(record)] = DELETE if record.value is None else UPDATE
            if end < len(records):
                self._index.truncate(_entry(records[end], None))
                changes[id(records[end])] = TRUNCATE
            start = end + 1
        if records:
            self._ends[tp] = max(self._ends[tp], records[-1].offset + 1)
        return changes

    def _marked(self, record: Record, operation: str) -> Record:
        """Add the field `_op`. In a text format, a deletion also gets the fields of its key, as a view's always does.

        A record that is no JSON object keeps filling the columns that the target has for its headers, such as `__op`.
        """
        content = record.key if record.value is None and self._sink.reads == "json" else record.value
        content = dict(record.headers).get(DELETED_GROUP) or content
        fields: dict[str, object] = {}
        if self._sink.reads == "columns" and record.headers and not (content or b"").startswith(b"{"):
            columns = self._sink.column_kinds(record).keys() - {OPERATION}
            fields = {
                name: header.decode("utf-8", "backslashreplace")
                for name, header in record.headers
                if header is not None and name.lower() in columns
            }
        if record.value is not None:
            fields["value"] = record.value.decode("utf-8", "backslashreplace")
        with suppress(msgspec.DecodeError, UnicodeDecodeError):
            if content and content.lstrip().startswith(b"{"):
                fields = dict(fields_of(content))
            elif record.value is not None:
                fields["value"] = msgspec.json.decode(record.value, type=msgspec.Raw)
        if OPERATION in fields:
            raise ConnectorError(
                f"the history needs the field name {OPERATION!r}; rename that field with transform="
            )
        value = msgspec.json.encode({**fields, OPERATION: operation})
        return msgspec.structs.replace(
            record, value=value, headers=(*record.headers, (OPERATION, operation.encode()))
        )

    # -- replacing the files ---------------------------------------------------------------------------------

    def replace(self, positions: Mapping[str, int]) -> None:
        """Replace the files of the outdated topics with their rows before these positions, and store those."""
        for topic in sorted(self.outdated):
            self._check_output(topic)
            self._load(topic)
            own = {
                position.key: position.offset
                for position in current_positions(positions).values()
                if position.partition.topic == topic
            }
            self._sink.replace(self, own)
            self.outdated.remove(topic)

    def start(self, positions: Mapping[str, int]) -> list[tuple[str, TopicPartition, int]]:
        """Prepare to read rows before some positions. Return the key, partition and offset of the current ones."""
        current = [
            at
            for at in current_positions(positions).values()
            if at.place == self._positions.place(at.partition)
        ]
        for position in current:
            self._read(position.partition, position.offset)
        for position in current:
            tp = position.partition
            if tp.topic in self._incomplete or (
                self._is_trimmed(tp) and self._index.count_rows(tp, self._start_of(tp))
            ):
                raise _error(tp.topic, _EXPIRED)
            self._sink.row_counts[position.place] = self._index.count_rows(tp, position.offset)
        return [(position.key, position.partition, position.offset) for position in current]

    def rows(self, tp: TopicPartition, start: int, end: int) -> Iterator[list[Record]]:
        """Yield the current rows within a range of offsets, as the sink receives them."""
        for records in self._history.stored(tp, start, end):
            offsets = (
                self._index.row_offsets(tp, records[0].offset, records[-1].offset + 1) if records else ()
            )
            if rows := self._history.prepare([record for record in records if record.offset in offsets]):
                yield rows

    def without(self, records: list[Record], error: Refused, are_new: bool) -> list[Record]:
        """Return rows without the rejected ones. Those are reported, unless an earlier write has done that."""
        for record, why in error.refusals if are_new else ():
            tp = TopicPartition(record.topic, record.partition)
            for stored in self._history.stored(tp, record.offset, record.offset + 1):
                self._refuse([(original, why) for original in stored])
        rejected = {id(record) for record, _ in error.refusals}
        return [record for record in records if id(record) not in rejected]


def _entry(record: Record, key: bytes | None) -> Entry:
    """A record without a key is a row of its own."""
    key = b"\xff%d@%d" % (record.partition, record.offset) if key is None else key
    return entry_for(f"{record.topic} {table_of(record) or ''}", key, record)


def _error(topic: str, reason: str) -> ConnectorError:
    return ConnectorError(
        f"rows of table {topic!r} were updated or deleted, but the output cannot be replaced, because {reason}. "
        "Export to a new name for the current rows, or add --append (append=True) to append the changes"
    )
