"""Archives of work that a release left half done, and the date at which to resume it."""

import os
import sqlite3
import zipfile
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, closing, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import streamlog
from streamlog import Cluster
from streamlog.testing import MovingClock
from tests.promises.directories import pack

START_MS = 1_767_607_200_000
"""2026-01-05 10:00 UTC. Clusters are opened on this day, so retention deletes nothing however old an archive is."""
HOUR_MS = 3_600_000
WITHOUT_DESCRIPTIONS = ("4654d721",)
"""The releases whose event stores and imports did not describe their topics."""


def open_after(hours: int, **options: Any) -> AbstractContextManager[Cluster]:
    """Open `data` in the current directory, with the clock set to some hours after `START_MS`."""
    clock = MovingClock()
    clock.set_wall_ms(START_MS + hours * HOUR_MS)
    return streamlog.open("data", runtime=clock.runtime(), **options)


def execute(path: str, statement: str) -> list[tuple[Any, ...]]:
    """Execute and commit a statement in a SQLite database, and return its rows."""
    with closing(sqlite3.connect(path)) as database, database:
        return database.execute(statement).fetchall()


@contextmanager
def scratch_directory() -> Iterator[Path]:
    """Make an empty directory the current one. Relative paths keep an archive portable."""
    previous = os.getcwd()
    with TemporaryDirectory() as scratch:
        os.chdir(scratch)
        try:
            yield Path(scratch)
        finally:
            os.chdir(previous)


def write_archive(archive: Path, start: Callable[[], object]) -> None:
    """Call `start` in an empty directory and save what it writes."""
    with scratch_directory() as scratch:
        start()
        pack(scratch, archive)


def extract(archive: Path, directory: Path) -> None:
    with zipfile.ZipFile(archive) as packed:
        packed.extractall(directory)


def archives(name: str) -> list[Path]:
    """Return the archives of this name, one for each release that has the feature."""
    return sorted(Path(__file__).parent.glob(f"*/{name}.zip"))
