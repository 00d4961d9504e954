"""The programs that each release starts, and that every later one continues."""

from functools import partial

from tests.promises.archives import open_after
from tests.promises.behavior import applications, clients, copies, loose_values, queries
from tests.promises.behavior.observations import Program, describe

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


def run_round(program: Program, round_number: int) -> dict[str, list[str]]:
    """Run a round in the current directory. The items of a list are sorted, because partitions have no order."""
    results = {}
    with open_after(round_number, sync="off", num_partitions=2) as cluster:
        for name, result in program(cluster, round_number):
            assert name not in results, name
            results[name] = sorted(map(describe, result if isinstance(result, list) else [result]))
    return results
