"""Look up the rows of a table with `index=true`. The results are those of a `TableReplica`, but no rows are kept."""

from collections.abc import Collection, Hashable, Sequence
from contextlib import closing
from functools import partial
from itertools import groupby
from operator import attrgetter
from typing import Final, NamedTuple

from streamlog.client.cancellation import check_cancelled
from streamlog.client.cluster_core import runtime_of
from streamlog.client.reading.committed_records import CommittedRecords
from streamlog.client.reading.duplicates import duplicates_among
from streamlog.client.reading.indexed_keys import IndexedKeys, search_for
from streamlog.client.reading.log_follower import ALL_FIELDS, LogFollower
from streamlog.client.reading.stale_copies import LogPosition, may_have_diverged
from streamlog.client.topics.stored_rows import Check, EarlierRows, Found, StoredRows
from streamlog.columns import Columns, columns_of
from streamlog.record import Record, TopicPartition
lazy from streamlog.client.reading.record_decoder import Spelling
lazy from streamlog.client.services.cluster_clients import ClusterClients
lazy from streamlog.core.replica.replica import ReplicaState
lazy from streamlog.storage.key_finding import KeyFinder, KeySearch

CHECKS_MAX: Final = 16
"""The number of checks whose progress is remembered."""


class _Hits(NamedTuple):
    """The result of a search in one partition."""

    records: list[Record]
    undecided: Sequence[Record]
    has_keyless_records: bool


class _Checked(NamedTuple):
    """The part of a topic that a check has accepted. `progress` is None once it has failed."""

    topic_id: str
    views: "Sequence[ReplicaState]"
    progress: CommittedRecords | None


class IndexedRows:
    """The rows of one topic in a directory. Thread-safe."""

    def __init__(self, cluster: ClusterClients, topic: str) -> None:
        self._cluster = cluster
        self._topic = topic
        self._follower = LogFollower(cluster, topic)
        self._index = IndexedKeys(cluster, topic)
        self._lock = runtime_of(cluster).lock()
        self._checked: dict[Hashable, _Checked] = {}

    def find(
        self,
        keys: Collection[bytes | None],
        spelling: Spelling,
        check: Check | None,
        update: bytes | None,
        earlier: EarlierRows | None,
    ) -> Found:
        """Implement `TableReplica.find`, for a check that `passes`. Raises one of `indexed_keys.UNUSABLE`."""
        assert spelling.forms is not None
        search = search_for(keys, spelling.forms)
        is_query = check is not None or None in keys
        topic_id, views = self._follower.views() if earlier is None else (earlier.topic_id, earlier.views)
        searched_views, records, undecided = list(views), list[Record](), list[Record]()
        is_regular = True
        widest = search_for(keys, spelling.forms, with_keyless=True) if is_query else search
        empty = self._index.partitions_without(topic_id, views, widest)
        for number, view in enumerate(views):
            if number in empty:
                continue
            searched_views[number], hits = self._hits(
                topic_id,
                number,
                view.high_watermark,
                search,
                is_query,
                update is not None,
                earlier is not None,
            )
            records += hits.records
            undecided += hits.undecided
            is_regular = is_regular and not hits.has_keyless_records
        # Otherwise keep the object, by which callers recognize an unchanged topic.
        if searched_views != views and earlier is None:
            views = searched_views
        is_undecided = update is not None and update in map(spelling.identify, undecided)
        return Found(self._rows_among(records, keys, spelling), views, is_regular, topic_id, is_undecided)

    def _hits(
        self,
        topic_id: str,
        number: int,
        end_offset: int,
        search: KeySearch,
        is_query: bool,
        is_update: bool,
        is_exact: bool,
    ) -> tuple[ReplicaState, _Hits]:
        """Search one partition, and repeat that for as long as it finds resent copies, which are not rows.

        The search includes the records after `end_offset`, unless `is_exact`.
        """
        copies: set[int] = set()

        def read(finder: KeyFinder) -> _Hits:
            if is_exact:
                finder.stop_at(end_offset)
            records = finder.latest(search, copies)
            if is_query and len(records) > 1:  # a query returns its rows in the order of their first records
                records += finder.earliest([record.key for record in records], copies)
            undecided = finder.undecided(search) if is_update else ()
            return _Hits(records, undecided, is_query and finder.has_keyless_records())

        while True:
            view, hits = self._index.search(topic_id, number, end_offset, read)
            marked = [(record.offset, record.headers) for record in hits.records if record.headers]
            if not marked:
                return view, hits
            duplicates = duplicates_among(TopicPartition(self._topic, number), marked, self._cluster.consumer)
            if not duplicates:
                return view, hits
            copies.update(duplicates)

    def _rows_among(
        self, records: list[Record], keys: Collection[bytes | None], spelling: Spelling
    ) -> list[Record]:
        """Return the records that a copy of the table would, in its order and with the headers that it keeps."""
        if not records or (len(records) == 1 and not records[0].headers and records[0].key in keys):
            return records
        rows = StoredRows(self._topic)
        distinct = {(record.partition, record.offset): record for record in records}
        ordered = [distinct[position] for position in sorted(distinct)]
        for _, group in groupby(ordered, attrgetter("partition")):
            rows.add(columns_of(list(group), ALL_FIELDS))
        return rows.find(keys, spelling)

    def passes(self, check: Check) -> bool:
        """Return whether a check accepts every record of the topic. The first call reads all of them."""
        with self._lock:
            topic_id, views = self._follower.views()
            checked = self._checked.pop(check.name, None)  # an exception must not leave a partial progress
            if checked is None or _has_diverged(checked, topic_id, views):
                progress: CommittedRecords | None = CommittedRecords(self._follower)
            else:
                progress = checked.progress
            if progress is not None and not self._accepts(check, progress, views):
                progress = None
            if len(self._checked) >= CHECKS_MAX:
                del self._checked[next(iter(self._checked))]
            self._checked[check.name] = _Checked(topic_id, views, progress)
            return progress is not None

    def _accepts(self, check: Check, progress: CommittedRecords, views: Sequence[ReplicaState]) -> bool:
        with closing(self._follower.read_spans(progress.advance(views))) as parts:
            return all(map(partial(_accepts_part, check), parts))


def _accepts_part(check: Check, part: Columns) -> bool:
    check_cancelled()
    return check.accepts(part)


def _has_diverged(checked: _Checked, topic_id: str, views: Sequence[ReplicaState]) -> bool:
    return any(
        may_have_diverged(
            LogPosition(checked.topic_id, old.leader_epoch, old.high_watermark),
            LogPosition(topic_id, new.leader_epoch, new.high_watermark),
        )
        for old, new in zip(checked.views, views, strict=False)
    )
