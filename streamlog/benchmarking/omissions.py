"""Describe the records that a pipeline skipped or dropped, separately for `setup` and for the load."""

from collections.abc import Iterator, Sequence
from typing import Final

import msgspec

from streamlog.client.topics.topic import committed_reader
lazy from streamlog.client.report import Report
lazy from streamlog.streams.running.runnable import RunnableProgram

_CAUSES: Final = ("failed and were skipped", "were late", "had no key")


class SetupCounts(msgspec.Struct, frozen=True):
    """The part of a report that precedes the load: all records, and the skipped, late and dropped ones."""

    records: int = 0
    faults: Sequence[int] = (0, 0, 0)


def setup_counts_of(program: RunnableProgram) -> SetupCounts:
    """Return the counts of an application that has committed all of its input.

    Its report cannot be used, because that is updated only after the commit has become visible.
    """
    assert program.run.profile is not None
    records = 0
    for topic in map(program.cluster.topic, program.topology.inputs):
        with committed_reader(topic) as reader:
            reader.assign([partition.topic_partition for partition in topic])
            records += sum(1 for _ in reader)
    return SetupCounts(records, program.run.profile.faults(with_uncommitted=True))


def omission_notes(report: Report, setup: SetupCounts) -> Iterator[str]:
    """Yield a note for each reason why records were omitted."""
    totals = report.skipped, report.late, report.dropped
    for cause, total, earlier in zip(_CAUSES, totals, setup.faults, strict=True):
        if (count := (total or 0) - earlier) > 0:
            share = count / max(count, report.records - setup.records)
            amount = f"{share:.0%}" if share >= 0.01 else "under 1%"
            yield f"{amount} of the records {cause}; they count as finished"
        if earlier:
            yield f"records from setup {cause} ({earlier:,} in all)"
