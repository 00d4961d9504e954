"""Support for sinks and commands that read the topic of a stream or table without a SELECT.

Column types come from the catalogue when records are read, so they cost a query nothing to write.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Final

import msgspec

from streamlog import pitfalls
from streamlog.client.services.moving import MIRROR_PREFIX
from streamlog.errors import AuthorizationError, SqlError, StreamlogError
from streamlog.sql.persistent.catalogue.sink_types import SinkTypes
from streamlog.sql.persistent.workers.catch_up import FETCH_WAIT_MS
from streamlog.sql.persistent.workers.query_group import Backlog
from streamlog.sql.session import context_of

if TYPE_CHECKING:
    from streamlog.client.cluster.cluster import Cluster
    from streamlog.record import Record
    from streamlog.sql.persistent.catalogue.declarations import Declaration
    from streamlog.sql.persistent.catalogue.entries import CatalogueEntry

_UNREADABLE: Final = (AuthorizationError, SqlError, msgspec.DecodeError, UnicodeDecodeError)
"""Errors in reading the catalogue. They must not prevent reading a topic."""


class Export:
    """The implementation of `client.cluster.sql.SqlExport`."""

    def __init__(self, cluster: Cluster, topics: Sequence[str]) -> None:
        self._context = context_of(cluster)
        self._topics = topics
        self._types: dict[str, SinkTypes] = {}
        self._catalogue_end = -1

    def start_queries(self) -> None:
        if self._is_mirrored():
            self.check_queries()
            return
        for entry in self._queries():
            with self._warning_if_behind(entry):
                self._context.workers.ensure_running([entry])

    def catch_up(self) -> None:
        for entry in () if self._is_mirrored() else self._queries():
            with self._warning_if_behind(entry):
                self._context.catch_up_queries([entry])

    def check_queries(self) -> None:
        for entry in self._queries():
            with suppress(StreamlogError):  # For example, this user may not describe the query's group.
                worker = self._context.workers.get(entry.name)  # It may not have joined its group yet.
                if not (worker and worker.is_running) and not self._context.group(entry).runners():
                    self._check(entry, "is paused" if entry.is_paused else "is not running")

    def has_table(self) -> bool:
        with suppress(*_UNREADABLE):
            return any(known.kind == "TABLE" for known in self._declarations())
        return False

    def with_types(self, records: list[Record]) -> list[Record]:
        with suppress(*_UNREADABLE):
            if (end := self._context.catalogue.end) != self._catalogue_end:
                # Of several declarations for one topic, that of its query wins, or else the newest.
                ordered = sorted(self._declarations(), key=lambda known: known.is_result)
                self._types = {known.topic: SinkTypes(known) for known in ordered}
                self._catalogue_end = end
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
        group = self._context.group(entry)
        with (
            suppress(AuthorizationError),
            group.cluster.consumer(
                isolation_level="read_committed", fetch_max_wait_ms=FETCH_WAIT_MS
            ) as consumer,
        ):
            if Backlog(group, consumer).is_behind():
                message = (
                    f"it has unprocessed input and {state}, so topic {group.output!r} may be out of date"
                )
                remedy = f"Run the statement RESUME {entry.name}" if entry.is_paused else None
                pitfalls.warn("query-behind", f"query {entry.name}", message, count=0, remedy=remedy)
