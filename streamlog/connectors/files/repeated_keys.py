"""Notice when a file corrects the rows of an earlier file, in a topic that is not known to be a table.

The topic's description then says that its keys identify rows, so that queries and exports warn if they include the
earlier versions. The import itself warns only if the new file lacks some rows, which may have been deleted.
A topic that is declared without `table=True` reads every version as a row, so there the import always warns.
If keys repeat within one file, they identify something else than a row, such as a customer.
"""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from functools import cached_property
from itertools import islice
from typing import Final

from msgspec.structs import replace

from streamlog import pitfalls
from streamlog.client.declarations.descriptions import declaration_of
from streamlog.connectors.files.file_reports import warn_of_new_export
from streamlog.connectors.files.imported_keys import ImportedFile, ImportedKeys
from streamlog.connectors.running.destination import Destination
from streamlog.connectors.running.row_descriptions import file_of
from streamlog.errors import SerializationError
from streamlog.errors.wording import plural
from streamlog.files.dated_names import DatedName
from streamlog.record import Record
from streamlog.values.descriptions import EVENTS, Description

KEYS_MAX: Final = 1_000_000
"""The number of keys, and of a topic's newest records, among which a repetition is noticed. A late file has no limit."""
SEARCHES_MAX: Final = 4
"""The number of batches for which the topic is searched. A run with more of them loads all those keys instead."""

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
        """The file from which each key came last. Those of earlier runs are added when a key leads to them."""
        self._corrected: dict[_Version, bytes | None] = {}
        """The files whose keys were repeated since the last report, each with the path of the later file."""
        self._overwrites: set[tuple[bytes | None, bytes | None]] = set()
        """The paths of each two files of which the second has repeated a key of the first, in this batch."""
        self._are_unique: bool | None = None
        self._is_complete = True
        """Whether the history has all records of earlier runs."""
        self._searches_left = SEARCHES_MAX
        self._last_dates: dict[str, tuple[str, ...]] = {}
        """The latest date in each series of paths."""
        self._late: set[_Version] = set()
        """The files that are known to replace newer rows."""

    @property
    def knows_rows(self) -> bool:
        """Whether the keys show if a file has new rows or replaces earlier ones."""
        return bool(self._are_unique) and self._is_complete and len(self._files) < KEYS_MAX

    def start_file(self, path: str) -> None:
        """Note that a file is read from its start."""
        name = os.fsencode(path)
        self._versions[name] = name, self._versions.get(name, (name, 0))[1] + 1

    def note_paths(self, paths: Iterable[str]) -> None:
        """Note files that the topic has received, so that a file with an earlier date is known to be late."""
        for name in map(DatedName.of, paths):
            self._last_dates[name.series] = max(name.dates, self._last_dates.get(name.series, ()))

    def check(self, records: list[Record]) -> None:
        """Inspect records before they are written."""
        if self._are_unique is False:
            return
        by_path: dict[bytes | None, list[bytes | None]] = {}
        for record in self._as_stored(records):
            if record.key is not None:
                by_path.setdefault(file_of(record), []).append(record.key)
        self._are_unique = all(len(set(keys)) == len(keys) for keys in by_path.values())
        if self._are_unique:
            self._recall(by_path)
            self._are_unique = all(self._add(path, keys) for path, keys in by_path.items())
        if self._are_unique:
            self._check_dates(by_path)
        if self._are_unique and self._overwrites:
            self._are_unique = self._were_unique
        if self._are_unique and self._overwrites:
            self._destination.describe(self._topic, replace(self._rows, has_row_keys=True))
            self._report_late_files()

    @cached_property
    def _history(self) -> ImportedKeys:
        """The newest records of earlier runs."""
        history = ImportedKeys(self._cluster, self._topic)
        self._is_complete = len(history) <= KEYS_MAX
        history.keep_newest(KEYS_MAX)
        return history

    @cached_property
    def _were_unique(self) -> bool:
        """Whether the keys of earlier runs seem to identify rows."""
        return self._rows.has_row_keys or not any(file.repeats_key for file in self._history.files(KEYS_MAX))

    def _recall(self, by_path: Mapping[bytes | None, list[bytes | None]]) -> None:
        """Add the current rows of the earlier runs' files that have any of these keys to `_files`."""
        if not len(self._history) or self._searches_left < 0:
            return
        wanted: dict[bytes | None, str] = {}
        for path, keys in by_path.items():
            series = _series(path)
            known = {self._files[key][0] for key in keys if key in self._files}
            if series not in map(_series, known):
                wanted.update((key, series) for key in keys if key not in self._files)
        if not wanted:
            return
        self._searches_left -= 1
        if self._searches_left < 0:
            for file in self._history.files(KEYS_MAX):
                self._load(file.path, file.keys)
        elif self._history.has_any(wanted):
            self._load_current_rows(self._find(wanted))

    def _find(self, wanted: dict[bytes | None, str]) -> dict[int, ImportedFile]:
        """Return the last file of each key, by its index in the history. `wanted` has the series of each key.

        A file that continues a series is compared only with the last one that shares keys with it. Otherwise each
        new key would take a search through all files.
        """
        found: dict[int, ImportedFile] = {}
        oldest_ms = 0
        for index, file in enumerate(self._history.files(KEYS_MAX)):
            if (
                not wanted and file.newest_ms < oldest_ms
            ):  # until then, other partitions have parts of those files
                break
            shared = file.keys.intersection(wanted)
            if shared:
                oldest_ms = min(oldest_ms, file.oldest_ms) if found else file.oldest_ms
                series = _series(file.path)
                is_continued = any(wanted[key] == series for key in shared)
                wanted = {
                    key: own
                    for key, own in wanted.items()
                    if key not in shared and not (is_continued and own == series)
                }
            if shared or any(file.path == other.path for other in found.values()):
                found[index] = file
        return found

    def _load_current_rows(self, found: dict[int, ImportedFile]) -> None:
        """Add the keys of some files of the history to `_files`, unless a later file has them too."""
        keys = set[bytes | None]().union(*(file.keys for file in found.values()))
        for index, file in enumerate(islice(self._history.files(KEYS_MAX), max(found, default=-1) + 1)):
            if index in found:
                self._load(file.path, keys & file.keys)
            keys -= file.keys

    def _load(self, path: bytes | None, keys: set[bytes | None]) -> None:
        # Stored records do not show which version of a file they came from.
        self._files.update(dict.fromkeys(keys.difference(self._files), (path, 0)))

    def _check_dates(self, by_path: Mapping[bytes | None, list[bytes | None]]) -> None:
        """Find the newer rows that a batch's late files replace, if `_files` may lack them."""
        wanted: dict[bytes | None, bytes | None] = {}
        for path, keys in by_path.items():
            name = _dated_name(path)
            if name.dates < self._last_dates.get(name.series, ()) and self._versions[path] not in self._late:
                wanted.update((key, path) for key in keys if key not in wanted)
            self.note_paths([os.fsdecode(path or b"")])
        has_loaded_history = self._searches_left < 0 or not len(self._history)
        if wanted and not (has_loaded_history and self.knows_rows):
            self._find_newer_rows(wanted)

    def _find_newer_rows(self, wanted: dict[bytes | None, bytes | None]) -> None:
        """Search the whole topic for rows that came from files with later dates. `wanted` has each key's late file."""
        imported = ImportedKeys(self._cluster, self._topic)
        if not imported.has_any(wanted):
            return
        for file in imported.files(KEYS_MAX):
            paths = {wanted.pop(key) for key in wanted.keys() & file.keys}
            for path in paths:
                if _dated_name(path).precedes(_dated_name(file.path)):
                    self._overwrites.add((file.path, path))
                    self._late.add(self._versions[path])
                    wanted = {key: own for key, own in wanted.items() if own != path}
            if not wanted:
                return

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

    def _add(self, path: bytes | None, keys: list[bytes | None]) -> bool:
        """Note the next keys of a file. Return False if the file already had one of them."""
        version = self._versions.setdefault(path, (path, 0))
        for key in keys:
            earlier = self._files.get(key)
            if earlier == version:
                return False
            if earlier is not None:
                self._corrected[earlier] = path
                self._overwrites.add((earlier[0], path))
            if earlier is not None or len(self._files) < KEYS_MAX:
                self._files[key] = version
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


def _dated_name(path: bytes | None) -> DatedName:
    return DatedName.of(os.fsdecode(path or b""))


def _series(path: bytes | None) -> str:
    return _dated_name(path).series
