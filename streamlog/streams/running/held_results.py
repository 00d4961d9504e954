"""Warn when an idle partition holds back results that the time of other partitions would release."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Final

from streamlog import pitfalls
from streamlog.record import TopicPartition
from streamlog.streams.rows.event_time import format_time
from streamlog.streams.tasks.progress import highest_times
from streamlog.streams.tasks.watermarks import clock_key

if TYPE_CHECKING:
    from streamlog.streams.rows.time_analysis import Timing
    from streamlog.streams.running.reader import InputReader
    from streamlog.streams.tasks.task import Task

OVERDUE_MS_MIN: Final = 10_000
OVERDUE_MS_MAX: Final = 600_000
"""Partitions never end at exactly the same time. A result counts once it is a window overdue, within these limits."""


def check_held_results(
    tasks: Iterable[Task], timing: Timing, reader: InputReader, idle_since_ms: int
) -> None:
    """Check the tasks that have had no record since a wall-clock time, and have none left to read."""
    highest_ms: dict[int, dict[str, int]] = {}
    for task in tasks:
        for node, next_result_ms in task.next_results.items():
            lineage, plan = timing.lineages[node], task.plan
            follows_others = not (lineage.is_retimed or lineage.drivers.isdisjoint(timing.moves))
            if follows_others or lineage.is_foreign or plan.partitions == 1 or task.time.is_due:
                continue
            own = sorted(
                reader.buffers.keys() & {TopicPartition(topic, task.partition) for topic in lineage.topics}
            )
            if not own or any(
                len(reader.buffers[tp]) or reader.buffers[tp].active_ms > idle_since_ms for tp in own
            ):
                continue
            spec = node.store or node.parents[0].store
            if spec is None or (due_ms := next_result_ms()) is None:
                continue
            if plan.number not in highest_ms:  # other processes may have the partitions that are ahead
                committed = reader.committed(
                    TopicPartition(own[0].topic, number) for number in range(plan.partitions)
                )
                highest_ms[plan.number] = highest_times(progress for _, progress in committed.values())
            now_ms = highest_ms[plan.number].get(clock_key(spec.name), -1)
            is_overdue = now_ms - due_ms >= min(max(node.delay_ms, OVERDUE_MS_MIN), OVERDUE_MS_MAX)
            if is_overdue and not reader.unread(reader.end_offsets(own)):
                message = (
                    f"partition {own[0]} has no new records, so it holds back "
                    f"{'unmatched records' if node.meets else 'final results'} that were due at "
                    f"{format_time(due_ms)}, while other partitions have reached {format_time(now_ms)}"
                )
                remedy = task.faults.idle_remedy
                if task.faults.is_in_future(now_ms):
                    message += (
                        ". A record had that time in the future, which skip_idle_partitions would spread"
                    )
                    remedy = task.faults.future_remedy
                subject = f"{task.faults.subject}, store {spec.name!r}"
                pitfalls.warn("idle-partition-holds-results", subject, message, count=0, remedy=remedy)
