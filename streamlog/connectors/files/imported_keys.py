"""Find the files from which a topic has received some keys.

A short run searches the topic for each batch. A longer one copies the topic's keys to a temporary SQLite database,
which also has the keys of the run. So the result is exact, and needs no more memory for a large topic.
"""

import sqlite3
from collections.abc import Iterator
from contextlib import closing
from itertools import groupby, repeat
from typing import Final

from streamlog.client.reading.log_follower import LogFollower, stable_ranges
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.columns import Columns

SEARCHES_MAX: Final = 4
"""The number of batches for which the topic is searched before its keys are copied."""
_PARAMETERS_MAX: Final = 500


class ImportedKeys:
    """The keys that a topic had when this object was created, and those that were added since.

    Attributes:
        database: Its context manager makes a sequence of calls atomic.
        has_repeats: Whether the topic has a key twice from one path. This is known once `find` has found one of its keys.
    """

    def __init__(self, cluster: Cluster, topic: str) -> None:
        self._cluster = cluster
        self._topic = topic
        with closing(LogFollower(cluster, topic)) as follower:
            ranges = stable_ranges(follower.views()[1])
        self._unloaded = [(number, offsets) for number, offsets in ranges.items() if offsets]
        self._searches_left = SEARCHES_MAX
        self._paths: list[bytes | None] = []
        """The path of each file by number. A path has one for the topic's records, and one for each version read."""
        self.has_repeats = False
        self.database = sqlite3.connect("", check_same_thread=False)
        self.database.execute("CREATE TABLE keys (key, file, PRIMARY KEY (key, file)) WITHOUT ROWID")

    def new_file(self, path: bytes | None) -> int:
        """Return the number for the keys of another file."""
        self._paths.append(path)
        return len(self._paths) - 1

    def add(self, file: int, keys: list[bytes]) -> bool:
        """Add the next keys of a file. Return False if it repeats one."""
        added = 0
        for some in _parts_of(keys):  # this is several times faster than `executemany`
            rows = ",".join([f"(?,{file})"] * len(some))
            added += self.database.execute(f"INSERT OR IGNORE INTO keys VALUES {rows}", some).rowcount
        return added == len(keys)

    def find(self, file: int, keys: list[bytes]) -> list[tuple[bytes, bytes | None]]:
        """Return those of the keys that other files have, each with the path of such a file."""
        if self._unloaded:
            self._searches_left -= 1
            wanted = set(keys)
            if self._searches_left < 0 or not all(
                wanted.isdisjoint(part.keys or ()) for part in self._parts("key")
            ):
                self._load()
        found = []
        for some in _parts_of(keys) if len(self._paths) > 1 else ():
            query = f"SELECT key, file FROM keys WHERE file <> ? AND key IN ({','.join('?' * len(some))})"
            found += [(key, self._paths[other]) for key, other in self.database.execute(query, [file, *some])]
        return found

    def keys_from(self, path: bytes) -> Iterator[bytes]:
        """Yield the keys of all versions of a file."""
        self._load()
        files = ",".join(str(file) for file, own in enumerate(self._paths) if own == path)
        return (key for (key,) in self.database.execute(f"SELECT key FROM keys WHERE file IN ({files})"))

    def _load(self) -> None:
        files: dict[bytes | None, int] = {}
        with self.database:
            for part in self._parts("key", "headers"):
                rows = zip(part.headers or repeat(()), part.keys or (), strict=False)
                for headers, run in groupby(rows, lambda row: row[0]):
                    path = dict(headers).get("file")
                    if path not in files:
                        files[path] = self.new_file(path)
                    if not self.add(files[path], [key for _, key in run if key is not None]):
                        self.has_repeats = True
        self._unloaded = []

    def _parts(self, *fields: str) -> Iterator[Columns]:
        with closing(LogFollower(self._cluster, self._topic)) as follower:
            yield from follower.read_spans(self._unloaded, frozenset(fields))


def _parts_of(keys: list[bytes]) -> Iterator[list[bytes]]:
    """Divide keys into the parameters of several statements."""
    return (keys[start : start + _PARAMETERS_MAX] for start in range(0, len(keys), _PARAMETERS_MAX))
