"""Warn when IS NULL meets a blank CSV cell, which an import writes as '' if its field is a required string."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from streamlog import pitfalls
from streamlog.client.declarations.descriptions import descriptions_of
from streamlog.client.services.internals import runtime_of
from streamlog.errors import StreamlogError
from streamlog.sql.execution import warn_by_name
from streamlog.values.accepted_types import alternatives
from streamlog.values.descriptions import FILES, Encoding

if TYPE_CHECKING:
    from streamlog.client.cluster.cluster import Cluster

NAME: Final = "blank-is-not-null"
REFRESH_MS: Final = 1_000
"""The time for which a running query assumes that no import into its topic has begun."""


class BlankCells:
    """The check of one column in one statement.

    Attributes:
        is_tested: Whether the statement also tests the column for '', and so needs no warning.
    """

    def __init__(self, cluster: Cluster, topic: str, column: str, is_pull: bool) -> None:
        self._cluster = cluster
        self._topic = topic
        self._column = column
        self._is_pull = is_pull
        self._next_check_ms: int | None = None
        self.is_tested = False

    def report(self) -> None:
        """Note that IS NULL has met an empty string in the column."""
        if self.is_tested:
            return
        now_ms = runtime_of(self._cluster).clock.monotonic_ms()
        if self._next_check_ms is not None and now_ms < self._next_check_ms:
            return
        self._next_check_ms = now_ms + REFRESH_MS
        if not self._has_imported_blanks():
            return
        subject = f"field {self._column!r} of topic {self._topic!r}"
        message = "an import writes its blank cells as '', which is not NULL, because it is a required string"
        if self._is_pull:
            warn_by_name(NAME, subject, message, self._topic)
        else:
            pitfalls.warn(NAME, subject, message, count=0)

    def _has_imported_blanks(self) -> bool:
        try:
            descriptions = descriptions_of(self._cluster, self._topic, warns=False)
        except StreamlogError:  # the row is not at fault, and the next one tries again
            return False
        declared = [entry.value for entry in descriptions if entry.is_declared and entry.value]
        return any(entry.location == FILES for entry in descriptions) and any(
            map(self._requires_text, declared)
        )

    def _requires_text(self, encoding: Encoding) -> bool:
        types = encoding.types
        return any(
            field.is_required
            and all(member.kind not in ("null", "any") for member in alternatives(field.type, types))
            for record in alternatives(types[0], types)
            for field in record.fields
            if self._column.upper() in map(str.upper, (field.name, *field.aliases))
        )
