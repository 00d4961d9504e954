"""Send a `Commit` from the caller's thread, and resend it until it is stored, refused or overdue.

    the brokers run in this process --> the leader's inbox (`cluster.local_commits`)
    a guest                         --> a lane or the link (`cluster.sharing.lanes`)

Where a reply can be lost, the call borrows a producer identity that no other call is using. The leader then
recognizes a resent commit by its sequence number, and a refused one leaves no gap for another to follow.

Invariants:
 1. Every transmission of a commit has the same sequence number. One without a number is never resent if it may have
    been stored.
 2. Once a transmission may have been stored, any error is `indefinite`, except a conflict. The leader looks for a
    duplicate first, so a conflict shows that there is none.
"""

from typing import Final, cast

from msgspec import Struct

from streamlog.broker.requests.commits import deciding_partition
from streamlog.client.cluster_core import backend_of
from streamlog.client.producing import write_hooks
from streamlog.errors import (
    ClosedError,
    OutOfOrderSequenceError,
    StreamlogError,
    StreamlogTimeoutError,
    UnknownTopicOrPartitionError,
    VersionConflictError,
)
from streamlog.errors.kept_errors import indefinite_copy
from streamlog.format.batch_header import SEQUENCE_MASK
lazy from streamlog.broker.requests.api import Produced
lazy from streamlog.broker.requests.commits import Commit
lazy from streamlog.client.backend import WritableBackend
lazy from streamlog.client.cluster_core import ClusterCore

BACKOFF_MS: Final = 2
BACKOFF_MS_MAX: Final = 64


class _Identity(Struct):
    """A producer ID, and its next sequence number in each partition. It needs no epochs: one in doubt is dropped."""

    producer_id: int
    sequences: dict[tuple[str, int], int] = {}


class Committer:
    """The sender of a cluster's commits. Thread-safe."""

    def __init__(self, cluster: ClusterCore) -> None:
        self._backend = cast("WritableBackend", backend_of(cluster))
        self._monotonic_ns = self._backend.runtime.clock.monotonic_ns
        self._idle: list[_Identity] = []

    def close(self) -> None:
        """Do nothing, since every commit has a caller that waits for it."""

    def commit(self, commit: Commit, timeout_ms: int) -> list[Produced]:
        """Store a commit and return the result of each entry, or raise its error.

        If the commit was resent, only the first result may be known. This method changes `commit`.
        """
        if write_hooks.guard is not None:
            for topic, _, _ in commit.entries:
                self.check_allowed(topic)
        deadline_ms = self._monotonic_ns() // 1_000_000 + timeout_ms
        left_ms, pause_ms = timeout_ms, BACKOFF_MS
        identity: _Identity | None = None
        is_in_doubt = False
        while True:
            try:
                route = self._backend.commit_route()
                if identity is None and commit.entries and route.is_replicated:
                    identity = self._stamp(commit)
                commit.timeout_ms = min(commit.timeout_ms, left_ms)
                results = route.send_commit(commit, left_ms)
                error = results[0].error if results else None
            except StreamlogError as raised:
                error = raised
            if error is None:
                break
            is_in_doubt |= error.indefinite
            if type(error) is VersionConflictError:
                if identity is not None and not is_in_doubt:
                    self._idle.append(identity)
                raise error
            if isinstance(error, OutOfOrderSequenceError) and identity is not None:
                identity = None  # an unclean election has lost its earlier batches, so it is replaced
            elif not self._is_transient(commit, error) or (
                is_in_doubt and identity is None and commit.entries
            ):
                raise indefinite_copy(error) if is_in_doubt else error
            if self._monotonic_ns() // 1_000_000 < deadline_ms:
                self._backend.runtime.waiter().wait(pause_ms)
            left_ms = deadline_ms - self._monotonic_ns() // 1_000_000
            pause_ms = min(2 * pause_ms, BACKOFF_MS_MAX)
            if left_ms <= 0:
                raise _overdue(commit, timeout_ms, error, is_in_doubt) from error
        if identity is not None:
            topic, number, batch = commit.entries[0]
            identity.sequences[topic, number] = (batch.base_sequence + batch.record_count) & SEQUENCE_MASK
            self._idle.append(identity)
        if write_hooks.observer is not None:
            self._report(write_hooks.observer, commit, results)
        return results

    def check_allowed(self, topic: str) -> None:
        """Let a benchmark reject a write to a topic."""
        if write_hooks.guard is not None:
            write_hooks.guard(self._backend.directory, topic)

    def _stamp(self, commit: Commit) -> _Identity:
        """Borrow an identity, and put its next sequence number into the commit's first batch."""
        try:
            identity = self._idle.pop()
        except IndexError:
            identity = _Identity(self._backend.new_producer_id())
        topic, number, batch = commit.entries[0]
        sequence = identity.sequences.get((topic, number), 0)
        commit.entries[0] = topic, number, batch.with_producer(identity.producer_id, 0, sequence)
        return identity

    def _is_transient(self, commit: Commit, error: StreamlogError) -> bool:
        """Return whether another transmission may get another result."""
        try:
            self._backend.check_usable()
            if isinstance(error, UnknownTopicOrPartitionError):
                # A client can see a new partition just before its broker does.
                for topic, number in filter(
                    None, [commit.partition, *(entry[:2] for entry in commit.entries)]
                ):
                    self._backend.topic(topic).partition(number)
        except StreamlogError:
            return False
        return error.retriable or isinstance(error, ClosedError)  # a broker has stopped, but not this cluster

    def _report(self, observer: write_hooks.WriteObserver, commit: Commit, results: list[Produced]) -> None:
        for (topic, number, batch), produced in zip(commit.entries, results, strict=False):
            if image := self._backend.topics.get(topic):
                observer.on_written(image.topic_id, number, produced.base_offset, batch.record_count)


def _overdue(
    commit: Commit, timeout_ms: int, cause: StreamlogError, is_in_doubt: bool
) -> StreamlogTimeoutError:
    topic, number = deciding_partition(commit) or (None, None)
    outcome = "the write was not acknowledged" if is_in_doubt else "nothing was written"
    return StreamlogTimeoutError(
        f"{outcome} within {timeout_ms} ms: {cause}",
        topic=topic,
        partition=number,
        timeout_ms=timeout_ms,
        indefinite=is_in_doubt,
        pid=cause.facts.get("pid"),
    )
