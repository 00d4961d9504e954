"""Warnings about the files of a source, and the list of files and lines that it has skipped."""

from __future__ import annotations

from collections import deque
from collections.abc import Container
from typing import Final

from streamlog import pitfalls
from streamlog.runtime import WARNING, Logger

SKIPPED_FIELD: Final = "streamlog.skipped"
"""The position field that lists what the latest run skipped, for `streamlog connect status`."""
LISTED_MAX: Final = 100
"""The number of entries in a status. The log names all of them."""


def warn_of_content(path: str, problem: str) -> None:
    """Warn that a file may not be read as its owner expects. `problem` continues a sentence that names it."""
    pitfalls.warn("file-misread", f"{path} {problem}", "its records may not be what you expect")


def warn_of_new_export(path: str, effect: str, has_key: bool, has_row_keys: bool = False) -> None:
    """Warn that a file of rows was replaced, while the topic keeps the earlier ones.

    Appending corrects rows only with `has_row_keys`, which means that the keys are known to identify them.
    """
    if not pitfalls.is_ignored("log-lines-lost"):  # programs know this warning by that name too
        remedy = (
            f"To correct or delete rows, import all current files{'' if has_key else ' into a new topic'} with "
            f"--replace (replace=True). If the file has only new{' or corrected' if has_row_keys else ''} rows, "
            "add --append (append=True)"
        )
        pitfalls.warn("import-keeps-old-rows", f"{path} was replaced", effect, count=0, remedy=remedy)


def _log_skipped(description: str) -> None:
    """Log a skipped file or line. Unlike other warnings, they are all named, so that they can be recovered."""
    origin, _, reason = description.partition(": ")
    warning = "input-skipped", f"skipped {origin}", reason or "it cannot be read"
    if not pitfalls.is_ignored(warning[0]):
        pitfalls.record(*warning, count=0)
        Logger(pitfalls.LOGGER).log(WARNING, "%s", pitfalls.describe(*warning))


class Reports:
    """Log and keep track of the input that was not copied.

    A skipped file is listed until it is read successfully or disappears. A skipped line stays listed.
    """

    def __init__(self) -> None:
        self._files: dict[str, str] = {}
        self._unlogged: set[str] = set()
        self._lines: deque[str] = deque(maxlen=LISTED_MAX)
        self._line_count = 0

    @property
    def count(self) -> int:
        """The number of skipped files and lines."""
        return len(self._files) + self._line_count

    def summary(self) -> list[str]:
        """Describe the skipped files and lines. This may be called from any thread."""
        listed = [*list(self._files.values())[:LISTED_MAX], *self._lines.copy()][:LISTED_MAX]
        others = self.count - len(listed)
        return [*listed, f"{others} more, which are named in the log"] if others > 0 else listed

    def skip_line(self, origin: str, reason: str) -> None:
        """Report a line that is not copied."""
        self._lines.append(f"{origin}: {reason}")
        self._line_count += 1
        _log_skipped(f"{origin}: {reason}")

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

    def flush(self) -> None:
        """Log the skipped files that have not been logged yet."""
        for path in sorted(self._unlogged):
            self.skip_file(path, self._files[path])
