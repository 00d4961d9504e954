"""Deliberate bugs in share groups and scheduled jobs, for `tests.sim.mutations`."""

from typing import Any

from streamlog.client.scheduling import mover, transfer
from streamlog.client.services.letters import DeadLetters
from streamlog.core.share.share_draft import ShareDraft

Patch = tuple[Any, str, Any]


def confirm_late_acknowledgements() -> list[Patch]:
    """Report success for a job that the member no longer holds."""
    acknowledge = ShareDraft.acknowledge
    return [(ShareDraft, "acknowledge", lambda *arguments: acknowledge(*arguments) or True)]


def lose_released_jobs_at_failover() -> list[Patch]:
    """Keep the jobs that wait for a retry only in the coordinator's memory."""
    return [(ShareDraft, "store_span", lambda *arguments: None)]


def archive_without_a_dead_letter() -> list[Patch]:
    """Finish dead jobs without writing their letters."""
    return [(DeadLetters, "write_all", lambda *arguments: None)]


def enqueue_scheduled_jobs_early() -> list[Patch]:
    """Run the mover's clock 5 ms fast."""
    wall_us = mover.wall_us
    return [(mover, "wall_us", lambda runtime: wall_us(runtime) + 5_000)]


def enqueue_outside_the_transaction() -> list[Patch]:
    """Write due jobs with a plain producer, so that a move that fails is repeated."""
    enqueue, move = transfer.Transfer._enqueue, transfer.Transfer.move

    def mutated(self: Any, producer: Any, chosen: Any, *arguments: Any) -> Any:
        with self._cluster.producer() as plain:
            enqueue(self, plain, {due.entry.key: due.job for due in chosen if due.job})
        return move(self, producer, [due._replace(job=None) for due in chosen], *arguments)

    return [(transfer.Transfer, "move", mutated)]


QUEUE_MUTATIONS = (
    confirm_late_acknowledgements,
    lose_released_jobs_at_failover,
    archive_without_a_dead_letter,
    enqueue_scheduled_jobs_early,
    enqueue_outside_the_transaction,
)
