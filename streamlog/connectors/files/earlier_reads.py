"""Recognize the files that a topic has already received under another path or from another connector.

    connect sales/january.csv rows, then sales/ rows      the second connector adopts the log of january.csv
    cp -r project copy                                    each log moves along with the data directory

This happens when a source starts. A position records where it was written, so that its paths can be translated.
Content must still confirm each match. Of two connectors that the user has named, the second one stops.
"""

import os
import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from functools import cache
from typing import Any, Final

import msgspec

from streamlog.client.services.internals import backend_of, is_shared
from streamlog.connectors.files.file_identity import Log, holds
from streamlog.connectors.files.file_listing import ListedFile, Listing, joined
from streamlog.connectors.files.file_names import COMPRESSED
from streamlog.connectors.files.source_options import NO_FORMAT, FileOptions
from streamlog.connectors.old_positions import LOCAL_TIMES_FIELD, SHARES_FIELD, is_log, upgraded_files
from streamlog.connectors.running.positions import Position, stored_positions
from streamlog.connectors.running.standby import runner_of
from streamlog.errors import ConnectorError, StreamlogError
lazy from streamlog.client.cluster.cluster import Cluster

ORIGIN_FIELD: Final = "streamlog.origin"


class Origin(msgspec.Struct, frozen=True):
    """The circumstances in which a position was written."""

    cwd: str
    store: tuple[str, int] | None
    """The path and inode of the data directory, if the cluster has one."""
    is_filtered: bool
    """Whether a predicate or transform applied, so that the topic may lack some of what was read."""
    parsing: str
    """The options that decide what a record is."""
    is_format_implied: bool = False


def file_positions(cluster: Cluster) -> dict[tuple[str, str], Position]:
    """Return all stored positions by connector and topic, as file sources read them."""
    return {key: upgraded_files(position, *key, {}) for key, position in stored_positions(cluster).items()}


def logs_in(position: Position) -> dict[str, Log]:
    """Return the logs of a position by number. Other kinds of source have none."""
    return {number: Log.from_stored(stored) for number, stored in position.items() if is_log(number, stored)}


def shared_logs(position: Position, other: Position) -> list[str]:
    """Return the numbers of the logs in `other` that it has adopted from `position`, or the reverse."""
    lineages = {log.lineage for log in logs_in(position).values()}
    return [number for number, log in logs_in(other).items() if log.lineage in lineages]


class EarlierReads:
    """The stored positions of the file sources of one topic, from the viewpoint of one of them."""

    def __init__(self, cluster: Cluster, name: str, topic: str, is_filtered: bool) -> None:
        self._cluster = cluster
        self._name = name
        self._topic = topic
        self.is_filtered = is_filtered
        self._is_append = False
        self._siblings: dict[str, Callable[[], Listing]] = {}
        self.logs_of_others: list[Log] = []
        """The logs that the topic's other sources had read when `resume` was called."""

    def add_sibling(self, other: EarlierReads | None, listing: Callable[[], Listing]) -> None:
        """Note a source of the topic that the same worker has added earlier. It may not have stored a position yet."""
        if other is not None and not (other.is_filtered or self.is_filtered):
            self._siblings[other._name] = listing

    def implied_format(self, listing: Listing, options: FileOptions) -> str | None:
        """Return the format with which this source, or else another, has begun to copy the files by default."""
        here = self._origin(options)
        files = _Files(listing, here)
        positions = {
            name: stored
            for (name, topic), stored in file_positions(self._cluster).items()
            if topic == self._topic
        }
        for name in sorted(positions, key=lambda name: name != self._name):
            origin = _origin_of(positions[name], msgspec.structs.replace(here, parsing=NO_FORMAT))
            logs = logs_in(positions[name])
            if name != self._name:
                logs = dict(files.translated(logs, origin, rebinds=False))
            if any(log.last_mark.position for log in logs.values()):
                if origin.parsing == NO_FORMAT:
                    return None
                return "json" if origin.is_format_implied else options.format
        return options.format

    def resume(
        self, position: Position, listing: Listing, options: FileOptions, has_generated_name: bool
    ) -> dict[str, Any]:
        """Return the source's position with current paths, and with the furthest log for each listed file."""
        here = self._origin(options)
        self._is_append = options.append
        shares = has_generated_name or position.get(SHARES_FIELD, False)
        files = _Files(listing, here)
        logs = logs_in(position)
        for other, other_listing in () if logs or shares else self._siblings.items():
            paths = {os.path.realpath(file.path) for file in other_listing().files}
            for file in (file for file in listing.files if os.path.realpath(file.path) in paths):
                raise self._copied_twice(other, f"also copies {file.path}")
        origin = _origin_of(position, here)
        has_moved = origin.store != here.store
        changed = dict(files.translated(logs, origin, has_moved)) if origin != here else {}
        logs |= changed
        self._check_parsing(origin, here, logs.values())
        names = {log.name for log in logs.values()}
        numbers = {log.inode or log.lineage: number for number, log in logs.items()}
        last = max(map(int, logs), default=0)
        for other, of_other, log, may_adopt in self._other_logs(files, here, has_moved or not logs, shares):
            own = numbers.get(log.inode or log.lineage)
            if not may_adopt:
                if own is None and files.hold(log):
                    raise self._copied_twice(other, f"has already copied {log.path}")
            elif own is not None:
                if log.progress != logs[own].progress and files.rank(log) > files.rank(logs[own]):
                    logs[own] = changed[own] = log
            elif log.name not in names or files.hold(log):
                last += 1
                own = numbers[log.inode or log.lineage] = str(last)
                logs[own] = changed[own] = log
                if LOCAL_TIMES_FIELD in of_other:
                    position = {**position, LOCAL_TIMES_FIELD: True}
        stored = {number: log.stored() for number, log in changed.items()}
        return {**position, **stored, ORIGIN_FIELD: msgspec.to_builtins(here), SHARES_FIELD: shares}

    def _other_logs(
        self, files: _Files, here: Origin, is_first: bool, shares: bool
    ) -> Iterator[tuple[str, Position, Log, bool]]:
        """Yield each other connector and its position, with each log of the listed files and whether to adopt it."""
        self.logs_of_others = []
        for (name, topic), position in file_positions(self._cluster).items():
            origin = _origin_of(position, here)
            if topic != self._topic or name == self._name or origin.is_filtered or self.is_filtered:
                continue
            stored = logs_in(position)
            self.logs_of_others += stored.values()
            logs = [log for _, log in files.translated(stored, origin, is_first)]
            if logs and is_first and is_shared(self._cluster) and runner_of(self._cluster, name):
                raise self._copied_twice(name, f"is running, and copies {logs[0].path}")
            may_adopt = shares or position.get(SHARES_FIELD, False)
            if is_first and may_adopt:
                self._check_parsing(origin, here, logs)
            yield from ((name, position, log, may_adopt) for log in logs if log.last_mark.position)

    def _origin(self, options: FileOptions) -> Origin:
        directory = backend_of(self._cluster).directory
        store = None
        if not directory.in_memory and os.path.isdir(directory.location):
            store = os.path.realpath(directory.location), os.stat(directory.location).st_ino
        try:
            origin = Origin(os.getcwd(), store, self.is_filtered, options.parsing, options.is_format_implied)
            msgspec.json.encode(origin)
        except OSError, UnicodeError:  # the working directory was deleted, or a path is not UTF-8
            return Origin("", None, self.is_filtered, options.parsing, options.is_format_implied)
        return origin

    def _check_parsing(self, origin: Origin, here: Origin, logs: Iterable[Log]) -> None:
        # Stored origins may list the exclusions.
        before = re.sub(" ?exclude=.*", "", origin.parsing) or NO_FORMAT
        if before.casefold() == here.parsing.casefold() or self._is_append:
            return
        for log in logs:
            if log.last_mark.position:
                raise ConnectorError(
                    f"{log.path} was copied to topic {self._topic!r} with {before}, but the options are now "
                    f"{here.parsing}. Copy the files to a new topic, or use --append (append=True) to apply the "
                    "options only to new data"
                )

    def _copied_twice(self, other: str, problem: str) -> ConnectorError:
        return ConnectorError(
            f"connector {other!r} {problem} to topic {self._topic!r}. Use only that connector for this file, or "
            "another topic to copy it twice"
        )


def _origin_of(position: Position, default: Origin) -> Origin:
    return msgspec.convert(position[ORIGIN_FIELD], Origin) if ORIGIN_FIELD in position else default


class _Files:
    """The listed files, indexed so that stored paths can be matched with them."""

    def __init__(self, listing: Listing, here: Origin) -> None:
        self._listing = listing
        self._here = here
        self._real = cache(os.path.realpath)
        self._by_path = {file.path: file for file in listing.files}
        self._by_inode = {file.inode: file for file in listing.files}
        self._spellings = {self._real(path): path for path in map(os.path.dirname, self._by_path)}

    def translated(self, logs: Mapping[str, Log], origin: Origin, rebinds: bool) -> Iterator[tuple[str, Log]]:
        """Yield the logs of listed files and their rotated files, with paths as the listing spells them.

        With `rebinds`, a file that has a log's path and content holds that log, although its inode differs.
        """
        for number, stored in logs.items():
            if stored.is_gone:
                continue
            path = self._path(stored.path, origin)
            name = self._path(stored.name, origin)
            log = msgspec.structs.replace(stored, path=path, name=name)
            if name in self._by_path or any(path + suffix in self._by_path for suffix in ("", *COMPRESSED)):
                file = self._by_path.get(path) or self._listing.other_file(path)
                if file is not None:
                    self._by_inode.setdefault(file.inode, file)
                    if rebinds and file.inode != log.inode and not self.hold(log) and _holds(file, log):
                        log.inode = file.inode
                yield number, log
            elif self.hold(log):  # it was renamed, or is listed through a link
                log.path = log.name = self._by_inode[log.inode].path
                yield number, log

    def hold(self, log: Log) -> bool:
        """Return whether the file in a log's inode still has its content."""
        return log.inode in self._by_inode and _holds(self._by_inode[log.inode], log)

    def rank(self, log: Log) -> tuple[bool, tuple[int, int, int]]:
        """Order the logs of one inode, with the one to continue last."""
        return self.hold(log), log.progress

    def _path(self, stored: str, origin: Origin) -> str:
        directory, name = os.path.split(os.path.join(origin.cwd, stored))
        places = [self._real(directory)]
        if origin.store and self._here.store and origin.store != self._here.store:
            with suppress(ValueError):  # they are on different drives
                relative = os.path.relpath(places[0], origin.store[0])
                places.insert(0, self._real(os.path.join(self._here.store[0], relative)))
        spellings = [self._spellings[place] for place in places if place in self._spellings]
        return joined([*spellings, *filter(os.path.isdir, places), directory][0], name)


def _holds(file: ListedFile, log: Log) -> bool:
    try:
        return holds(file, log)
    except OSError, StreamlogError:  # this is reported when the file is read
        return False
