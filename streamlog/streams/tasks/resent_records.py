"""Note the branch of each record that fails, and keep its resent copy out of the other branches."""

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress

import msgspec

from streamlog.errors import IllegalStateError
from streamlog.record import TopicPartition
from streamlog.streams.rows.branches import Branch, Branches, Delivery
from streamlog.streams.rows.topology import Node, Subtopology
lazy from streamlog.client.groups.resent_copies import Failure
lazy from streamlog.streams.rows.error_policy import Faults
lazy from streamlog.streams.tasks.intake import TakenRecords

type Bypasses = dict[tuple[Node | None, Node], set[int]]
"""For a connection between two steps, the positions in a batch of the records that must not take it."""


class ResentRecords:
    """The copies of dead letters that one run has read.

    Attributes:
        failures: The failure that each copy is to repeat, by its partition and offset, until it is processed.
    """

    def __init__(self, digest_of: Callable[[object], str], changelog_ids: Mapping[str, str]) -> None:
        self._digest_of, self._changelog_ids = digest_of, changelog_ids
        self.failures: dict[tuple[TopicPartition, int], Failure] = {}
        self._branches: dict[str, Branches] = {}
        self._deliveries: dict[tuple[str, Failure], Delivery] = {}
        self._headers: dict[tuple[object, ...], str] = {}
        self._targets: dict[tuple[TopicPartition, int], list[Node]] = {}
        """The targets of the copies in the last batch that had any."""

    def bypasses(self, plan: Subtopology, parts: Sequence[TakenRecords], faults: Faults) -> Bypasses:
        """Decide where the copies in a task's batch go. One that would count twice in a store fails again."""
        bypasses: Bypasses = {}
        self._targets = {}
        for columns, order, *_ in parts:
            tp = TopicPartition(columns.topic, columns.partition)
            for offset, position in zip(columns.offsets, order, strict=True):
                if (failure := self.failures.pop((tp, offset), None)) is None:
                    continue
                targets, problem = self._delivery(plan, tp.topic, failure)
                branches = self._branches_of(plan, tp.topic)
                if problem is not None and branches.reaches_store(targets):
                    reason = (
                        f"the resent record would count twice, because {problem}; a rebuild includes it once"
                    )
                    faults.judge(tp, offset, IllegalStateError(reason), failure.step, branch=failure.branch)
                    targets = []
                elif problem is not None:
                    faults.log.warn(
                        "resent", "results of the resent record %d of %s repeat: %s", offset, tp, problem
                    )
                self._targets[tp, offset] = targets
                for connection in branches.bypassed(targets):
                    bypasses.setdefault(connection, set()).add(position)
        return bypasses

    def header(self, plan: Subtopology, tp: TopicPartition, offset: int, failed: Sequence[Node]) -> str:
        """Describe the branches that lack a record because some steps have failed on it."""
        branches = self._branches_of(plan, tp.topic)
        targets = self._targets.get((tp, offset), branches.sources)
        key = tp.topic, tuple(targets), tuple(failed)
        if key not in self._headers:
            # A copy that fails on its way to its targets is still meant only for them.
            steps = failed if branches.after(targets).issuperset(failed) else targets
            described = list(map(branches.describe, steps))
            is_needed = branches.has_forks or any(
                branch.repeated or branch.changelogs for branch in described
            )
            self._headers[key] = msgspec.json.encode(described).decode() if is_needed else ""
        return self._headers[key]

    def _delivery(self, plan: Subtopology, topic: str, failure: Failure) -> Delivery:
        if (topic, failure) not in self._deliveries:
            described: list[Branch] = []
            with suppress(msgspec.DecodeError):
                described = msgspec.json.decode(failure.branch, type=list[Branch])
            self._deliveries[topic, failure] = self._branches_of(plan, topic).delivery(
                described, failure.step
            )
        return self._deliveries[topic, failure]

    def _branches_of(self, plan: Subtopology, topic: str) -> Branches:
        if topic not in self._branches:
            self._branches[topic] = Branches(plan, topic, self._digest_of, self._changelog_ids)
        return self._branches[topic]
