"""The interface shared by all state machines: events in, decisions out, no I/O (sans-I/O).

    event ---> handle(event, now_ms) ---> Decision( records,  changes,  replies )
                 (no side effects)                     |         |         |
                                                       v         |         |
                        the turn appends the records and commits |         |
                                                                 v         |
                                                          apply(decision)  |
                                           (the only mutator, idempotent)  v
                                                               replies are sent last, by token

A machine owns one piece of state, such as a group, a transaction or the cluster image. It never writes,
blocks, reads a clock or generates random numbers. It receives the time as `now_ms`, and returns data to store
as records and responses as `(token, value)` pairs. The same machine can therefore run in a broker's turn, in
the simulator and in a ten-line test.

The host is the code that runs a machine and performs its I/O. A turn is one round of request processing in a
broker (see docs/internals/turns.md). A token is a number that identifies a request.

Invariants (the host relies on them; `tests/core/group/test_group_machine.py` checks them for groups):
 1. `handle` and `on_deadline` have no side effects, so a decision can safely be discarded.
 2. `apply` is idempotent: applying a turn's decisions again in the same order gives the same state. This is
    needed because a turn can be interrupted between the commit and the end of `apply`.
 3. The state that `replay` builds from the records equals the durable part of the state that `apply` built
    from the decisions.
 4. The host may submit a request again with the same token, while the request is parked (waiting for a later
    decision) or just after it was answered.
 5. The order of everything in a decision depends only on the events.

When a turn handles several events, each must see the effects of the earlier ones before anything is
committed. The host calls `fork()`, applies each decision to the fork as it is made, and discards the fork.
After the commit it applies the decisions to the original machine.

`Machine` defines the interface, with defaults for a machine that has no deadlines. `broker.coordinators`
hosts the machines.

Sources: Kafka CoordinatorRuntime, CoordinatorResult (decide -> records -> replay); etcd raft Ready (effects
as data).
Not implemented: machines whose replies depend on other machines. The host parks such requests.
"""

from collections.abc import Iterable, Mapping
from enum import Enum
from typing import Any, Final

import msgspec

from streamlog.errors import StreamlogError

Key = bytes
type Value = bytes | None
type Reply = tuple[int, object | StreamlogError]
"""A request's token and its response, which is a reply Struct or an error."""
IMMEDIATE_TOKEN: Final = 0
"""The token used with machines that never park a request."""


class Decision[ChangeT](msgspec.Struct):
    """The effects of an event. The host appends, commits, applies and replies, in that order."""

    records: list[tuple[Key, Any]]
    """The key-value pairs to store. A value of None is a tombstone.

    The host encodes values that are not yet bytes when it writes them. If a turn produces several values for
    one key, only the last is encoded.
    """
    changes: list[ChangeT]
    """The state changes to apply once the records are committed.

    They cover both the contents of the records and state that is never stored (sessions, parked requests).
    """
    replies: list[Reply]
    """The responses. They are sent last, so a response implies that the records are committed."""
    producer: tuple[int, int] | None = None
    """The producer id and epoch, if the records are transactional and take effect with a commit marker."""
    uses_reserve: bool = False
    """Whether the records may use the space reserved for deletions if the store is full.

    This is set for records that unblock other clients, such as a new assignment or the end of a transaction.
    """
    awaits_replication: bool = False
    """Whether the replies reveal earlier records, and so wait for their replication even without new ones."""

    @property
    def is_empty(self) -> bool:
        return not (self.records or self.changes or self.replies)


class TransactionEnded(msgspec.Struct, frozen=True, gc=False):
    """A change that every kind of machine accepts: a producer's transaction marker was written to the log."""

    producer_id: int
    is_commit: bool


class Machine:
    """A piece of state and its rules. The default methods suit a machine that has no deadlines."""

    __slots__ = ()

    def handle(self, event: Any, now_ms: int, wall_ms: int) -> Decision[Any]:
        """Return the decision for an event, without modifying the machine."""
        raise NotImplementedError

    def apply(self, decision: Decision[Any]) -> None:
        """Apply a decision whose records have been committed. Must be idempotent."""
        raise NotImplementedError

    def replay(self, key: Key, value: Value, now_ms: int) -> None:
        """Apply one log record during loading. Raises CorruptRecordError if it is invalid."""
        raise NotImplementedError

    def hold(self, producer_id: int, records: Iterable[tuple[Key, Value]]) -> None:
        """Hold the records of a producer's open transaction until its marker arrives. Must be idempotent."""
        raise NotImplementedError

    def holds(self, producer_id: int) -> bool:
        """Return whether any records of this producer's open transaction are held."""
        return False

    def fork(self) -> Any:
        """Return an independent copy of the machine."""
        raise NotImplementedError

    def next_deadline_ms(self) -> int | None:
        """Return the time at which `on_deadline` should next be called, unless an event changes it."""
        return None

    def on_deadline(self, now_ms: int, wall_ms: int) -> Decision[Any]:
        """Return the decision for any expired deadlines. It is empty if nothing is due."""
        return Decision([], [], [])


def check_transition[StateT: Enum](
    valid_previous: Mapping[StateT, frozenset[StateT]], old: StateT, new: StateT
) -> None:
    """Assert that the machine's transition table allows `old -> new`."""
    assert old in valid_previous[new], f"{old.name} -> {new.name} is not a transition of {type(new).__name__}"
