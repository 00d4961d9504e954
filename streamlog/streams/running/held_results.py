"""Report results that are held back by an idle partition, or by a grace period that is longer than the input."""

from collections.abc import Collection, Iterable
from typing import Final

from streamlog import pitfalls
from streamlog.config.durations import format_duration
from streamlog.errors.wording import plural
from streamlog.record import TopicPartition
from streamlog.streams.rows.event_time import format_time
from streamlog.streams.tasks.progress import highest_times
from streamlog.streams.tasks.watermarks import clock_key
lazy from streamlog.streams.rows.time_analysis import Timing
lazy from streamlog.streams.rows.topology import Node
lazy from streamlog.streams.running.reader import InputReader
lazy from streamlog.streams.tasks.task import Task

LONG_GRACE_MS: Final = 3_600_000
OVERDUE_MS_MIN: Final = 10_000
OVERDUE_MS_MAX: Final = 600_000
"""Partitions never end at exactly the same time. A result counts once it is a window overdue, within these limits."""


def check_held_results(
    tasks: Iterable[Task], timing: Timing, reader: InputReader, idle_since_ms: int
) -> None:
    """Check the tasks that have had no record since a wall-clock time, and have none left to read."""
    highest_ms: dict[int, dict[str, int]] = {}
    for task in tasks:
        for node, (next_result_ms, _) in task.next_results.items():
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
                    f"{_held(node, [task])}. The first was due at "
                    f"{format_time(due_ms)}, while other partitions have reached {format_time(now_ms)}"
                )
                remedy = task.faults.idle_remedy
                if task.faults.is_in_future(now_ms):
                    message += (
                        ". A record had that time in the future, which skip_idle_partitions would spread"
                    )
                    remedy = task.faults.future_remedy
                subject = f"{task.faults.subject}, store {spec.name!r}"
                pitfalls.warn("results-held-back", subject, message, count=0, remedy=remedy)


def check_grace_periods(subject: str, tasks: Collection[Task]) -> None:
    """Check the steps that hold results back, once all input has been processed."""
    waiting: dict[Node, list[Task]] = {}
    for task in tasks:
        for node in task.plan.nodes:
            if node.holds_results and task.first_ms is not None:
                waiting.setdefault(node, []).append(task)
    for node, own_tasks in waiting.items():
        _check_grace(subject, node, own_tasks)


def _check_grace(subject: str, node: Node, tasks: list[Task]) -> None:
    """Warn if a window has ended, and the input so far spans less than the grace period."""
    grace_ms = node.delay_ms - node.reach_ms
    size_ms = node.reach_ms
    if node.kind == "final" and (store := node.parents[0].store) is not None and store.windows is not None:
        grace_ms = store.windows.grace_ms
        size_ms = store.windows.size_ms
    first_ms = min(task.first_ms or 0 for task in tasks)
    newest_ms = max(task.stream_ms for task in tasks)
    size_ms = max(1, size_ms)
    if grace_ms < max(LONG_GRACE_MS, 2 * size_ms) or first_ms < 0:
        return
    if first_ms // size_ms < newest_ms // size_ms and newest_ms - first_ms < grace_ms:
        message = (
            f"it holds {_held(node, tasks)} back for a grace period of "
            f"{format_duration(grace_ms // 1000 * 1000)} in event time, and its input so far spans only "
            f"{format_duration(newest_ms - first_ms)}"
        )
        remedy = "Set a shorter one with `grace=`, or in SQL, whose default is one day, with `GRACE PERIOD`"
        pitfalls.warn("results-held-back", f"{subject}, {node!r}", message, count=0, remedy=remedy)


def _held(node: Node, tasks: Iterable[Task]) -> str:
    """Describe what a step holds back."""
    counts = [task.next_results[node][1]() for task in tasks if node in task.next_results]
    return (
        plural(sum(counts), "unmatched record" if node.meets else "open window") if counts else "its results"
    )
