"""Notice when a file corrects the rows of an earlier file, in a topic that is not known to be a table.

The topic's description then says that its keys identify rows, so that queries and exports warn if they include the
earlier versions. The import itself warns only if the new file lacks some rows, which may have been deleted.
A topic that is declared without `table=True` reads every version as a row, so there the import always warns.
If keys repeat within one file, they identify something else than a row, such as a customer.
"""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import islice
from typing import Final

from msgspec.structs import replace

from streamlog import pitfalls
from streamlog.client.declarations.descriptions import declaration_of
from streamlog.connectors.files.file_reports import warn_of_new_export
from streamlog.connectors.running.destination import Destination
from streamlog.connectors.running.row_descriptions import file_of
from streamlog.errors import SerializationError
from streamlog.errors.wording import plural
from streamlog.files.dated_names import DatedName
from streamlog.record import Record
from streamlog.values.descriptions import EVENTS, Description

KEYS_MAX: Final = 1_000_000
"""The number of keys whose repetition is noticed."""

_Version = tuple[bytes | None, int]
"""A file's path, and the number of times that this run has read it from its start."""


class RepeatedKeys:
    """The keys of one topic, until one repeats within a file."""

    def __init__(self, destination: Destination, rows: Description) -> None:
        self._destination = destination
        self._rows = rows
        self._cluster = destination.cluster
        self._topic = destination.topic
        self._versions: dict[bytes | None, _Version] = {}
        """The current version of each file."""
        self._files: dict[bytes | None, _Version] = {}
        """The file from which each key came last."""
        self._corrected: dict[_Version, bytes | None] = {}
        """The files whose keys were repeated since the last report, each with the path of the later file."""
        self._overwrites: set[tuple[bytes | None, bytes | None]] = set()
        """The paths of each two files of which the second has repeated a key of the first, in this batch."""
        self._are_unique: bool | None = None

    @property
    def knows_rows(self) -> bool:
        """Whether the keys show if a file has new rows or replaces earlier ones."""
        return bool(self._are_unique) and len(self._files) < KEYS_MAX

    def start_file(self, path: str) -> None:
        """Note that a file is read from its start."""
        name = os.fsencode(path)
        self._versions[name] = name, self._versions.get(name, (name, 0))[1] + 1

    def check(self, records: list[Record]) -> None:
        """Inspect records before they are written. The first call reads the topic."""
        if self._are_unique is None:
            # Stored records do not show which version of a file they came from.
            stored = islice(self._cluster.topic(self._topic).read(), KEYS_MAX)
            self._are_unique = self._add(stored, {}, may_repeat=self._rows.has_row_keys)
            self._corrected.clear()
            self._overwrites.clear()
        if self._are_unique:
            self._are_unique = self._add(self._as_stored(records), self._versions, may_repeat=False)
            if self._are_unique and self._corrected:
                self._destination.describe(self._topic, replace(self._rows, has_row_keys=True))
                self._report_late_files()

    def _report_late_files(self) -> None:
        """Warn if a file has replaced rows of one that has a later date."""
        pairs = sorted(
            (os.fsdecode(first or b""), os.fsdecode(second or b"")) for first, second in self._overwrites
        )
        self._overwrites.clear()
        for overwritten, path in pairs:
            if not DatedName.of(path).precedes(DatedName.of(overwritten)):
                continue
            declared = declaration_of(self._cluster, self._topic)
            if declared is None or declared.kind != EVENTS:
                pitfalls.warn(
                    "import-repeats-key",
                    f"{path} arrived late in topic {self._topic!r}",
                    f"its rows replace newer ones from {overwritten}",
                    count=0,
                    remedy="Import all files into a new topic in one run, which reads them by date. If the rows "
                    "are events, declare that topic without table=True, and use --append (append=True)",
                )

    def _as_stored(self, records: list[Record]) -> Iterator[Record]:
        """Yield the records with the keys that a declared topic stores for them."""
        declared = self._destination.declared_rows(self._topic)
        if declared is None:
            yield from records
            return
        for record in records:
            with suppress(SerializationError):  # the row will be rejected
                yield declared.convert(Record(key=record.key, headers=record.headers), has_cells=False)

    def _add(
        self, records: Iterable[Record], versions: dict[bytes | None, _Version], may_repeat: bool
    ) -> bool:
        """Note the file of each key. Return False if a key repeats within a file, unless it may."""
        for record in records:
            path = file_of(record)
            earlier = self._files.get(record.key)
            version = versions.setdefault(path, (path, 0))
            if earlier == version and not may_repeat:
                return False
            if earlier is not None:
                self._corrected[earlier] = path
                self._overwrites.add((earlier[0], path))
            if record.key is not None and (earlier is not None or len(self._files) < KEYS_MAX):
                self._files[record.key] = version
        return True

    def report(self) -> None:
        """Warn of the rows of a corrected file that remain current. Call this once the files are read."""
        corrected, self._corrected = self._corrected, {}
        if not (corrected and self._are_unique):
            return
        remaining = Counter(self._files.values())
        declared = declaration_of(self._cluster, self._topic)
        for earlier, path in corrected.items():
            name = os.fsdecode(path or b"")
            rows = plural(remaining[earlier], "row")
            if declared is not None and declared.kind == EVENTS:
                message = (
                    f"{name} repeats keys that were imported before, and the topic keeps both rows of each"
                )
                remedy = (
                    "If the file corrects rows, import it into a new topic that is declared with table=True. "
                    "If it has only new rows, add --append (append=True)"
                )
                pitfalls.warn("import-repeats-key", f"topic {self._topic!r}", message, count=0, remedy=remedy)
            elif remaining[earlier] and earlier[0] == path:
                effect = f"the topic keeps {rows} that the file no longer has"
                warn_of_new_export(name, effect, has_key=True, has_row_keys=True)
            elif remaining[earlier] and not self._destination.has_known_kind(self._topic):
                message = f"{name} repeats keys of an earlier file, and lacks {rows} of it; the topic keeps them all"
                pitfalls.warn("import-repeats-key", f"topic {self._topic!r}", message, count=0)
