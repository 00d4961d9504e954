"""The pipeline that consists of persistent SQL queries."""

from contextlib import ExitStack
from typing import Final
lazy from pathlib import Path

from streamlog.benchmarking.omissions import SetupCounts
from streamlog.benchmarking.pipelines import Pipeline, holding_notes, stages_of, transactional_note
from streamlog.client.services.internals import stop_queries
from streamlog.errors import BenchmarkError, ConfigError, SqlError
from streamlog.sql import syntax
from streamlog.sql.parsing.parser import parse_parts
from streamlog.sql.persistent.planner import sources_of
from streamlog.sql.session import context_of
lazy from streamlog.benchmarking.completion import Stage
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.client.report import Report
lazy from streamlog.sql.persistent.workers.worker import QueryWorker

RESULT: Final = "benchmark_result"
"""The stream or table that a script's final SELECT fills."""


class Queries(Pipeline):
    """The persistent queries of a script. A final SELECT becomes one too."""

    needs_samples = True  # the columns of an undeclared topic are inferred from its records

    def __init__(self, script: str, topic: str | None) -> None:
        try:
            parts = parse_parts(script)
        except SqlError as error:
            raise ConfigError(
                f'invalid pipeline: a string must be SQL, and a command is a list such as ["python", "app.py"]; {error}',
                option="pipeline",
            ) from error
        statements = [part.statement for part in parts]
        self._script, self._select = script, None
        if statements and isinstance(statements[-1], syntax.Query):
            self._script, self._select = ";\n".join(part.text for part in parts[:-1]), parts[-1].text
        names = [part.name for part in statements if isinstance(part, (syntax.CreateAs, syntax.InsertQuery))]
        if not names and self._select is None:
            raise ConfigError("the SQL needs a CREATE ... AS SELECT, or a final SELECT", option="pipeline")
        super().__init__(", ".join(names) or "query", topic or _input_of(statements, names), None)
        self.required_partitions = _declared_partitions(statements, self.topic)
        self._workers: list[QueryWorker] = []

    def use_acks(self, acks: str) -> str:
        return transactional_note(acks)

    def start(self, cluster: Cluster, directory: Path, stack: ExitStack, timeout: float) -> None:
        stack.callback(stop_queries, cluster)
        if self._script:
            cluster.sql(self._script)
        if self._select is not None:
            try:
                cluster.sql(f"CREATE STREAM {RESULT} AS {self._select}")
            except SqlError:  # the result is a table, or else this raises the same error
                cluster.sql(f"CREATE TABLE {RESULT} AS {self._select}")
            self.notes.append("the SELECT ran as a persistent query")
        context = context_of(cluster)
        entries = context.queries_behind(None)
        if all(self.topic not in context.planner.inputs(entry) for entry in entries):
            raise ConfigError(
                f"no query reads the topic {self.topic!r}; set topic to their input", option="topic"
            )
        self._workers = [worker for entry in entries if (worker := context.workers.get(entry.name))]
        self.notes += (note for worker in self._workers for note in holding_notes(worker.app.program))
        stack.callback(self._add_warnings)

    def _add_warnings(self) -> None:
        for worker in self._workers:
            worker.wait_until_applied()
            self.notes += (str(warning) for warning in worker.status().warnings(worker.entry))

    def awaited(self) -> str | None:
        is_ready = all(worker.has_all_stores for worker in self._workers)
        return None if is_ready else "its queries have not started"

    def stages(self) -> set[Stage]:
        return {stage for worker in self._workers for stage in stages_of(worker.app.program)}

    def check(self) -> None:
        for worker in self._workers:
            if worker.failure is not None:
                raise BenchmarkError(f"query {worker.name} failed: {worker.error}") from worker.failure

    def reports(self) -> list[Report]:
        return [worker.app.report() for worker in self._workers]

    def setup_counts(self) -> list[SetupCounts]:
        return [SetupCounts() for _ in self._workers]


def _topic_of(statement: syntax.Create) -> str:
    return str(dict(statement.options).get("kafka_topic", statement.name))


def _declared_partitions(statements: list[syntax.Statement], topic: str) -> int | None:
    """Return the number of partitions with which a statement declares a topic, if it gives a valid one."""
    for statement in statements:
        if isinstance(statement, syntax.Create) and _topic_of(statement) == topic:
            count = str(dict(statement.options).get("partitions"))
            if count.isdecimal() and int(count):
                return int(count)
    return None


def _input_of(statements: list[syntax.Statement], results: list[str]) -> str:
    """Return the only topic that queries read but do not write, apart from tables. Raise ConfigError."""
    declared = {part.name.upper(): part for part in statements if isinstance(part, syntax.Create)}
    queries = [getattr(part, "query", part) for part in statements]
    sources = {
        source.name.upper(): source.name
        for query in queries
        if isinstance(query, syntax.Query)
        for source in sources_of(query)
        if source.name.upper() not in map(str.upper, results)
    }
    streams = [key for key in sources if key not in declared or declared[key].kind != "TABLE"]
    topics = [_topic_of(declared[key]) if key in declared else sources[key] for key in streams or sources]
    if len(topics) != 1:
        allowed = ", ".join(map(repr, topics)) or "nothing"
        raise ConfigError(
            f"set topic to the input that gets the records; the queries read {allowed}",
            option="topic",
            allowed=allowed,
        )
    return topics[0]
