"""Explain why an application that has processed all of its input has few results or none."""

from __future__ import annotations

from collections.abc import Collection
from typing import TYPE_CHECKING, Final, cast

from streamlog import pitfalls
from streamlog.config.durations import format_duration
from streamlog.errors.wording import plural
from streamlog.streams.rows.topology import Node, topics_of, upstream_of
from streamlog.streams.steps.joins.as_of import LOOKUPS_PER_RARE_MISS, LookupSample

if TYPE_CHECKING:
    from streamlog.streams.steps.joins.lookup_context import LookupContext
    from streamlog.streams.tasks.task import Task

LONG_GRACE_MS: Final = 3_600_000
MANY_MISSES: Final = 10
"""This many failed lookups are no coincidence, if they are a tenth of all or the table has their rows."""


def explain_empty_results(subject: str, tasks: Collection[Task], is_rebuild: bool) -> None:
    """Warn of lookups that precede their rows, and of results that wait for a long grace period."""
    samples: dict[Node, list[LookupSample]] = {}
    contexts: dict[Node, LookupContext] = {}
    waiting: dict[Node, list[Task]] = {}
    for task in tasks:
        for node, sample in task.samples.items():
            context = contexts[node] = cast("LookupContext", task.contexts[node])
            if (
                isinstance(sample, LookupSample) and not context.lacks_versions
            ):  # that warning named the cause
                samples.setdefault(node, []).append(sample)
        for node in task.plan.nodes:
            if node.holds_results and task.first_ms is not None and not is_rebuild:
                waiting.setdefault(node, []).append(task)
    for node, own_samples in samples.items():
        _check_lookups(subject, node, own_samples, contexts[node])
    for node, own_tasks in waiting.items():
        _check_grace(subject, node, own_tasks)


def _check_lookups(subject: str, node: Node, samples: list[LookupSample], context: LookupContext) -> None:
    lookups = sum(sample.lookups for sample in samples)
    misses = sum(sample.misses for sample in samples)
    are_many = misses >= MANY_MISSES and MANY_MISSES * misses >= lookups
    is_suspect = are_many or 2 * misses > lookups
    keys = sum(len(sample.missed_keys) for sample in samples)
    # An inner join that nearly always finds a row is not meant as a filter, so each record that it drops is lost.
    loses_records = samples[0].drops_misses and LOOKUPS_PER_RARE_MISS * misses <= lookups

    def count_to_report() -> int:
        early = [count for sample in samples for count in sample.early_lookups()]
        if is_suspect and keys and 2 * len(early) >= keys:
            return misses
        return sum(early) if sum(early) >= (1 if loses_records else MANY_MISSES) else 0

    if count_to_report() and not context.has_early_lookups:
        # A row that was deleted and came back was rightly missed. Only the table's topic still shows that, and
        # reading all of it is pointless once the warning has been logged.
        deleted_ms = context.first_deletions({key for sample in samples for key in sample.missed_keys})
        for sample in samples:
            sample.drop_deleted(deleted_ms)
    if count := count_to_report():
        context.has_early_lookups = True
        tables = ", ".join(map(repr, sorted(topics_of(upstream_of(node.parents[1:])))))
        message = (
            f"{count:,} of {plural(lookups, 'sampled record')} found no row. The table has rows for their "
            "keys, but those are newer than the records, which see the table as of their own time"
        )
        pitfalls.warn("rows-newer-than-events", f"{subject}, join with {tables}", message, count=0)
    elif loses_records or (are_many and 2 * misses > lookups):
        return  # the rows may still be loaded
    for sample in samples:  # a row that is written from now on did not exist at the time of the lookup
        sample.clear_keys()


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
