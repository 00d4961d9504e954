"""List the files that paths, directories and glob patterns refer to, and those that cannot be listed."""

import errno
import os
import sys
from collections import deque
from collections.abc import Callable, Iterable
from functools import cache
from glob import escape, glob, has_magic
from itertools import dropwhile
from stat import S_ISDIR, S_ISLNK, S_ISREG, S_ISSOCK
from typing import Final, NamedTuple

from streamlog.connectors.files.file_names import is_log_path, rotation_rank
from streamlog.files.dated_names import DatedName

INODES: Final = 1 << 64
"""An upper bound on inode numbers, used to combine a device and an inode into one integer."""
BROKEN_LINK: Final = "it is a broken symbolic link"


class ListedFile(NamedTuple):
    """A regular file. Instances compare equal until the file changes."""

    modified_ns: int
    path: str
    inode: int
    size: int
    encoding: str | None = None
    """The encoding from which its content is converted when it is opened."""


def with_slashes(path: str) -> str:
    """Separate a path with slashes, also on Windows, so that a file has one spelling in positions and headers."""
    return path.replace(os.sep, "/")


def joined(directory: str, name: str) -> str:
    return with_slashes(os.path.join(directory, name))


def real_path(path: str) -> str:
    """Resolve the links in a path. A relative path stays relative if it leads to the working directory or below."""
    real = os.path.realpath(path)
    if not os.path.isabs(path):
        real = os.path.join(real, "").removeprefix(os.path.join(os.getcwd(), "")).rstrip(os.sep)
    return with_slashes(real)


def reading_order(file: ListedFile) -> tuple[int, str]:
    """Sort by modification time, then by path, with a rotated `app.log.1` before `app.log`.

    File times are coarse, so both have the same time just after a rotation.
    """
    return file.modified_ns, file.path + chr(sys.maxunicode)


def in_date_order(files: list[ListedFile]) -> list[ListedFile]:
    """Sort the files whose paths differ only in their dates. Each such series keeps its positions in the list."""
    names = [DatedName.of(file.path) for file in files]
    by_series: dict[str, deque[ListedFile]] = {}
    for name, file in sorted(zip(names, files, strict=True), key=lambda pair: pair[0].dates):
        by_series.setdefault(name.series, deque()).append(file)
    return [by_series[name.series].popleft() for name in names]


def in_rotation_order(files: list[ListedFile], name_of: Callable[[ListedFile], str]) -> list[ListedFile]:
    """Sort the files of each log by their names, since compression gives old lines a new modification time.

    Each log keeps its positions in the list. `name_of` returns the path that a file is known to have had.
    """
    by_log: dict[tuple[str, str], list[tuple[tuple[int, ...], int]]] = {}
    for index, file in enumerate(files):
        _, rank = rotation_rank(os.path.basename(file.path))
        by_log.setdefault(log_of(file, name_of), []).append((rank, index))
    ordered = list(files)
    for (_, original), ranked in by_log.items():
        # The numbers of part-1 and part-2 do not come from rotation.
        if is_log_path(original) or any(os.path.basename(name_of(files[at])) == original for _, at in ranked):
            for (_, position), (_, index) in zip(ranked, sorted(ranked), strict=True):
                ordered[position] = files[index]
    return ordered


def next_in_rotation(
    file: ListedFile, files: Iterable[ListedFile], name_of: Callable[[ListedFile], str]
) -> ListedFile | None:
    """Return the first file with content that follows a file of the same log, among files in rotation order."""
    log = log_of(file, name_of)
    later = dropwhile(lambda other: other != file, files)
    return next(
        (other for other in later if other != file and other.size and log_of(other, name_of) == log), None
    )


def log_of(file: ListedFile, name_of: Callable[[ListedFile], str]) -> tuple[str, str]:
    """Return the directory and the name that a file had before rotation."""
    return os.path.dirname(name_of(file)), rotation_rank(os.path.basename(file.path))[0]


class Listing:
    """One scan of the file system. Hidden files are included only if they are named explicitly.

    Attributes:
        files: Each matching file once, the oldest first.
        unreadable: The reason for each path that matches but is not in `files`.
        linked_directories: Symbolic links to directories that were found in a directory and not followed.
        unmatched: The given paths and patterns that match nothing.
        patterns: For each directory, the patterns of the names that would match in it.
        targets: The target of each resolved link. It replaces the link in `files`, unless it does not exist.
        links: The first matching path that leads to each of those targets.
    """

    def __init__(
        self,
        paths: list[str],
        hidden: str = ".",
        resolves: Callable[[str], bool] = lambda _: False,
        encoding: str | None = None,
    ) -> None:
        """Scan the file system.

        Args:
            paths: Files, directories and glob patterns.
            hidden: In directories, names that begin with one of these characters are left out.
            resolves: Returns whether a symbolic link to a file is listed under the path of its target.
            encoding: See `ListedFile.encoding`.
        """
        self._encoding = encoding
        self._hidden = hidden
        self._resolves = resolves
        self.targets: dict[str, str] = {}
        self.links: dict[str, str] = {}
        self._unresolved: set[str] = set()
        self.unreadable: dict[str, str] = {}
        self.linked_directories: list[str] = []
        self.unmatched: list[str] = []
        self.patterns: dict[str, list[str]] = {}
        self._files: dict[str, ListedFile] = {}
        self._devices: dict[int, int] = {}
        for given in map(with_slashes, paths):
            parent, name = os.path.split(given)
            if has_magic(given) and not os.path.exists(given):
                matches = sorted(map(with_slashes, glob(given, recursive=True)))
                self._check_parents(given)
                for directory in glob(os.path.join(parent, ""), recursive=True) if has_magic(parent) else ():
                    self.patterns.setdefault(with_slashes(os.path.dirname(directory)), []).append(name)
                self.patterns.setdefault(parent, []).append(name)
            else:
                matches = [given]
                self.patterns.setdefault(parent, []).append(escape(name))
            if not sum([self._add(path) for path in matches]):
                self.unmatched.append(given)
        if self._unresolved:
            self._resolve_links()
        self.files = sorted(self._files.values(), key=reading_order)

    def __contains__(self, path: str) -> bool:
        return path in self._files

    def other_file(self, path: str) -> ListedFile | None:
        """Describe a regular file that is not in the listing, or return None if there is none at `path`."""
        try:
            status = os.lstat(path)
        except OSError:
            return None
        return self._describe(path, status) if S_ISREG(status.st_mode) and path not in self else None

    def _describe(self, path: str, status: os.stat_result) -> ListedFile:
        inode = status.st_ino
        if self._devices.setdefault(inode, status.st_dev) != status.st_dev:  # inodes are per device
            inode += status.st_dev * INODES
        return ListedFile(status.st_mtime_ns, path, inode, status.st_size, self._encoding)

    def _add(self, path: str) -> bool:
        """Add a file, or the files below a directory. Return whether the path exists."""
        is_link = False
        try:
            status = os.stat(path, follow_symlinks=False)
            is_link = S_ISLNK(status.st_mode)
            if is_link:
                status = os.stat(path)
        except FileNotFoundError, NotADirectoryError:
            if is_link and self._resolves(path):
                self._unresolved.add(path)
            if is_link:
                self.unreadable[path] = BROKEN_LINK
            return is_link
        except OSError as error:
            self.unreadable[path] = reason_of(error)
            return True
        if S_ISREG(status.st_mode) and is_link and self._resolves(path):
            self._unresolved.add(path)
        elif S_ISREG(status.st_mode):
            self._files[path] = self._describe(path, status)
        elif S_ISDIR(status.st_mode):
            self._add_directory(path)
        elif not S_ISSOCK(status.st_mode):
            self.unreadable[path] = "it is not a regular file; use `streamlog produce` for pipes and devices"
        return True

    def _resolve_links(self) -> None:
        """Add the targets of the links. One in a directory that is listed anyway gets that directory's spelling."""
        directories = {*self.patterns, *map(os.path.dirname, (*self._files, *self._unresolved))}
        spellings = {os.path.realpath(path): path for path in sorted(directories)}
        real_directory = cache(os.path.realpath)
        for link in sorted(self._unresolved):
            directory, name = os.path.split(real_path(link))
            directory = spellings.get(real_directory(directory), directory)
            target = joined(directory, name)
            if self._add_target(link, target):
                self.targets[link] = target
                self.patterns.setdefault(directory, []).append(escape(name))

    def _add_target(self, link: str, target: str) -> bool:
        """Add the file that a link leads to. Return False if it has to be opened through the link."""
        first_path = min(link, target) if target in self._files else link
        # Rotation can replace the target between two calls. A link in /proc, however, never matches its target.
        for _ in range(3):
            linked, status = _status_of(link), _status_of(target)
            if linked is None or (status is not None and os.path.samestat(linked, status)):
                break
        else:
            assert linked is not None
            self._files[link] = self._describe(link, linked)
            return False
        self.links.setdefault(target, first_path)
        if linked is None:
            self.unreadable[link] = BROKEN_LINK
        else:
            self.unreadable.pop(link, None)
            self._files[target] = self._describe(target, linked)
        return True

    def _add_directory(self, top: str) -> None:
        def report(error: OSError) -> None:
            if not isinstance(error, FileNotFoundError):
                self.unreadable[error.filename] = reason_of(error)

        for directory, directories, names in os.walk(top, onerror=report):
            directories[:] = [name for name in directories if name[0] not in self._hidden]
            paths = (joined(directory, name) for name in directories)
            self.linked_directories += filter(os.path.islink, paths)
            prefix = joined(directory, "")
            for name in sorted(names):
                if name[0] not in self._hidden:
                    self._add(prefix + name)

    def _check_parents(self, pattern: str) -> None:
        """Find the directories that a pattern needs but may not search, which `glob` omits silently."""
        parent, name = os.path.split(pattern)
        while parent and parent != pattern:
            mode = os.R_OK | os.X_OK if has_magic(name) else os.X_OK
            searched = pattern if name == "**" else parent
            for path in glob(searched, recursive=True):
                if os.path.isdir(path) and not os.access(path, mode):
                    self.unreadable[path.rstrip(os.sep)] = os.strerror(errno.EACCES)
            pattern = parent
            (parent, name) = os.path.split(parent)


def _status_of(path: str) -> os.stat_result | None:
    try:
        return os.stat(path)
    except OSError:
        return None


def reason_of(error: Exception) -> str:
    """Return an error's message, without the number and file name that an `OSError` adds."""
    return getattr(error, "strerror", None) or str(error) or type(error).__name__
