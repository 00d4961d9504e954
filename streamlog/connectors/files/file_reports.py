"""Warnings about the files of a source, and the list of files and lines that it has skipped."""

from __future__ import annotations

from collections import deque
from collections.abc import Container
from typing import Final

from streamlog.runtime import WARNING, Logger

SKIPPED_FIELD: Final = "streamlog.skipped"
"""The position field that lists what the latest run skipped, for `streamlog connect status`."""
LISTED_MAX: Final = 100
"""The number of entries in a status. The log names all of them."""
WARNINGS_MAX: Final = 10_000
"""The number of warnings that are remembered in order to suppress repeats."""


class Reports:
    """Log each problem once, and keep track of the input that was not copied.

    A skipped file is listed until it is read successfully or disappears. A skipped line stays listed.
    """

    def __init__(self) -> None:
        self._files: dict[str, str] = {}
        self._unlogged: set[str] = set()
        self._lines: deque[str] = deque(maxlen=LISTED_MAX)
        self._line_count = 0
        self._warnings: set[tuple[str, str]] = set()
        self._logger = Logger("streamlog.connectors")

    @property
    def count(self) -> int:
        """The number of skipped files and lines."""
        return len(self._files) + self._line_count

    def summary(self) -> list[str]:
        """Describe the skipped files and lines. This may be called from any thread."""
        found = [*list(self._files.values())[:LISTED_MAX], *self._lines.copy()][:LISTED_MAX]
        others = self.count - len(found)
        return [*found, f"{others} more, which are named in the log"] if others > 0 else found

    def warn(self, path: str, text: str, once_per_source: bool = False) -> None:
        """Log a warning about a file whose content is still copied."""
        key = ("" if once_per_source else path, text)
        if key not in self._warnings:
            if len(self._warnings) >= WARNINGS_MAX:
                self._warnings.clear()
            self._warnings.add(key)
            self._logger.log(WARNING, "%s %s", path, text)

    def skip_line(self, origin: str, reason: str) -> None:
        """Report a line that is not copied."""
        self._lines.append(f"{origin}: {reason}")
        self._line_count += 1
        self._logger.log(WARNING, "skipped %s: %s", origin, reason)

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
            self._logger.log(WARNING, "skipped %s", description)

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
