"""The programs whose behavior each release records."""

from __future__ import annotations

from functools import partial
from pathlib import Path

from tests.promises.archives import extract, pack, scratch_directory
from tests.promises.behavior import applications, clients, copies, loose_values, queries
from tests.promises.behavior.observations import Observations, Program, observe

# Plain `pytest` runs only the first program.
PROGRAMS: dict[str, Program] = {
    "formats": clients.formats,
    "readers": clients.readers,
    "writers": clients.writers,
    "queues": clients.queues,
    "event-stores": clients.event_stores,
    "declarations": clients.declarations,
    "pull-queries": queries.pull_queries,
    "sql-aggregates": partial(queries.persistent_queries, queries.AGGREGATES),
    "sql-joins": partial(queries.persistent_queries, queries.JOINS),
    "sql-outputs": queries.declared_outputs,
    "stream-aggregates": applications.stream_aggregates,
    "stream-joins": applications.stream_joins,
    "sinks": copies.sinks,
    "sources": copies.sources,
    "loose-values-in-sql": loose_values.in_sql,
    "loose-values-in-sinks": loose_values.in_sinks,
}
ROUNDS = {"new": 0, "stored": 1}
"""The round that runs on a new directory, and the one that runs on the directory that a release has stored."""


def record(program: Program, archive: Path) -> dict[str, Observations]:
    """Run both rounds, save the directory between them, and return their observations."""
    with scratch_directory() as scratch:
        new = observe(program, ROUNDS["new"])
        pack(scratch, archive)
    with scratch_directory() as scratch:
        extract(archive, scratch)
        return {"new": new, "stored": observe(program, ROUNDS["stored"])}
