"""Give a sink what the records of a copied database table cannot show; see `files.source_tables`."""

from collections.abc import Iterable

from msgspec.structs import replace

from streamlog.client.declarations.descriptions import source_tables_of
from streamlog.files.change_headers import is_change
from streamlog.files.source_tables import AddedColumns, SourceTable, example_row
from streamlog.record import Record
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.connectors.running.sink import Sink


class CopiedTables:
    """The source tables of one sink's topics."""

    def __init__(self, cluster: Cluster, sink: Sink) -> None:
        self._cluster = cluster
        self._sink = sink
        self._tables: dict[str, list[SourceTable]] = {}
        self._added: dict[str, AddedColumns] = {}
        self._created: dict[str, list[SourceTable]] = {}

    def refresh(self, topics: Iterable[str]) -> bool:
        """Read the columns of some topics after a poll, and return whether the sink's tables may lack any."""
        for topic in topics:
            tables = source_tables_of(self._cluster, topic)
            if tables != self._tables.get(topic, []):
                self._added[topic] = AddedColumns([self._accepted(topic, table) for table in tables])
                self._tables[topic] = tables
        return self._created != self._tables

    def _accepted(self, topic: str, table: SourceTable) -> SourceTable:
        """Pass a table's defaults to the sink, and keep those for which the sink can have a column."""
        names = self._sink.expect_defaults(_example(topic, table), table) if table.added else ()
        return replace(table, columns=tuple(column for column in table.added if column.name in names))

    def start_batch(self, records: list[Record]) -> None:
        """Read the columns of the topics for which a polled batch has database rows."""
        last_records = {record.topic: record for record in records}
        self.refresh(topic for topic, record in last_records.items() if is_change(record.headers))

    def completed(self, records: list[Record]) -> list[Record]:
        """Return the records with the defaults of the columns that were added after they were captured."""
        if not any(self._added.values()):
            return records
        results = []
        for record in records:
            if added := self._added.get(record.topic):
                value, headers = added.completed(record.value, record.headers)
                record = record if value is record.value else replace(record, value=value, headers=headers)
            results.append(record)
        return results

    def create_missing(self) -> None:
        """Create the tables and columns that no record has caused. The sink must have written all records."""
        for topic, tables in self._tables.items():
            for table in tables if tables != self._created.get(topic) else ():
                self._sink.create_table(_example(topic, table))
            self._created[topic] = tables


def _example(topic: str, table: SourceTable) -> Record:
    value, headers = example_row(table.columns)
    return Record(
        topic=topic, key=None if table.key is None else table.key.encode(), value=value, headers=headers
    )
