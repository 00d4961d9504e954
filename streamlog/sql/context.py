"""The state shared by a cluster's SQL statements: the catalogue, the planner and the running queries."""

from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from typing import Final

from msgspec.structs import replace

from streamlog.client.rows import ResultWarning
from streamlog.errors import AuthorizationError, IllegalStateError, NonEmptyGroupError, StreamlogError
from streamlog.runtime import new_lock
from streamlog.sql import syntax
from streamlog.sql.execution import collecting_warnings, warn
from streamlog.sql.lexer import error_at
from streamlog.sql.persistent.catalogue.entries import STATUS_PREFIX, TOPIC, Catalogue, CatalogueEntry
from streamlog.sql.persistent.catalogue.status import QueryStatus, QueryStatuses
from streamlog.sql.persistent.planner import Planner, query_of, sources_of
from streamlog.sql.persistent.workers.catch_up import CatchUp
from streamlog.sql.persistent.workers.chains import Chains
from streamlog.sql.persistent.workers.query_group import SESSION_MS, QueryGroup, edit_group
from streamlog.sql.persistent.workers.supervisor import Workers
from streamlog.sql.pull.materialized_tables import MaterializedTables
from streamlog.sql.statements.assertions import AssertedOffsets
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.sql.persistent.upgrade.steps import upgraded, with_target_class
lazy from streamlog.sql.persistent.workers.error_policy import ErrorOptions
lazy from streamlog.sql.persistent.workers.worker import QueryWorker
lazy from streamlog.streams.for_sql.running import group_lock

_EARLIER_INPUTS: Final = STATUS_PREFIX + "inputs:"
"""Followed by the topic of a stream, the key for the IDs of the topics from which ended queries have filled it."""
_LEFT_TOPIC: Final = STATUS_PREFIX + "left:"
"""Followed by the name of a dropped query, the key for the ID and the name of the topic that it has left."""


class Context:
    """The shared SQL state of a cluster. Each cluster has one instance."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.catalogue = Catalogue(cluster)
        self.planner = Planner(cluster, self.catalogue)
        self.statuses = QueryStatuses(self.catalogue.log)
        self.workers = Workers(cluster, self.catalogue, self.statuses, self._new_worker, self.group)
        self.chains = Chains(cluster, self.catalogue, self.planner)
        self.catch_up_queries = CatchUp(
            cluster, self.catalogue, self.planner, self.statuses, self.workers, self.chains, self.group
        )
        """Brings the given queries up to date, in order."""
        self.stores = MaterializedTables(self)
        self.asserted = AssertedOffsets()
        self.changing = new_lock()
        """The lock that a statement holds while it reads and then modifies the catalogue."""

    def _new_worker(self, entry: CatalogueEntry, revision: int) -> QueryWorker:
        """Upgrade a persistent query if necessary, and build the worker that runs it."""
        return QueryWorker(self, with_target_class(self, upgraded(self, entry)), revision)

    def queries_behind(self, names: Sequence[str] | None) -> list[CatalogueEntry]:
        """Return the unpaused queries that feed the given streams and tables, upstream queries first.

        Args:
            names: The names of the streams and tables, or None for all of them.
        """
        if names is None:
            names = [entry.into or entry.name for entry in self.catalogue.entries().values() if entry.query]
        return [entry for entry in self.planner.feeding(names) if not entry.is_paused]

    def group(self, entry: CatalogueEntry) -> QueryGroup:
        """Return the view of the processes that run a query."""
        return QueryGroup(self.cluster, entry.name, self.planner.inputs(entry), self.planner.output(entry))

    def state_of(self, entry: CatalogueEntry) -> str:
        """Return a query's state in the whole cluster: "running", "paused", "failed" or "waiting"."""
        if entry.is_paused:
            return "paused"
        worker = self.workers.get(entry.name)
        try:
            if (worker is not None and worker.is_running) or self.group(entry).runners():
                return "running"
        except AuthorizationError:
            message = f"query {entry.name} may be running elsewhere: this user may not describe its group"
            warn([ResultWarning(message, 0)])
        return "waiting" if self.status_of(entry).error is None else "failed"

    def status_of(self, entry: CatalogueEntry) -> QueryStatus:
        """Return a query's status, including what this process has not published yet."""
        return self.workers.status_of(entry.name)

    def set_policy(self, text: str, node: syntax.Node, entry: CatalogueEntry, policy: ErrorOptions) -> None:
        """Set the error policy of an entry that is about to be stored.

        Raises:
            SqlError: The dead letters would be mixed with the query's input or output.
        """
        entry.on_error, entry.dead_letters = policy
        used = {*self.planner.made_of(self.planner.inputs(entry)), self.planner.output(entry), TOPIC}
        if policy.dead_letters in used:
            message = f"dead_letters={policy.dead_letters!r} is a topic that the query reads or writes"
            raise error_at(text, node.at, node.width, message)

    @contextmanager
    def locking(self, statement: syntax.Node) -> Iterator[None]:
        """Keep the statements of other clients from changing the existing queries that a statement changes."""
        entries = self.catalogue.entries()
        names: list[str] = []
        if isinstance(statement, (syntax.Control, syntax.Drop)) or (
            isinstance(statement, syntax.CreateAs) and statement.or_replace
        ):
            names = sorted(entries) if statement.name is None else [statement.name.upper()]
        with ExitStack() as locks:
            for entry in (entries[name] for name in names if name in entries and entries[name].query):
                locks.enter_context(group_lock(self.cluster, edit_group(entry.name), TOPIC, SESSION_MS))
            yield

    def pause(self, entry: CatalogueEntry) -> None:
        """Pause a query, and wait until it has stopped in every process.

        Raises:
            StreamlogTimeoutError: A process is still running the query after a minute.
        """
        if not entry.is_paused:
            self.catalogue.put(entry.name, replace(entry, is_paused=True))
        self.workers.stop([entry.name])

        def is_resumed() -> bool:
            current = self.catalogue.find(entry.name)
            return current is not None and not current.is_paused

        self.group(entry).wait_until_stopped(unless=is_resumed)

    def readers_of(self, view: CatalogueEntry) -> list[CatalogueEntry]:
        """Return the queries that read a stream or table by its name."""
        return [
            entry
            for entry in self.catalogue.entries().values()
            if entry.query
            and any(each.name.upper() == view.name.upper() for each in sources_of(query_of(entry)))
        ]

    def restart_readers(self, view: CatalogueEntry) -> None:
        """Stop the workers that have planned with a view's earlier declaration, in every process.

        Their supervisors start new ones, but not while the view has an `unfinished_query`.
        """
        for entry in self.readers_of(view):
            self._restart(self.group(entry))

    def _restart(self, group: QueryGroup) -> None:
        earlier: set[str] = set()
        with suppress(AuthorizationError):
            earlier = {member.member_id for member in group.runners()}
        self.catalogue.log.touch(group.name.upper())
        if earlier:
            group.wait_until_stopped(lambda: earlier.isdisjoint(each.member_id for each in group.runners()))

    def finish(self, entry: CatalogueEntry) -> None:
        """Pause a query that is being replaced. If it runs, let it process the existing records first."""
        if self.state_of(entry) == "running":
            with suppress(StreamlogError), collecting_warnings():  # The replacement may be the remedy.
                self.catch_up_queries([entry])
        self.pause(entry)

    def end(self, entry: CatalogueEntry) -> None:
        """Stop a query in every process, and delete its state and status."""
        self.pause(entry)
        self.group(entry).wait_until_released()
        self.chains.remember_output(entry)
        # Without an error, its offsets may have expired.
        has_run = not self.statuses.get(entry.name).error or any(
            self.cluster.consumer_group(entry.name).offsets().values()
        )
        if has_run and (entry.into is not None or entry.declared.kind == "STREAM"):
            output = self.planner.output(entry)
            note = " ".join(sorted(self.earlier_inputs(output) | self.input_ids(entry))).encode()
            self.catalogue.log.update(_EARLIER_INPUTS + output, lambda _: note or None)
        try:
            self.planner.reset(entry)
        except IllegalStateError, NonEmptyGroupError:
            # A process that was just starting the query has joined its group, and leaves it immediately.
            self.group(entry).wait_until_stopped(unless=lambda: False)
            self.planner.reset(entry)
        self.statuses.delete(entry.name)

    def input_ids(self, entry: CatalogueEntry) -> set[str]:
        """Return the IDs of the topics whose records reach a query, directly or through other queries."""
        topics = self.planner.made_of(self.planner.inputs(entry)).intersection(self.cluster.topics)
        return {self.cluster.topic(topic).topic_id for topic in topics}

    def earlier_inputs(self, topic: str) -> set[str]:
        """Return the `input_ids` of the queries that wrote to a stream's topic and have ended."""
        return set(self.catalogue.log.read().values.get(_EARLIER_INPUTS + topic, b"").decode().split())

    def forget_inputs(self, topic: str) -> None:
        """Remove the `earlier_inputs` of a topic that has been deleted."""
        self.catalogue.log.update(_EARLIER_INPUTS + topic, lambda _: None)

    def note_left_topic(self, name: str, topic: str | None) -> None:
        """Record the topic of a query that is dropped without it, or with None, that there is none."""
        note = (
            f"{self.cluster.topic(topic).topic_id} {topic}" if topic and topic in self.cluster.topics else ""
        )
        self.catalogue.log.update(_LEFT_TOPIC + name.upper(), lambda _: note.encode() or None)

    def left_topic(self, name: str) -> str | None:
        """Return the topic that a dropped query has left, unless it has been recreated or is in use again."""
        note = self.catalogue.log.read().values.get(_LEFT_TOPIC + name.upper(), b"").decode()
        topic_id, _, topic = note.partition(" ")
        entries = self.catalogue.entries().values()
        if topic not in self.cluster.topics or any(
            each.create and each.declared.topic == topic for each in entries
        ):
            return None
        return topic if self.cluster.topic(topic).topic_id == topic_id else None

    def catch_up(self, names: Sequence[str]) -> None:
        """Bring the given tables up to date with their sources."""
        self.catch_up_queries(self.planner.feeding(names))
