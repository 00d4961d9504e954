"""Keep the plan of a key lookup, which takes longer to make than to execute, for as long as its columns hold."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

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
from streamlog.sql.pull.pull_query import ColumnarResult, PullQuery
from streamlog.sql.pull.sources import Statement
from streamlog.sql.typedefs import Parameters

if TYPE_CHECKING:
    from streamlog.sql.columns.topic_source import TopicSource
    from streamlog.sql.context import Context
    from streamlog.sql.persistent.catalogue.entries import CatalogueEntry


class PreparedLookup:
    """A query of one source, without subqueries. Only one thread at a time may use it.

    The first execution shows whether it is a lookup, and of which topic. The second one keeps its plan.
    """

    def __init__(self, context: Context, text: str, query: syntax.Query) -> None:
        self._context, self._text, self._query = context, text, query
        self._calls = [part.name for part in parts_of(query) if isinstance(part, syntax.Call)]
        self.topic: TopicSource | None = None
        """The topic of the last plan, if that can be reused."""
        self._plan: tuple[Statement, PullQuery, list[CatalogueEntry]] | None = None
        self._definitions: object = None
        self._views: Any = None

    def answer(self, parameters: Parameters) -> ColumnarResult:
        """Execute the query. Raises SqlError."""
        with collecting_warnings() as warnings:
            result = self._reused(parameters) or self._planned(parameters)
        if warnings:  # A plan gives some of them only once.
            self._plan = None
            warn(warnings)
        return result

    def _planned(self, parameters: Parameters) -> ColumnarResult:
        context, name, values = self._context, self._query.source.name, ParameterValues(parameters)
        statement = Statement(context, self._text, self._query, values)
        question = statement.validated()
        result = statement.answer(question)
        earlier, topic = self.topic, question.indexed_topic
        self._plan = self.topic = None
        if statement.add_new_fields():  # These columns belong to the rows that were just read.
            return statement.answer(statement.validated())
        # A topic that is created later could take a name that differs from this topic's in case.
        if (
            topic
            and not values.are_fixed
            and not topic.follows_registry
            and (topic.has_definition or topic.name == name)
        ):
            self.topic = topic
            if earlier is not None and earlier.name == topic.name:
                self._plan = statement, question, context.planner.feeding([name])
        return result

    def _reused(self, parameters: Parameters) -> ColumnarResult | None:
        """Execute the last plan. Otherwise note the present state, which a new plan will be at least as recent as."""
        if (topic := self.topic) is None:
            return None
        definitions, views = self._definitions, self._views
        self._definitions = (
            self._views_of(CATALOGUE),
            self._views_of(FLOW_TOPIC),
            *map(FUNCTIONS.get, self._calls),
        )
        plan = self._plan if definitions == self._definitions else None
        if plan is not None:
            self._context.catch_up_queries(plan[2])
        self._views = self._views_of(topic.name)
        if plan is None or (views != self._views and not self._has_same_columns(topic, views)):
            return None
        statement, question, _ = plan
        question.bind(parameters)
        result = statement.answer(question)
        return None if statement.add_new_fields() else result

    def _has_same_columns(self, topic: TopicSource, views: Any) -> bool:
        """Return whether a new plan would be the same, although the topic has changed."""
        if (
            not views
            or not self._views
            or views[0] != self._views[0]
            or len(self._views[1]) != topic.partitions
        ):
            return False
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

    def _views_of(self, topic: str) -> object:
        try:
            return LogFollower(self._context.cluster, topic).views()
        except UnknownTopicOrPartitionError, AuthorizationError:
            return None
