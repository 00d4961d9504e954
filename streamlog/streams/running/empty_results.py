"""Explain why an application that has processed all of its input has few results or none."""

from __future__ import annotations

from collections.abc import Collection
from typing import TYPE_CHECKING, Final

from streamlog import pitfalls
from streamlog.config.durations import format_duration
from streamlog.streams.rows.topology import Node

if TYPE_CHECKING:
    from streamlog.streams.tasks.task import Task

LONG_GRACE_MS: Final = 3_600_000


def explain_empty_results(subject: str, tasks: Collection[Task], is_rebuild: bool) -> None:
    """Warn of results that wait for a long grace period."""
    waiting: dict[Node, list[Task]] = {}
    for task in tasks:
        for node in task.plan.nodes:
            if node.holds_results and task.first_ms is not None and not is_rebuild:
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
            f"it holds {'unmatched records' if node.meets else 'its results'} back for a grace period of "
            f"{format_duration(grace_ms // 1000 * 1000)} in event time, and its input so far spans only "
            f"{format_duration(newest_ms - first_ms)}"
        )
        pitfalls.warn("results-wait-for-grace", f"{subject}, {node!r}", message, count=0)
