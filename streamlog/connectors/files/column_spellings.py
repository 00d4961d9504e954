"""Write a column whose name differs only in letter case from one of the topic under the topic's spelling.

Otherwise the headers `Amount` and `amount` of two daily files would give two columns, each NULL in the other's rows.
The topic is the only storage. A position keeps the names that its file has.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Sequence

import msgspec

from streamlog.client.reading.newest_record import newest_record
from streamlog.errors import AuthorizationError
from streamlog.files.column_types import HEADER
from streamlog.files.json_paths import fields_of
lazy from streamlog.client.services.cluster_clients import ClusterClients


class ColumnSpellings:
    """The column names of one topic. They are read when they are first needed, and are not refreshed."""

    def __init__(
        self, cluster: ClusterClients, topic: str, excludes: Callable[[str], bool] = lambda name: False
    ) -> None:
        """Create the lookup. `excludes` matches the columns that are not stored, so that they are not searched for."""
        self._cluster = cluster
        self._topic = topic
        self._excludes = excludes
        self._names: set[str] = set()
        self._by_case: dict[str, str] = {}
        """The first spelling that was found for each case-folded name."""
        self._csv_columns: set[str] | None = None
        """The case-folded columns of the newest row if it is from CSV, or None before that row has been read."""
        self._has_read_all = False

    def spelled(self, names: Sequence[str]) -> list[str]:
        """Return the names under which a file's columns are written. Two that differ only in case are kept."""
        counts = Counter(map(str.casefold, names))
        single = {name for name in names if counts[name.casefold()] == 1 and not self._excludes(name)}
        if not self._has_read_all:
            try:
                self._search(single)
            except AuthorizationError:  # an import may only be allowed to write
                self._has_read_all = True
        unknown = single - self._names
        return [self._by_case.get(name.casefold(), name) if name in unknown else name for name in names]

    def add(self, rows: Iterable[bytes | None]) -> None:
        """Add the columns of rows that the topic has, or that are about to be written to it."""
        for row in rows:
            try:
                fields = fields_of(row or b"")
            except msgspec.DecodeError, UnicodeError, RecursionError:
                continue
            if not self._names.issuperset(fields):
                self._names.update(fields)
                self._by_case = {name.casefold(): name for name in fields} | self._by_case

    def _search(self, names: set[str]) -> None:
        """Read the newest row, and then the whole topic if necessary, until each name is known.

        JSON and Parquet can have distinct columns `q` and `Q`, so there only the exact spelling ends the search. CSV
        cannot, which spares a daily import the scan of its topic.
        """
        if self._csv_columns is None:
            self._csv_columns = set()
            if (newest := newest_record(self._cluster, self._topic)) is not None:
                self.add([newest.value])
                self._csv_columns = set(self._by_case) if HEADER in dict(newest.headers) else set()
        names = {name for name in names if name.casefold() not in self._csv_columns}
        if names <= self._names:
            return
        with self._cluster.consumer(
            isolation_level="read_committed", auto_offset_reset="earliest", stop_at_end=True
        ) as consumer:
            consumer.assign([partition.topic_partition for partition in self._cluster.topic(self._topic)])
            while not (consumer.at_end or names <= self._names):
                for part in consumer.poll_columns(fields={"value"}):
                    self.add(part.values or ())
            self._has_read_all = consumer.at_end
