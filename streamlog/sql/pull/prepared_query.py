"""Keep the plan of a pull query that takes longer to plan than to execute.

Those are the queries of one source that need no scan: they find their records by key, in the cached rows of a table,
or in the store of a persistent query in this process.

A plan holds while all of these are unchanged:
 1. SQL's catalogue, the topics' descriptions, and the functions that the query calls.
 2. The ID, the options and the number of partitions of the source's topic.
 3. The columns that the topic's records imply, if they are inferred.

Each state is noted before the plan is made, so a change during the planning only causes another plan.
"""

from collections.abc import Collection, Sequence
from typing import NamedTuple

from streamlog.client.cluster_core import backend_of, is_remote
from streamlog.client.reading.log_follower import LogFollower
from streamlog.client.reading.record_decoder import AS_STORED
from streamlog.client.services.sql_exports import CATALOGUE
from streamlog.client.topics.stored_rows import Check
from streamlog.client.topics.table_replica import replica_of
from streamlog.core.cluster.cluster_image import FLOW_TOPIC
from streamlog.errors import AuthorizationError, UnknownTopicOrPartitionError
from streamlog.files.column_types import types_of
from streamlog.sql import syntax
from streamlog.sql.columns.rare_fields import NewFields
from streamlog.sql.columns.scope import ParameterValues
from streamlog.sql.execution import collecting_warnings, warn
from streamlog.sql.functions.registry import FUNCTIONS
from streamlog.sql.parsing.tree_transforms import parts_of
from streamlog.sql.pull.direct_lookup import DirectLookup, direct_lookup
from streamlog.sql.pull.pull_query import ColumnarResult, PullQuery
from streamlog.sql.pull.sources import Statement
from streamlog.sql.typedefs import Parameters, SqlValue
lazy from streamlog.client.rows import ResultWarning, Rows
lazy from streamlog.core.replica.replica import ReplicaState
lazy from streamlog.sql.columns.topic_source import TopicSource
lazy from streamlog.sql.context import Context
lazy from streamlog.sql.persistent.catalogue.entries import CatalogueEntry

type _Views = tuple[str, Sequence[ReplicaState]] | None
"""A topic's ID and the offsets of its partitions, or None if it does not exist or the user may not read it."""


class _Plan(NamedTuple):
    statement: Statement
    question: PullQuery
    feeding: "list[CatalogueEntry]"
    """The persistent queries that write to the source, directly or through others."""
    direct: DirectLookup | None
    inputs: list[LogFollower]
    """The topics that those queries read, if there is a direct lookup."""


class PreparedQuery:
    """A query of one source, without subqueries. Only one thread at a time may use it.

    The first execution shows whether the plan can be reused, and which topic it reads. The second one keeps its plan.
    """

    def __init__(self, context: Context, text: str, query: syntax.Query) -> None:
        self._context, self._text, self._query = context, text, query
        self._backend = backend_of(context.cluster)
        self._is_remote = is_remote(context.cluster)
        self._calls = [part.name for part in parts_of(query) if isinstance(part, syntax.Call)]
        self._definition_topics = [LogFollower(context.cluster, name) for name in (CATALOGUE, FLOW_TOPIC)]
        self._source: tuple[TopicSource, LogFollower] | None = None
        """The topic of the last plan, if that can be reused."""
        self._plan: _Plan | None = None
        self._definitions: object = None
        self._views: _Views = None
        self._options: object = None
        self._warnings: Collection[ResultWarning] = ()
        """The warnings of the last execution."""
        self._processed: list[_Views] = []
        """Offsets of the plan's inputs that its persistent queries are known to have processed."""

    @property
    def is_reusable(self) -> bool:
        """Whether the last execution has shown that keeping this object can save planning."""
        return self._source is not None

    @property
    def is_direct(self) -> bool:
        """Whether `look_up` can have a result."""
        return self._plan is not None and self._plan.direct is not None

    def answer(self, parameters: Parameters) -> ColumnarResult:
        """Bring the source up to date, and execute the query.

        Raises:
            SqlError: The query is invalid or cannot be evaluated.
        """
        with collecting_warnings() as warnings:
            result = self._reused(parameters, warnings) or self._planned(parameters)
        self._warnings = warnings
        warn(warnings)
        return result

    def look_up(self, value: SqlValue) -> Rows | None:
        """Execute a direct lookup with the value of the only parameter. Return None if `answer` is needed."""
        plan = self._plan
        if plan is None or plan.direct is None or self._warnings:
            return None
        self._check_source()
        if self._plan is None:
            return None
        rows = plan.direct.rows(value)
        # Offsets never return to an earlier value. If they are unchanged now, they were during the whole read.
        self._check_definitions()
        is_current = self._plan is plan and list(map(_views_of, plan.inputs)) == self._processed
        return rows if is_current else None

    # -- executing -------------------------------------------------------------------------------------------

    def _reused(self, parameters: Parameters, warnings: Collection[ResultWarning]) -> ColumnarResult | None:
        """Execute the last plan, or return None if it does not hold. `warnings` collects those of this execution."""
        if self._source is None:
            return None
        self._check_definitions()
        if self._plan is not None:
            inputs = list(map(_views_of, self._plan.inputs))
            self._context.catch_up_queries(self._plan.feeding)
            self._processed = inputs
        self._check_source()
        # The warnings about persistent queries have just been repeated. A plan gives some others only once.
        if self._plan is None or not all(warning in warnings for warning in self._warnings):
            return None
        statement, question = self._plan.statement, self._plan.question
        values = ParameterValues(parameters)
        question.bind(values)
        result = statement.answer(question)
        if statement.add_new_fields():
            return None
        if self._reusable_topic(question, values) is None:
            self._plan = self._source = None
        return result

    def _planned(self, parameters: Parameters) -> ColumnarResult:
        """Plan the query and execute it. Keep the plan if the state of its topic has been noted."""
        values = ParameterValues(parameters)
        statement = Statement(self._context, self._text, self._query, values)
        question = statement.validated()
        result = statement.answer(question)
        earlier = self._source
        self._plan = self._source = None
        self._processed = []
        if statement.add_new_fields():  # These columns belong to the rows that were just read.
            return statement.answer(statement.validated())
        if (topic := self._reusable_topic(question, values)) is not None:
            self._source = topic, LogFollower(self._context.cluster, topic.name)
            if earlier is not None and earlier[0].name == topic.name:
                self._plan = self._plan_of(statement, question)
        return result

    def _reusable_topic(self, question: PullQuery, values: ParameterValues) -> TopicSource | None:
        """Return the topic of a plan that has just been executed, unless that plan must not be executed again."""
        topic = question.unscanned_topic
        if topic is None or values.are_fixed or topic.follows_registry:
            return None
        # A topic that is created later could take a name that differs from this topic's in case.
        return topic if topic.has_definition or topic.name == self._query.source.name else None

    def _plan_of(self, statement: Statement, question: PullQuery) -> _Plan:
        cluster, planner = self._context.cluster, self._context.planner
        feeding = planner.feeding([self._query.source.name])
        follows_inputs = all(map(planner.follows_inputs, feeding))
        # On Apache Kafka, the time goes into requests, and a direct lookup that fails would repeat them.
        direct = direct_lookup(question) if follows_inputs and not self._is_remote else None
        names = {name for entry in feeding for name in planner.inputs(entry)} if direct else ()
        return _Plan(statement, question, feeding, direct, [LogFollower(cluster, name) for name in names])

    # -- whether the plan holds ------------------------------------------------------------------------------

    def _check_definitions(self) -> None:
        """Note the state of the catalogue, the descriptions and the functions. Drop the plan if it has changed."""
        definitions = *map(_views_of, self._definition_topics), *map(FUNCTIONS.get, self._calls)
        if definitions != self._definitions:
            self._definitions, self._plan = definitions, None

    def _check_source(self) -> None:
        """Note the state of the source's topic. Drop the plan unless a new one would be the same."""
        assert self._source is not None
        topic, follower = self._source
        views, earlier = _views_of(follower), self._views
        # A shared directory returns the same object until the topic or its metadata changes.
        if views is earlier:
            return
        options = self._options_of(topic.name)
        has_same_options = options == self._options
        self._views, self._options = views, options
        if self._plan is None or (has_same_options and views == earlier):
            return
        is_same_topic = views and earlier and views[0] == earlier[0] and len(views[1]) == topic.partitions
        if not (has_same_options and is_same_topic and self._keeps_columns(topic)):
            self._plan = None

    def _options_of(self, topic: str) -> object:
        """Return a topic's options, which can make it a table or give it an index. Apache Kafka has no indexes."""
        try:
            return None if self._is_remote else self._backend.topic(topic).config
        except UnknownTopicOrPartitionError:
            return None

    def _keeps_columns(self, topic: TopicSource) -> bool:
        """Return whether a topic has the columns of the plan, although its records have changed."""
        if topic.is_declared or (topic.has_described_columns and topic.is_sample):
            return True
        if not (topic.has_described_columns and topic.is_table):
            return False
        # The new records of a small table would be sampled, and could add fields or the column types of an import.
        known = NewFields(topic, self._query).check
        check = Check(
            ("plain", known.name),
            lambda part: known.accepts(part) and not any(map(types_of, part.headers or ())),
        )
        return replica_of(self._context.cluster, topic.name).find((), AS_STORED, check).is_regular


def _views_of(follower: LogFollower) -> _Views:
    try:
        return follower.views()
    except UnknownTopicOrPartitionError, AuthorizationError:
        return None
