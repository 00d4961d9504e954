"""Support for sinks, lookups and commands that read the topic of a stream or table without a SELECT.

Column types come from the catalogue when records are read, so they cost a query nothing to write.
"""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Final

import msgspec

from streamlog import pitfalls
from streamlog.client.services.moving import MIRROR_PREFIX
from streamlog.errors import AuthorizationError, SqlError, StreamlogError
from streamlog.files.declared_input import check_columns
from streamlog.sql.persistent.catalogue.key_columns import KeyColumns, has_key_columns
from streamlog.sql.persistent.catalogue.sink_types import SinkTypes
from streamlog.sql.persistent.catalogue.status import QueryStatus
from streamlog.sql.persistent.workers.catch_up import FETCH_WAIT_MS
from streamlog.sql.persistent.workers.error_policy import dead_letters_of
from streamlog.sql.persistent.workers.query_group import Backlog
from streamlog.sql.session import context_of
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.record import Record
lazy from streamlog.sql.persistent.catalogue.declarations import Declaration
lazy from streamlog.sql.persistent.catalogue.entries import CatalogueEntry

_UNREADABLE: Final = (AuthorizationError, SqlError, msgspec.DecodeError, UnicodeDecodeError)
"""Errors in reading the catalogue. They must not prevent reading a topic."""


class Export:
    """The implementation of `client.services.sql_exports.SqlExport`."""

    def __init__(self, cluster: Cluster, topics: Sequence[str]) -> None:
        self._context = context_of(cluster)
        self._topics = topics
        self._types: dict[str, SinkTypes] = {}
        self._keys: dict[str, KeyColumns] = {}
        self._catalogue_end = -1

    def start_queries(self) -> None:
        if self._is_mirrored():
            self._check_queries()
            return
        for entry in self._queries():
            with self._warning_if_behind(entry):
                self._context.workers.ensure_running([entry])

    def catch_up(self) -> None:
        for entry in () if self._is_mirrored() else self._queries():
            with self._warning_if_behind(entry):
                self._context.catch_up_queries([entry])

    def omission(self) -> str | None:
        for entry in self._queries():
            if entry.is_strict and entry.on_error is None and entry.dead_letters is None:
                topic = str(dead_letters_of(entry))
                if problem := self._context.workers.status_of(entry.name).skipped.get(topic):
                    [warning] = QueryStatus(skipped={topic: problem}).warnings(entry)
                    return (
                        f"{warning.message}. Correct the row or the query, and run REBUILD {entry.name}. To accept such "
                        f"records instead, run RESUME {entry.name} WITH (dead_letters='{topic}')"
                    )
        return None

    def start_stopped_queries(self) -> None:
        workers = self._context.workers
        if workers.is_read_only or self._is_mirrored():
            self._check_queries()
            return
        for entry in filter(self._is_stopped, self._queries()):
            if entry.is_paused or self._has_failed_here(entry):
                self._check_stopped(entry)
                continue
            with self._warning_if_behind(entry):
                self._context.catch_up_queries([entry])
                workers.ensure_running([entry])

    def needs_catch_up(self) -> bool:
        stopped = () if self._is_mirrored() else filter(self._is_stopped, self._queries())
        return any(not entry.is_paused and self._is_behind(entry) for entry in stopped)

    def has_table(self) -> bool:
        with suppress(*_UNREADABLE):
            return any(known.kind == "TABLE" for known in self._declarations())
        return False

    def check_header(self, path: str, data: bytes | None, keys: Sequence[str]) -> None:
        with suppress(*_UNREADABLE):
            readers = [
                known for known in self._declarations() if known.value_format == "JSON" and known.is_wrapped
            ]
            used = [*keys, *(name for known in readers for name in known.order)]
            # One without a column list reads all the columns of the file.
            for known in readers if all(known.columns for known in readers) else ():
                fields = dict.fromkeys(known.columns or (), ())
                check_columns(path, data, f"{known.kind.lower()} {known.name}", fields, used)

    def view_keys(self, topic: str) -> KeyColumns | None:
        self._follow_catalogue()
        return self._keys.get(topic)

    def _follow_catalogue(self) -> None:
        with suppress(*_UNREADABLE):
            if (end := self._context.catalogue.end) != self._catalogue_end:
                # Of several declarations for one topic, that of its query wins, or else the newest.
                ordered = sorted(self._declarations(), key=lambda known: known.is_result)
                self._types = {known.topic: SinkTypes(known) for known in ordered}
                self._keys = {
                    known.topic: KeyColumns(known.bound(self._context.cluster))
                    for known in ordered
                    if has_key_columns(known)
                }
                self._catalogue_end = end

    def with_types(self, records: list[Record]) -> list[Record]:
        self._follow_catalogue()
        if not self._types:
            return records
        return [
            self._types[record.topic].apply(record) if record.topic in self._types else record
            for record in records
        ]

    def _is_mirrored(self) -> bool:
        """Return whether a mirror writes to the cluster. It may copy the results, which a query would duplicate."""
        return any(name.startswith(MIRROR_PREFIX) for name in self._context.cluster.topics)

    def _declarations(self) -> list[Declaration]:
        declarations = [
            entry.declared for entry in self._context.catalogue.entries().values() if entry.create
        ]
        return [known for known in declarations if known.topic in self._topics]

    def _queries(self) -> list[CatalogueEntry]:
        try:
            entries = self._context.catalogue.entries().values()
            inserted = [
                str(entry.into) for entry in entries if entry.create_target and entry.into in self._topics
            ]
            return self._context.planner.feeding([*(known.name for known in self._declarations()), *inserted])
        except _UNREADABLE:
            return []

    def _is_stopped(self, entry: CatalogueEntry) -> bool:
        """Return whether no process keeps a query running. Another thread that is only catching it up does not."""
        try:
            has_runners = bool(self._context.group(entry).runners())
        except StreamlogError:  # For example, this user may not describe the query's group.
            return False
        worker = self._context.workers.get(entry.name)  # It may not have joined its group yet.
        if worker is not None and worker.is_running:
            return worker.is_inline and not worker.is_caller
        return not has_runners

    def _has_failed_here(self, entry: CatalogueEntry) -> bool:
        """Return whether a query has failed in this process. Each further read would only repeat the failure."""
        worker = self._context.workers.get(entry.name)
        revision = self._context.catalogue.revision(entry.name)
        return worker is not None and worker.failure is not None and worker.revision == revision

    def _check_queries(self) -> None:
        """Warn of the stopped queries that have unprocessed input. This writes nothing."""
        for entry in filter(self._is_stopped, self._queries()):
            self._check_stopped(entry)

    def _check_stopped(self, entry: CatalogueEntry) -> None:
        with suppress(StreamlogError):  # The topic may still be readable.
            self._check(entry, "is paused" if entry.is_paused else "is not running")

    @contextmanager
    def _warning_if_behind(self, entry: CatalogueEntry) -> Iterator[None]:
        """Turn a failure to run a query into a warning, because its existing results can still be copied."""
        try:
            yield
        except Exception as error:  # A user-defined function can raise anything.
            reason = str(error).partition("\n")[0]
            self._check(entry, f"cannot be brought up to date here ({reason})")
        if entry.is_paused:
            self._check(entry, "is paused")

    def _check(self, entry: CatalogueEntry, state: str) -> None:
        if self._is_behind(entry):
            topic = self._context.group(entry).output
            message = f"it has unprocessed input and {state}, so topic {topic!r} may be out of date"
            remedy = f"Run the statement RESUME {entry.name}" if entry.is_paused else None
            pitfalls.warn("query-behind", f"query {entry.name}", message, count=0, remedy=remedy)

    def _is_behind(self, entry: CatalogueEntry) -> bool:
        group = self._context.group(entry)
        with (
            suppress(AuthorizationError),
            group.cluster.consumer(
                isolation_level="read_committed", fetch_max_wait_ms=FETCH_WAIT_MS
            ) as consumer,
        ):
            return Backlog(group, consumer).is_behind()
        return False
