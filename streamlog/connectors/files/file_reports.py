"""Messages about the files of a source, and the list of the files that it has skipped."""

from collections.abc import Container
from typing import Final

from streamlog import pitfalls
from streamlog.runtime import WARNING, Logger

SKIPPED_FIELD: Final = "streamlog.skipped"
"""The position field that lists what the latest run skipped, for `streamlog connect status`."""
LISTED_MAX: Final = 100
"""The number of entries in a status. The log names all of them."""
_KIND_CHARACTERS: Final = 32


def note(message: str) -> None:
    """Log something that the user may want to know, although no input is lost or changed by it."""
    Logger("streamlog.connectors").log(WARNING, "%s", message)


def _log_skipped(description: str) -> None:
    """Log a skipped file. Unlike other warnings, they are all named, so that they can be recovered."""
    origin, _, reason = description.partition(": ")
    warning = "input-skipped", f"skipped {origin}", reason or "it cannot be read"
    if not pitfalls.is_ignored(warning[0]):
        pitfalls.record(*warning, count=0)
        Logger(pitfalls.LOGGER).log(WARNING, "%s", pitfalls.describe(*warning))


class Reports:
    """Log and keep track of the input that was not copied.

    A skipped file is listed until it is read successfully or disappears.
    """

    def __init__(self) -> None:
        self._files: dict[str, str] = {}
        self._unlogged: set[str] = set()
        self.is_silent = False
        """Whether `note` logs nothing."""
        self._noted: dict[str, set[str]] = {}

    @property
    def count(self) -> int:
        """The number of skipped files."""
        return len(self._files)

    def summary(self) -> list[str]:
        """Describe the skipped files. This may be called from any thread."""
        listed = list(self._files.values())[:LISTED_MAX]
        others = self.count - len(listed)
        return [*listed, f"{others} more, which are named in the log"] if others > 0 else listed

    def note(self, path: str, predicate: str) -> None:
        """Log a message about a file, unless one that begins in the same way was logged for it."""
        noted = self._noted.setdefault(path, set())
        if (kind := predicate[:_KIND_CHARACTERS]) not in noted and not self.is_silent:
            noted.add(kind)
            note(f"{path} {predicate}")

    def skip_file(self, path: str, description: str, may_recover: bool = False) -> None:
        """Report a file that cannot be read.

        If it `may_recover`, for example because it is still being compressed, it is listed but not logged
        until it is reported again without that flag, or until `flush`.
        """
        if self._files.get(path) != description:
            self._files[path] = description
            self._unlogged.add(path)
        if not may_recover and path in self._unlogged:
            self._unlogged.remove(path)
            _log_skipped(description)

    def clear_file(self, path: str) -> None:
        """Remove a file from the list."""
        self._files.pop(path, None)
        self._unlogged.discard(path)

    def keep_files(self, existing: Container[str]) -> None:
        """Remove the files that no longer exist from the list."""
        for path in [path for path in self._files if path not in existing]:
            self.clear_file(path)
        self._noted = {path: noted for path, noted in self._noted.items() if path in existing}

    def flush(self) -> None:
        """Log the skipped files that have not been logged yet."""
        for path in sorted(self._unlogged):
            self.skip_file(path, self._files[path])
