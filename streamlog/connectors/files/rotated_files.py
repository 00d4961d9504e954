"""Find the rotated files of a source's logs that its paths do not match.

With the paths `logs/*.log`, three kinds of file are added to a scan:

* The file in which a log was last found.
* A file with a rotated name, such as app.log.2.gz, that was written after the source's first scan.
  A whole log can come and go while the source is stopped, even at a new path. It is expected in the log's
  directory, directly below it, or where an earlier log was found. Any name counts that differs from that of an
  earlier log only in its numbers.
* A file that holds a missing log, under any name. This search includes the parent directory and its children.

The same applies around the target of a symbolic link; see `linked_logs.py`.

`file_identity.py` then treats these files like any others.
"""

import os
from collections import Counter
from collections.abc import Container, Iterable, Iterator, Mapping
from contextlib import suppress
from fnmatch import fnmatchcase
from typing import Final, NamedTuple

from streamlog.connectors.files.file_identity import Log, Logs, holds
from streamlog.connectors.files.file_listing import (
    INODES,
    ListedFile,
    Listing,
    joined,
    real_path,
    with_slashes,
)
from streamlog.connectors.files.file_names import (
    COMPRESSED,
    names_before_rotation,
    series_of,
    stem_of,
    stems_in,
)
from streamlog.connectors.files.file_reports import note
from streamlog.connectors.files.linked_logs import follow_links
from streamlog.errors import StreamlogError

TICK_NS: Final = 2 * 10**9
"""The resolution of the coarsest file times."""
FOLLOW_MS: Final = 3_600_000
"""A file that was moved to an arbitrary name is followed until it has not changed for this long."""
STARTED_FIELD: Final = "streamlog.started"
"""The position field with the time of the first scan, in nanoseconds."""


class _Directory(NamedTuple):
    """The entries of a directory, except hidden ones and symbolic links."""

    modified_ns: int | None
    """None if a further change might leave the modification time as it is."""
    inodes: dict[str, int]
    subdirectories: list[str]
    rotated: dict[str, list[str]]
    """The files with rotated names, by the name that they would have had before."""
    named: dict[str, list[str]]
    """The files with numbers in their names, by the stems that they may be named after."""


class _Area(NamedTuple):
    """The files in a directory and directly below it."""

    names: Counter[str]
    strays: dict[str, list[str]]
    """The files with numbers in their names that do not belong to a log in their own directory, by stem."""


class RotatedFiles:
    """The search for one source. It lists a directory again only if that has changed."""

    def __init__(self) -> None:
        self._doubtful: set[str] = set()
        """The files that were reported because it is unclear to which log they belong."""
        self._areas: dict[str, _Area] = {}
        self._directories: dict[str, _Directory] = {}
        self._previous: dict[str, _Directory] = {}
        self._unrelated: set[ListedFile] = set()
        self._now_ns = 0

    def scan(
        self, listing: Listing, logs: Logs, done: dict[str, ListedFile], now_ms: int
    ) -> list[ListedFile]:
        """Return the rotated files that `listing` lacks, and prepare `logs` to identify the files of both.

        Args:
            listing: The files that the source's paths match.
            logs: The source's logs.
            done: The files that need not be read again. Those that an earlier run has finished are added.
            now_ms: The current time.
        """
        self._previous, self._directories, self._now_ns = self._directories, {}, now_ms * 10**6
        self._areas = {}
        by_name: dict[str, list[str]] = {file.path: [] for file in listing.files}
        by_name |= {path: [] for path in (*self._vacated_paths(listing), *listing.targets)}
        follow_links(listing, logs)
        for number, log in logs.by_number.items():
            if log.name in by_name or not os.path.lexists(log.name):  # else the paths now exclude it
                by_name.setdefault(log.name, []).append(number)
        logs.begin_scan()
        logs.add_files(listing.files, done)
        origins: dict[str, tuple[str, int]] = {}
        found: dict[str, ListedFile] = {}

        def add(file: ListedFile, name: str, since: int) -> None:
            if file.path not in found:
                found[file.path], origins[file.path] = file, (name, since)
                number = logs.of_file(file)
                if number is not None and _is_finished(file, logs[number]):
                    done[file.path] = file
                logs.add_files([file], done)

        candidates = self._with_rotated_names(listing, logs, by_name)
        sinces = {name: _since(logs, numbers, candidates.get(name, ())) for name, numbers in by_name.items()}
        if STARTED_FIELD not in logs.position:
            # When a link moves, it inherits the target's `since`. That time must exclude the link's old files.
            for link, target in listing.targets.items():
                sinces[target] = max(sinces.get(target, 0), sinces[link])
            logs.position[STARTED_FIELD] = self._now_ns + 10**6  # the clock's value is rounded down
            logs.position.changed.add(STARTED_FIELD)
        for file in listing.files:
            origins[file.path] = file.path, sinces[file.path]
        missing, started = logs.missing(), logs.position[STARTED_FIELD]
        for name, files in candidates.items():
            numbers = by_name[name]
            was_rotated = len(numbers) != 1 or any(n in missing or logs[n].path != name for n in numbers)
            began = min([started, *(logs[n].written[0] + 1 for n in numbers if logs[n].written)])
            for file in files:
                # `since` reflects only the log's directory and its children.
                place = os.path.dirname(file.path)
                is_near = os.path.dirname(name) in (place, os.path.dirname(place))
                if self._is_rotated(
                    file, logs, numbers, max(sinces[name], 0 if is_near else began), was_rotated
                ):
                    add(file, name, sinces[name])
        for file, number in self._of_missing_logs(listing, logs, by_name):
            name = logs[number].name
            if not logs[number].written:  # it is unknown when the source began to read the log
                logs.edit(number).since = min(sinces[name], file.modified_ns)
            add(file, name, sinces[name])
        moves = {(log.name, log.path) for log in logs.by_number.values() if log.name != log.path}
        moves |= {(origins[path][0], path) for path in found}
        moved = {name for name, _ in moves}
        inodes = {file.inode for file in (*listing.files, *found.values())}  # a path has several spellings
        for name in (file.path for file in listing.files if done.get(file.path) != file):
            if name not in moved and not any(logs[n].last_mark.position for n in by_name[name]):
                for file in self._of_unread_log(name, listing, max(sinces[name], started), inodes):
                    add(file, name, sinces[name])
        for name, file in self._in_series(listing, {move for move in moves if move[0] in by_name}, found):
            if file.modified_ns >= max(sinces[name], started):
                add(file, name, sinces[name])
        logs.end_scan(origins, listing.links)
        return list(found.values())

    def moving_stems(self) -> set[str]:
        """Return the stems of the files that have been created, renamed or deleted since the scan listed them."""
        self._previous, self._directories = self._directories, {}
        stems: set[str] = set()
        for path, before in self._previous.items():
            if (after := self._list(path)) is not before:
                changed = before.inodes.items() ^ after.inodes.items()
                stems.update(stem for name, _ in changed for stem in (stem_of(name), *stems_in(name)))
        return stems

    def _vacated_paths(self, listing: Listing) -> Iterator[str]:
        """Yield the paths that would match, and of which only rotated files exist."""
        for home, patterns in listing.patterns.items():
            directory = self._list(home)
            for base in directory.rotated.keys() - directory.inodes.keys():
                if any(fnmatchcase(base, pattern) for pattern in patterns):
                    yield joined(home, base)

    def _with_rotated_names(
        self, listing: Listing, logs: Logs, by_name: Mapping[str, list[str]]
    ) -> dict[str, list[ListedFile]]:
        """Return the unlisted files whose names result from rotating each of the paths in `by_name`."""
        homes: dict[str, dict[str, str]] = {}
        archives: dict[str, set[str]] = {}
        for name, numbers in by_name.items():
            home, base = os.path.split(name)
            homes.setdefault(home, {})[base] = name
            for number in numbers:
                if logs[number].path != name:
                    archives.setdefault(home, set()).add(os.path.dirname(logs[number].path))
        found: dict[str, list[ListedFile]] = {}
        for home, names in homes.items():
            for path in sorted({home, *self._list(home).subdirectories, *archives.get(home, ())}):
                directory = self._list(path)
                for base in directory.rotated.keys() & names.keys():
                    if path == home or base not in directory.inodes:  # else they belong to that other log
                        paths = (other for other in directory.rotated[base] if other not in listing)
                        found.setdefault(names[base], []).extend(filter(None, map(listing.other_file, paths)))
        return found

    def _in_series(
        self, listing: Listing, moves: set[tuple[str, str]], found: Container[str]
    ) -> Iterator[tuple[str, ListedFile]]:
        """Yield each path from which a log has moved, with the files that are numbered like its destination."""
        for name, series in sorted({(name, series_of(path, name) or "") for name, path in moves}):
            place = os.path.dirname(series)
            if series and (
                place == os.path.dirname(name) or os.path.basename(name) not in self._list(place).inodes
            ):
                for path in self._list(place).named.get(stem_of(name), ()):
                    if (
                        path not in found
                        and series_of(path, name) == series
                        and (file := listing.other_file(path))
                    ):
                        yield name, file

    def _of_unread_log(
        self, name: str, listing: Listing, since: int, inodes: set[int]
    ) -> Iterator[ListedFile]:
        """Yield the rotated files of a path that has no content to search for, and warn about doubtful ones."""
        home, base = os.path.split(name)
        stem, extension = os.path.splitext(base)
        areas = [self._area(top) for top in (home, *_parents(home))]
        own_count = 2 * (base in self._list(home).inodes)  # in its own area, and in that of its real parent
        has_rival = sum(area.names[base] for area in areas) > own_count
        for path in sorted({path for area in areas for path in area.strays.get(stem, ())}):
            place, other = os.path.split(path)
            is_own = place == home or base not in self._list(place).inodes
            file = (
                listing.other_file(path) if is_own and series_of(path, name) and extension in other else None
            )
            if file is None or file.modified_ns < since or file.inode in inodes:
                continue
            if not has_rival and base in names_before_rotation(other):
                yield file
            elif path not in self._doubtful:
                self._doubtful.add(path)
                note(f"{path} may be a rotated file of {name}; to read it, add it to the paths")

    def _area(self, top: str) -> _Area:
        if top not in self._areas:
            area = self._areas[top] = _Area(Counter(), {})
            for directory in map(self._list, [top, *self._list(top).subdirectories]):
                area.names.update(directory.inodes.keys())
                owned = {
                    path
                    for base in directory.rotated.keys() & directory.inodes
                    for path in directory.rotated[base]
                }
                for stem, paths in directory.named.items():
                    area.strays.setdefault(stem, []).extend(path for path in paths if path not in owned)
        return self._areas[top]

    def _is_rotated(
        self, file: ListedFile, logs: Logs, numbers: list[str], since: int, was_rotated: bool
    ) -> bool:
        """Return whether a file with a rotated name comes from a path that the source has been reading."""
        own = logs.of_file(file)
        if own is not None and logs[own].path == file.path:
            return True
        if file.modified_ns < since:
            return False
        if was_rotated or file in self._unrelated:
            return was_rotated
        with suppress(OSError, StreamlogError):  # a truncation is invisible if the same first lines follow it
            if holds(file, logs[numbers[0]]):
                return True
            self._unrelated = {other for other in self._unrelated if other.path != file.path} | {file}
        return False

    def _of_missing_logs(
        self, listing: Listing, logs: Logs, by_name: Mapping[str, list[str]]
    ) -> Iterator[tuple[ListedFile, str]]:
        """Yield unlisted files together with the missing logs that they hold."""
        by_home: dict[str, list[str]] = {}
        for number in sorted(logs.missing(), key=int):
            log = logs[number]
            if log.name not in by_name:
                continue
            file = listing.other_file(log.path)
            if file is None or file.inode != log.inode:
                paths = (log.name, log.path, log.link) if log.link else (log.name,)
                for home in dict.fromkeys(map(os.path.dirname, paths)):
                    by_home.setdefault(home, []).append(number)
            elif not _is_finished(file, log) or self._now_ns // 10**6 - log.finished[2] < FOLLOW_MS:
                yield file, number
        for home, numbers in by_home.items():
            places = [home, *self._list(home).subdirectories]
            for parent in _parents(home):
                siblings = (path for path in self._list(parent).subdirectories if not _is_same(path, home))
                places += [parent, *siblings]
            for path in places:
                missing = logs.missing().intersection(numbers)
                if missing:
                    yield from self._search(path, path == home, missing, listing, logs)

    def _search(
        self, path: str, is_home: bool, numbers: set[str], listing: Listing, logs: Logs
    ) -> Iterator[tuple[ListedFile, str]]:
        """Yield the files of one directory that hold the given logs."""
        inodes = self._list(path).inodes
        by_inode = {logs[number].inode % INODES: number for number in numbers}
        by_stem: dict[str, list[str]] = {}
        for number in sorted(numbers, key=int):
            if is_home or os.path.basename(logs[number].name) not in inodes:
                by_stem.setdefault(stem_of(logs[number].name), []).append(number)
        for name, inode in inodes.items():
            related = [number for stem in stems_in(name) for number in by_stem.get(stem, ())]
            if is_home and name.endswith(COMPRESSED):
                related = sorted(numbers, key=int)
            if inode in by_inode:
                related.insert(0, by_inode[inode])
            file = listing.other_file(joined(path, name)) if related else None
            for number in related:
                if file is not None and _may_hold(file, logs, number):
                    yield file, number

    def _list(self, path: str) -> _Directory:
        if path not in self._directories:
            try:
                modified_ns = os.stat(path or os.curdir).st_mtime_ns
                directory = self._previous.get(path)
                if directory is None or directory.modified_ns != modified_ns:
                    directory = _read(path, modified_ns if self._now_ns - modified_ns > TICK_NS else None)
            except OSError:
                directory = _Directory(None, {}, [], {}, {})
            self._directories[path] = directory
        return self._directories[path]


def _read(path: str, modified_ns: int | None) -> _Directory:
    directory = _Directory(modified_ns, {}, [], {}, {})
    prefix = joined(path, "")
    with os.scandir(path or os.curdir) as entries:
        for entry in sorted(entries, key=lambda entry: entry.name):
            if entry.name[0] == ".":
                continue
            if entry.is_dir(follow_symlinks=False):
                directory.subdirectories.append(prefix + entry.name)
            elif entry.is_file(follow_symlinks=False):
                directory.inodes[entry.name] = entry.inode()
                for name in names_before_rotation(entry.name):
                    directory.rotated.setdefault(name, []).append(prefix + entry.name)
                for name in stems_in(entry.name) if any(map(str.isdecimal, entry.name)) else ():
                    directory.named.setdefault(name, []).append(prefix + entry.name)
    return directory


def _is_finished(file: ListedFile, log: Log) -> bool:
    return log.path == file.path and log.finished[:2] == (file.modified_ns, file.size)


def _parents(path: str) -> list[str]:
    """Return a directory's parent. A link to a directory has that of its target as well."""
    spellings = [path, real_path(path)] if os.path.islink(path) else [path]
    parents = [with_slashes(os.path.normpath(joined(spelling, os.pardir))) for spelling in spellings]
    return parents[:1] if _is_same(parents[0], parents[-1]) else parents


def _is_same(path: str, other: str) -> bool:
    return os.path.realpath(path) == os.path.realpath(other)


def _since(logs: Logs, numbers: list[str], files: Iterable[ListedFile]) -> int:
    """Return the time from which a path's rotated files are read. Those that exist at first are left out."""
    known = [since for number in numbers if (since := logs[number].since) is not None]
    if known:
        return min(known)
    if not numbers and STARTED_FIELD in logs.position:  # the path has appeared since the first scan
        return int(logs.position[STARTED_FIELD])
    since = max((file.modified_ns + 1 for file in files), default=0)
    for number in numbers:
        logs.edit(number).since = since
    return since


def _may_hold(file: ListedFile, logs: Logs, number: str) -> bool:
    """Return whether an unlisted file holds a missing log."""
    log = logs[number]
    is_named = stem_of(log.name) in stems_in(file.path)
    if logs.of_file(file) not in (None, number) or file.modified_ns < (log.written or (0,))[0] - TICK_NS:
        return False
    if not log.last_mark.position:  # there is no content to compare, and inodes are reused
        return is_named and file.inode == log.inode
    if file.inode != log.inode and not is_named and not file.path.endswith(COMPRESSED):
        return False
    try:
        return logs.may_hold(file, number)
    except OSError, StreamlogError:
        return False
