"""The values of a share group's public API."""

from __future__ import annotations

import msgspec

from streamlog.record import K_co, Record, V_co


class Job(Record[K_co, V_co], frozen=True):
    """A `Record` that a share group has delivered.

    Attributes:
        delivery_count: The number of this attempt, starting at 1.
    """

    delivery_count: int = 1


class QueueStatus(msgspec.Struct, frozen=True):
    """The jobs of a share group, by state. A figure that the cluster does not report is `None`.

    Attributes:
        waiting: The jobs that a consumer could start now. Beyond the first megabyte of a partition's backlog,
            and from an open transaction on, offsets are counted, which include transaction markers.
        running: The jobs that consumers hold.
        delayed: The jobs that are scheduled for later or wait for the end of their backoff.
        dead: The jobs that were ever rejected or reached the delivery limit.
        oldest_age: The age in seconds of the oldest unfinished job in the topics, or `None` if there is none.
        members: The number of consumers.
    """

    waiting: int
    running: int | None
    delayed: int
    dead: int | None
    oldest_age: float | None
    members: int
