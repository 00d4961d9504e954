"""Warn when a sink that can only append is given several versions of a table's row.

The check covers the first records of a run and those just before them, so it costs nothing afterwards.
"""

from __future__ import annotations

from itertools import takewhile
from typing import TYPE_CHECKING, Final

from streamlog import pitfalls
from streamlog.client.declarations.descriptions import description_of
from streamlog.connectors.running.committed_records import read_records
from streamlog.connectors.running.replaced_rows import RECORDS_MAX, has_row_keys
from streamlog.record import TopicPartition
from streamlog.values.descriptions import TABLE

if TYPE_CHECKING:
    from streamlog.client.cluster.cluster import Cluster
    from streamlog.record import Record

EARLIER_OFFSETS: Final = 10_000


class AppendedRows:
    """The keys that one connector has written from a topic that may hold a table."""

    def __init__(self, cluster: Cluster, topic: str, table: str | None) -> None:
        """Create the check. `table` is the name of the SQL table that fills the topic, if any."""
        self._cluster, self._topic, self._table = cluster, topic, table
        self._offsets: dict[int, dict[bytes | None, int]] = {}
        """For each partition, an offset of each key."""
        self._is_finished = False

    def on_written(self, records: list[Record]) -> None:
        """Check a batch that the sink has stored. It may have been stored before."""
        if self._is_finished:
            return
        records = [record for record in records if record.topic == self._topic]
        if records and not self._offsets and not self._is_table(or_import=True):
            self._is_finished = True
            return
        has_update = any(map(self._is_update, records))
        if has_update and self._is_table():
            message = (
                f"the output also keeps earlier versions of the rows of table {self._table or self._topic}"
            )
            remedy = (
                self._table
                and f'For the current rows, run `streamlog sql "SELECT * FROM {self._table}" --format csv`'
            )
            pitfalls.warn("export-keeps-history", f"topic {self._topic!r}", message, count=0, remedy=remedy)
        if has_update or sum(map(len, self._offsets.values())) >= RECORDS_MAX:
            self._is_finished, self._offsets = True, {}

    def _is_table(self, or_import: bool = False) -> bool:
        """Return whether the keys identify rows. A keyed import may show that only with its first update."""
        description = description_of(self._cluster, self._topic)
        if self._table or description is None:
            return bool(self._table)
        if description.kind is not None:
            return description.kind == TABLE
        return bool(description.key_columns) if or_import else has_row_keys(self._cluster, self._topic)

    def _is_update(self, record: Record) -> bool:
        if record.partition not in self._offsets:
            partition = TopicPartition(self._topic, record.partition)
            stored = read_records(self._cluster, partition, record.offset - EARLIER_OFFSETS)
            earlier = takewhile(lambda other: other.offset < record.offset, stored)
            self._offsets[record.partition] = {other.key: other.offset for other in earlier}
        offsets = self._offsets[record.partition]
        return record.key is not None and offsets.setdefault(record.key, record.offset) != record.offset
