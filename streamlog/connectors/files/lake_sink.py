"""Write topics exactly once to files in a directory or bucket.

    orders-0-00000000000000000000-5c1f7d9a03be.parquet     topic, partition, first offset
    orders-0-00000000000000100000-5c1f7d9a03be.parquet
    _positions/orders-0-5c1f7d9a03be.json                  {"offset": 200000, "writing": [], ...}

A batch becomes one file per destination directory. The file names are recorded before the files are written,
and the next offset is recorded once all of them exist. If the process is killed in between, the next worker
deletes the recorded files and writes them again. Readers therefore never see duplicate rows, and other tools
may merge, move or delete the files.

Invariants:
 1. `offset` never advances past a record that has not been written to a file.
 2. Every file with records at or after `offset` is listed in `writing`.

Not implemented: compare-and-swap on object stores. A worker that stalls for longer than its group's timeout
between reading the position and writing may duplicate its successor's output.
"""

from __future__ import annotations

from collections.abc import Mapping
from hashlib import blake2b
from typing import Final, Protocol

import msgspec

from streamlog.connectors.files.stores import Store
from streamlog.connectors.running.refusals import Refusal, Refused
from streamlog.connectors.running.sink_connector import BatchLimits
from streamlog.record import Record

POSITIONS: Final = "_positions"
"""The directory for positions. Tools that read whole directories skip names that start with `_`."""

NAME_MAX: Final = 180
"""The maximum length of the topic part of a file name. File systems limit names to 255 bytes."""
FILES: Final = BatchLimits(records_max=100_000, bytes_max=64 * 1024 * 1024, ms_max=60_000)
"""The default limits for one file."""


Encoded = tuple[dict[str, bytes], dict[str, str]]
"""The file content for each directory (`""` for the root), and the updated column types."""


class Format(Protocol):
    """A file format for `LakeSink`."""

    suffix: str

    def encode(self, records: list[Record], columns: Mapping[str, str]) -> Encoded:
        """Encode records as files. `columns` holds the column types of the existing files.

        Raises:
            Refused: Some records cannot be encoded.
        """


class Progress(msgspec.Struct, frozen=True):
    """The stored progress of one partition."""

    place: str = ""
    offset: int = 0
    writing: tuple[str, ...] = ()
    columns: dict[str, str] = {}


class LakeSink:
    """A sink that writes each batch to new files and stores the offsets alongside them."""

    def __init__(self, store: Store, format: Format, batch_limits: BatchLimits = FILES) -> None:
        self.batch_limits = batch_limits
        self._store = store
        self._format = format
        self._progress: dict[str, Progress] = {}
        """The progress by place, a string that identifies the connector, partition and topic ID."""
        self._columns: dict[str, dict[str, str]] = {}
        """The column types of each topic's files, merged across its partitions."""

    def positions(self) -> Mapping[str, int]:
        """Return the next offset for each partition."""
        self._progress, self._columns = {}, {}
        for name in self._store.names(POSITIONS):
            progress = self._read(name)
            self._remember(progress)
        return {place: progress.offset for place, progress in self._progress.items()}

    def write(self, records: list[Record], positions: Mapping[str, int]) -> None:
        """Write files, then store the offsets.

        Raises:
            Refused: Some records were rejected. Nothing has been written.
        """
        parts: dict[str, list[Record]] = {}
        for record in records:
            parts.setdefault(f"{record.topic}-{record.partition}", []).append(record)
        made = []
        refused: list[Refusal] = []
        known = dict(self._columns)
        for place, offset in positions.items():
            part = parts.get(_partition(place), [])
            columns = known.get(_topic(place), {})
            contents: dict[str, bytes] = {}
            if part:
                try:
                    contents, columns = self._format.encode(part, columns)
                except Refused as error:
                    refused += error.refusals
                    continue
                known[_topic(place)] = columns
            names = {folder: f"{folder}{_name(place, part)}{self._format.suffix}" for folder in contents}
            files = {names[folder]: content for folder, content in contents.items()}
            made.append((Progress(place, offset, columns=columns), files))
        if refused:
            raise Refused(refused)
        for progress, files in made:
            self._write(progress, files)

    def _write(self, progress: Progress, files: Mapping[str, bytes]) -> None:
        known = self._progress.get(progress.place, Progress(progress.place))
        if self._read(_positions_of(progress.place)) not in (known, Progress()):
            raise ConnectionError("another worker has written these records")
        for name in known.writing:
            self._store.delete(name)
        if files:
            self._keep(msgspec.structs.replace(known, writing=tuple(files)))
        for name, content in files.items():
            self._store.put(name, content)
        self._keep(progress)

    def _read(self, name: str) -> Progress:
        content = self._store.get(name)
        return Progress() if content is None else msgspec.json.decode(content, type=Progress)

    def _keep(self, progress: Progress) -> None:
        self._store.put(_positions_of(progress.place), msgspec.json.encode(progress))
        self._remember(progress)

    def _remember(self, progress: Progress) -> None:
        self._progress[progress.place] = progress
        self._columns.setdefault(_topic(progress.place), {}).update(progress.columns)


def _partition(place: str) -> str:
    return place.split(" ")[1]


def _topic(place: str) -> str:
    return _partition(place).rpartition("-")[0]


def _name(place: str, records: list[Record]) -> str:
    return f"{_partition(place)[-NAME_MAX:]}-{records[0].offset:020}-{_mark(place)}"


def _positions_of(place: str) -> str:
    return f"{POSITIONS}/{_partition(place)[-NAME_MAX:]}-{_mark(place)}.json"


def _mark(place: str) -> str:
    """Return a short hash of `place`, so that recreated topics and other connectors use distinct names."""
    return blake2b(place.encode(), digest_size=6).hexdigest()
