"""The events of a history, and the append-only file that holds them across kills."""

import os
from collections import defaultdict

import msgspec


class Event(msgspec.Struct, array_like=True, tag=True):
    """Something that a client observed."""


class Started(Event):
    """A child process has opened the cluster."""


class Acknowledged(Event):
    topic: str
    partition: int
    offset: int
    value: str


class Committing(Event):
    """Recorded before a commit is requested. A transaction without this event must be aborted."""

    transaction: str
    record_count: int


class Committed(Event):
    transaction: str


class Aborted(Event):
    transaction: str


class Polled(Event):
    """Records of one partition. Successive events of one reader must continue without a gap, unless `may_rewind`."""

    reader: str
    isolation_level: str
    topic: str
    partition: int
    records: list[tuple[int, str]]
    may_rewind: bool = False


class OffsetCommitted(Event):
    topic: str
    partition: int
    offset: int


class Fault(Event):
    name: str
    broker: int


class Failed(Event):
    """A client call raised a `StreamlogError`, which faults make legitimate."""

    actor: str
    error: str


class Crashed(Event):
    """A client call raised any other exception."""

    traceback: str


AnyEvent = (
    Started
    | Acknowledged
    | Committing
    | Committed
    | Aborted
    | Polled
    | OffsetCommitted
    | Fault
    | Failed
    | Crashed
)


class Recorder:
    """Appends events without buffering, so that SIGKILL loses at most the one being written."""

    def __init__(self, path):
        self._descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND)

    def record(self, event):
        # The newline comes first to separate this event from one that the previous process left incomplete.
        os.write(self._descriptor, b"\n" + msgspec.json.encode(event))


class History:
    """Events by type: `history[Polled]` lists the polls in the order in which they were recorded."""

    def __init__(self, events):
        self._by_type = defaultdict(list)
        for event in events:
            self._by_type[type(event)].append(event)

    def __getitem__(self, kind):
        return self._by_type[kind]


def read_events(path, start=0):
    """Yield the complete events of a history file, from byte `start`."""
    decode = msgspec.json.Decoder(AnyEvent).decode
    with open(path, "rb") as file:
        file.seek(start)
        for line in file:
            try:
                yield decode(line)
            except msgspec.DecodeError:
                continue  # truncated by a kill


class PartitionLog(msgspec.Struct):
    """The values of a partition by offset, as read at each isolation level."""

    topic: str
    partition: int
    read_uncommitted: dict[int, str]
    read_committed: dict[int, str]


class FinalState(msgspec.Struct):
    """The contents of the cluster after the last kill."""

    logs: list[PartitionLog]
    group_offsets: list[tuple[str, int, int]]
