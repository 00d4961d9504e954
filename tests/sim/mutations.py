"""Mutation tests for the checkers: each deliberate replication bug must be detected within 200 seeds.

    python -m tests.sim.mutations           run all, printing which checker detects each at which seed
    python -m tests.sim.mutations unclean   run those whose name starts with "unclean"

A mutation is a list of (owner, attribute, replacement). Only an InvariantViolatedError counts as detection.
"""

import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from typing import Any
from unittest.mock import patch

import msgspec

from streamlog.broker.controller.controller import Controller
from streamlog.broker.partitions import producer_states, producing
from streamlog.broker.partitions.reading import LogReader
from streamlog.broker.replication import copying, replication, serving_followers
from streamlog.broker.replication.acknowledgements import Acknowledgements
from streamlog.broker.requests.producer_identity import ProducerIdentity
from streamlog.core.cluster import broker_states, elections, isr_changes, partition_changes, reassignment
from streamlog.core.replica import leadership
from streamlog.core.replica.leadership import FollowerProgress, Leadership
from streamlog.core.replica.replica import truncated
from streamlog.storage import log
from streamlog.testing.checkers import InvariantViolatedError
from streamlog.testing.fuzz.hunt import suppress_fault_logs
from streamlog.testing.fuzz.workload import run
from tests.sim.queue_mutations import QUEUE_MUTATIONS
from tests.sim.transaction_mutations import TRANSACTION_MUTATIONS

SEEDS_MAX = 200

Patch = tuple[Any, str, Any]
_become_follower = replication.Replication._become_follower
_append_as_follower = copying.append_as_follower
_may_join = leadership.may_join


def truncate_to_the_high_watermark() -> list[Patch]:
    """Make a new follower truncate its log to its own high watermark, as before KIP-101."""

    def mutated(self: Any, turn: Any, draft: Any, *rest: Any) -> None:
        _become_follower(self, turn, draft, *rest)
        state, log_id = draft.state, draft.partition.log_id
        cut = log.truncate_tail(self._broker.transaction(turn), log_id, state.high_watermark)
        if cut.batches:
            draft.state = truncated(state, cut.log_end_offset, cut.bytes, cut.max_timestamp)
            self.stage_epochs(turn, draft, draft.epochs.truncated(cut.log_end_offset))

    return [(replication.Replication, "_become_follower", mutated)]


def high_watermark_ignores_the_slowest() -> list[Patch]:
    """Use the second smallest log end offset as the high watermark."""

    def mutated(known: Leadership, state: Any, *_: Any) -> int:
        ends = [known.followers[b].log_end_offset for b in known.maximal_isr if b != known.broker_id]
        return max(state.high_watermark, min([*sorted(ends)[1:], state.log_end_offset]))

    return [(leadership, "high_watermark", mutated)]


def join_before_the_epoch_start() -> list[Patch]:
    """Let a follower join the ISR at a high watermark that may be below the previous leader's."""

    def mutated(known: Leadership, state: Any, follower: int) -> bool:
        return _may_join(msgspec.structs.replace(known, epoch_start_offset=0), state, follower)

    return [(leadership, "may_join", mutated)]


def no_epoch_fencing() -> list[Patch]:
    """Skip the leader epoch checks in the leader, the follower and the controller."""

    def append(broker: Any, own: Any, turn: Any, pending: Any, request: Any) -> None:
        parts = [
            msgspec.structs.replace(
                part,
                position=msgspec.structs.replace(part.position, leader_epoch=part.partition.role_epoch),
            )
            for part in request.parts
        ]
        _append_as_follower(broker, own, turn, pending, msgspec.structs.replace(request, parts=parts))

    return [
        (serving_followers, "_check_epoch", lambda *_: None),
        (replication, "append_as_follower", append),
        (copying, "_log_ends_at", lambda *_: True),
        (isr_changes, "_check_epochs", lambda *_: None),
    ]


def acknowledge_before_the_commit() -> list[Patch]:
    """Acknowledge acks=all as soon as the leader has the batch."""

    def mutated(self: Any, turn: Any, pending: Any, reply: object, *_: Any) -> None:
        turn.reply(pending, reply)

    return [(Acknowledgements, "park", mutated)]


def apply_an_unconfirmed_isr_shrink() -> list[Patch]:
    """Treat a proposed ISR as effective before the controller has accepted it."""
    known = property(lambda self: self.isr if self.proposed_isr is None else self.proposed_isr)
    return [(Leadership, "maximal_isr", known)]


def unclean_elections_silently() -> list[Patch]:
    """Let any live replica become the leader, regardless of the topic's config."""
    return [(Controller, "allows_unclean", lambda *_: True)]


def read_past_the_high_watermark() -> list[Patch]:
    """Let consumers read up to the log end offset."""

    real = LogReader.open

    def mutated(reader: LogReader, partition: Any) -> Any:
        view, snapshot = real(reader, partition)
        return msgspec.structs.replace(view, high_watermark=view.log_end_offset), snapshot

    return [(LogReader, "open", mutated)]


def elect_without_a_new_epoch() -> list[Patch]:
    """Keep the leader epoch when the leader changes, so old and new leaders are indistinguishable."""
    change = partition_changes.change_partition

    def mutated(before: Any, *rest: Any, **options: Any) -> Any:
        after = change(before, *rest, **options)
        return msgspec.structs.replace(after, leader_epoch=before.leader_epoch)

    users = (broker_states, elections, isr_changes, partition_changes, reassignment)
    return [(module, "change_partition", mutated) for module in users if hasattr(module, "change_partition")]


def trust_progress_from_before_a_restart() -> list[Patch]:
    """Let a follower join the ISR based on progress from before it lost its tail, as before KIP-903."""
    eligible = isr_changes._why_ineligible
    return [
        (leadership, "_progress_in_epoch", lambda progress, _: progress or FollowerProgress()),
        (isr_changes, "_why_ineligible", lambda image, broker_id, _: eligible(image, broker_id, None)),
    ]


def elr_keeps_crashed_brokers() -> list[Patch]:
    """Treat every restart as clean, so that a broker that has lost records stays eligible."""
    register = broker_states.register
    return [(broker_states, "register", lambda *arguments, has_crashed=False: register(*arguments))]


def elr_stays_empty() -> list[Patch]:
    """Make no follower eligible, so that a crashed leader returns as the last known leader."""
    return [(partition_changes, "remaining_elr", lambda *_: ())]


def elr_outlives_the_small_isr() -> list[Patch]:
    """Keep replicas eligible while the ISR is large enough to commit records without them."""
    return [(partition_changes, "remaining_elr", lambda partition, _: partition.elr)]


def reuse_a_partially_deleted_log() -> list[Patch]:
    """Reuse a partially deleted log when a broker that crashed while deleting it gets the replica back."""
    return [(log, "is_doomed", lambda *_: False)]


def retries_are_new_batches() -> list[Patch]:
    """Disable duplicate detection, so that leaders append every batch."""
    return [(producing, "_known", lambda *_: None)]


def remember_the_last_sequence_only() -> list[Patch]:
    """Detect only retries of the newest batch, and treat every other batch as new."""

    def mutated(state: Any, header: Any, *_: Any) -> Any:
        return (
            None
            if state is None or header.base_sequence != state.batches[-1].first_sequence
            else state.batches[-1]
        )

    return [(producer_states, "admit", mutated)]


def forget_producers_at_failover() -> list[Patch]:
    """Make followers copy batches without updating their producer state."""
    return [(copying, name, lambda *_: None) for name in ("observe_marker", "observe_data")]


def reuse_sequences_without_a_new_epoch() -> list[Patch]:
    """Reuse the sequences of a failed batch that may have been written, without bumping the epoch."""
    return [(ProducerIdentity, "in_doubt", lambda self: None)]


MUTATIONS: tuple[Callable[[], list[Patch]], ...] = (
    truncate_to_the_high_watermark,
    high_watermark_ignores_the_slowest,
    join_before_the_epoch_start,
    no_epoch_fencing,
    acknowledge_before_the_commit,
    apply_an_unconfirmed_isr_shrink,
    unclean_elections_silently,
    read_past_the_high_watermark,
    elect_without_a_new_epoch,
    trust_progress_from_before_a_restart,
    elr_keeps_crashed_brokers,
    elr_stays_empty,
    elr_outlives_the_small_isr,
    reuse_a_partially_deleted_log,
    retries_are_new_batches,
    remember_the_last_sequence_only,
    forget_producers_at_failover,
    reuse_sequences_without_a_new_epoch,
    *TRANSACTION_MUTATIONS,
    *QUEUE_MUTATIONS,
)


@contextmanager
def mutated(mutation: Callable[[], list[Patch]]) -> Iterator[None]:
    patches = [patch.object(*change) for change in mutation()]
    for each in patches:
        each.start()
    try:
        yield
    finally:
        for each in reversed(patches):
            each.stop()


def search(mutation: Callable[[], list[Patch]], seeds: Iterable[int]) -> tuple[int, str, int]:
    """Return the first seed that a checker fails, the checker, and the number of earlier other failures.

    The seed is -1 if no checker detects the mutation.
    """
    others = 0
    with mutated(mutation):
        pass  # fail here if a patch target is missing, or every seed would count as another failure
    for seed in seeds:
        try:
            with mutated(mutation):
                run(seed)
        except InvariantViolatedError as violation:
            return seed, violation.checker, others
        except Exception:
            others += 1  # a failure that no checker reported, such as a lack of convergence
    return -1, "", others


def main(names: list[str]) -> int:
    missed = 0
    for mutation in MUTATIONS:
        if names and not mutation.__name__.startswith(tuple(names)):
            continue
        seed, checker, others = search(mutation, range(SEEDS_MAX))
        found = f"{checker} at seed {seed}" if seed >= 0 else f"NOT FOUND in {SEEDS_MAX} seeds"
        sys.stdout.write(f"{mutation.__name__:<40} {found} ({others} earlier seeds failed in other ways)\n")
        sys.stdout.flush()
        missed += seed < 0
    return 1 if missed else 0


if __name__ == "__main__":
    with suppress_fault_logs():
        sys.exit(main(sys.argv[1:]))
