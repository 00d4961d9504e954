"""Clients that use the rows of a table as registers, and the check that their history is linearizable.

Every stored value names the call that wrote it, so the check needs no search. The log gives the order of the writes,
and each `get` follows the write that it returned. A history is linearizable if that order agrees with real time,
and each `update` has replaced the value that its function was given.
"""

import os
from dataclasses import dataclass
from math import inf
from unittest import mock

from streamlog.broker.partitions import row_conditions
from tests.support.with_index import VARIABLE

KEYS = ("a", "b", "d")
ABSENT = "absent"


class NotLinearizableError(AssertionError):
    pass


@dataclass
class Version:
    name: str
    replaces: str | None = None
    """The version that the function of an `update` was given."""


@dataclass
class Call:
    kind: str
    key: str
    name: str
    started: float
    ended: float | None = None
    """A call that was killed may take effect at any later time, or never."""
    result: Version | None = None


def declare(cluster, replicas):
    return cluster.declare_topic(
        "registers",
        key=str,
        value=Version,
        table=True,
        partitions=2,
        replication_factor=replicas,
        index=VARIABLE in os.environ,
        min_compaction_lag_ms=86_400_000,  # the check reads every version
    )


def without_condition():
    """Make leaders accept every update that does not only claim its key."""
    return mock.patch.object(row_conditions, "_is_unchanged", lambda broker, turn, read: True)


def random_call(rng, name, now):
    return Call(rng.choice(("get", "get", "write", "update", "update")), rng.choice(KEYS), name, now)


def perform(table, call, pause):
    """Make a call and return its result. `pause` gives other clients time to interfere with an update."""

    def replace(current):
        pause()
        return Version(call.name, current.name)

    if call.kind == "get":
        return table.get(call.key, Version(ABSENT))
    if call.kind == "update":
        return table.update(call.key, replace, default=Version(ABSENT))
    table.write(Version(call.name), key=call.key)
    return Version(call.name)


def check(table, calls):
    for key in KEYS:
        stored = [record.value for record in table.read(key=key)]
        check_register(stored, [call for call in calls if call.key == key])


def check_register(stored, calls):
    versions = [Version(ABSENT), *stored]
    positions = {ABSENT: 0}
    for previous, version in zip(versions, stored, strict=False):
        if version.name in positions:
            raise NotLinearizableError(f"{version} was applied twice")
        if version.replaces not in (None, previous.name):
            raise NotLinearizableError(f"{version} has overwritten {previous}")
        positions[version.name] = len(positions)

    order = []
    for call in calls:
        position = positions.get((call.result or call).name)
        if call.result is not None and (position is None or versions[position] != call.result):
            raise NotLinearizableError(f"the result of {call} is not stored")
        if position is not None:
            order.append(((position, call.kind == "get", call.started), call))

    latest_start = -inf
    for _, call in sorted(order, key=lambda entry: entry[0]):
        if call.ended is not None and call.ended < latest_start:
            raise NotLinearizableError(f"{call} had ended before the start of a call that precedes it")
        latest_start = max(latest_start, call.started)
