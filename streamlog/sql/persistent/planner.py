"""Resolve the names in a statement to topics and their columns, and build applications for queries."""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from functools import cache, lru_cache, partial
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from streamlog.client.declarations.descriptions import description_of
from streamlog.client.services.internals import runtime_of
from streamlog.errors import AuthorizationError, SqlError, UnknownTopicOrPartitionError
from streamlog.errors.wording import closest
from streamlog.format.batch_columnar import COPY_PREFIX
from streamlog.sql import syntax
from streamlog.sql.columns.cell_text import with_cell_text
from streamlog.sql.columns.precedence import with_precedence
from streamlog.sql.columns.rare_fields import find_other_spellings, with_rare_fields
from streamlog.sql.columns.topic_source import TopicSource
from streamlog.sql.columns.zoned_windows import zoned_event_time
from streamlog.sql.formats.inference import SAMPLE_RECORDS
from streamlog.sql.functions.held_types import ANY_UUID, RAW_UUID
from streamlog.sql.lexer import error_at
from streamlog.sql.parsing.parser import parse
from streamlog.sql.parsing.tree_transforms import changed, fingerprint, parts_of
from streamlog.sql.persistent.catalogue import entries as catalogue
from streamlog.sql.persistent.catalogue.actual_types import (
    ACTUAL_TYPES,
    INFERS_TRAITS,
    described_types,
    encoded,
    remembered_types,
)
from streamlog.sql.persistent.catalogue.application_outputs import (
    OUTPUT_TYPES,
    apply_output_types,
    with_decimal_keys,
)
from streamlog.sql.persistent.catalogue.described import Reading
from streamlog.sql.persistent.catalogue.entries import Catalogue, CatalogueEntry, as_text, from_text
from streamlog.sql.persistent.catalogue.key_forms import CURRENT_FORMS, KeyForms
from streamlog.sql.persistent.catalogue.readings import (
    implied_table,
    implies_lookups,
    reading_of,
    undeclared_versions,
)
from streamlog.sql.persistent.catalogue.rules import EARLIER_OPTIONS, KSQLDB, STANDARD, QueryOptions
from streamlog.sql.persistent.common.subquery_order import check_subquery_order
from streamlog.sql.typedefs import Parameters
from streamlog.values.calendars import Calendar
from streamlog.values.descriptions import TABLE
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.sql.columns.counted_casts import tried_columns
lazy from streamlog.sql.columns.shifted_times import shifts_time
lazy from streamlog.sql.persistent.catalogue.declarations import Declaration
lazy from streamlog.sql.persistent.catalogue.key_zones import has_zones, names_in_keys
lazy from streamlog.sql.persistent.common.inputs import (
    QuerySource,
    SingleSource,
    respelled_sources,
    side_of,
    with_key_checks,
)
lazy from streamlog.sql.persistent.common.join_keys import check_windowed_keys
lazy from streamlog.sql.persistent.common.lookups import combines_rows, looked_up
lazy from streamlog.sql.persistent.common.view_versions import ends_of_lost_versions
lazy from streamlog.sql.persistent.common.volatility import clock_in_condition, never_expires
lazy from streamlog.sql.persistent.nested.query import NestedQuery
lazy from streamlog.sql.persistent.simple.join_plan import JoinPlan
lazy from streamlog.sql.persistent.simple.joins import JoinedSources
lazy from streamlog.sql.persistent.simple.query import SimpleQuery
lazy from streamlog.sql.semantics import TRUNCATED_QUOTIENTS
lazy from streamlog.streams.for_sql.deployment import read_committed, read_recorded
lazy from streamlog.streams.for_sql.programs import Hooks, Streams
lazy from streamlog.streams.for_sql.running import reset
lazy from streamlog.streams.for_sql.steps import LookupRule

type Continuous = SimpleQuery | NestedQuery

_KEY_VERSION: Final = " key"
"""The suffix of a topic's name under which `CatalogueEntry.found` has the version of its undeclared keys."""
_VALUE_VERSION: Final = " value"
_READING: Final = " reading"
_RARE_COLUMNS: Final = " rare columns"
_LINE_USE: Final = " lines"


class _Use(msgspec.Struct, frozen=True):
    """The query for which sources are resolved, which determines how a described topic is read."""

    query: syntax.Query | None = None
    wants_rows: bool = False
    """Whether it is a pull query or fills a table."""
    before: CatalogueEntry | None = None
    """The stored query, or the one that is being replaced."""
    is_new: bool = True
    """Whether the query comes from a statement rather than from the catalogue."""
    has_default_rules: bool = False
    """Whether that statement lacks the property `semantics`."""
    options: QueryOptions = EARLIER_OPTIONS
    is_ksqldb: bool = False
    """Whether it is a persistent or push query in ksqlDB's dialect."""
    is_pull: bool = False

    @property
    def key_forms(self) -> KeyForms:
        if self.before is None:
            return CURRENT_FORMS
        return replace(
            self.before.key_forms, is_earlier=self.options.is_earlier, has_raw_text=self.options.reads_text
        )


class Planner:
    """Resolves names and plans queries using a cluster's topics and its catalogue."""

    def __init__(self, cluster: Cluster, catalogue: Catalogue) -> None:
        self._cluster = cluster
        self._catalogue = catalogue

    @property
    def topics(self) -> list[str]:
        """The user topics and query results, excluding internal topics."""
        return [
            name
            for name in self._cluster.topics
            if name != catalogue.TOPIC and not name.endswith(("-changelog", "-repartition", "-stores"))
        ]

    def source(self, text: str, source: syntax.TableReference) -> TopicSource:
        """Resolve a source name, ignoring case.

        Raises:
            SqlError: No stream, table or topic has that name.
        """
        return self._resolve(text, source, _Use())[1]

    def table(
        self, text: str, source: syntax.TableReference, pull_query: syntax.Query | None = None
    ) -> tuple[TopicSource, bool]:
        """Resolve a source name like `source`, and also return whether it is a table."""
        known, topic = self._resolve(text, source, _Use(pull_query, wants_rows=True, is_pull=True))
        return topic, topic.is_table or (known is not None and known.kind == "TABLE")

    def stored_source(self, entry: CatalogueEntry, source: syntax.TableReference) -> TopicSource:
        """Resolve a source of a stored query, with the columns that the query knows."""
        return self._resolve(entry.query or "", source, _Use(before=entry, is_new=False))[1]

    def with_current_classes(self, entry: CatalogueEntry) -> CatalogueEntry:
        """Give a stored query the current description of each source's class, if it has the same columns.

        The first descriptions do not show which strings are durations.
        """
        for node in sources_of(query_of(entry)):
            source = self.stored_source(entry, node)
            if source.reading is not None:
                reading = self._reading(source.name, _Use(before=entry), may_be_table=True)
                found = entry.found | {source.name + _READING: msgspec.json.encode(reading).decode()}
                if self.stored_source(candidate := replace(entry, found=found), node).found == source.found:
                    entry = candidate
        return entry

    def topic(
        self,
        name: str,
        known: Declaration | None = None,
        before: CatalogueEntry | None = None,
        reading: Reading | None = None,
    ) -> TopicSource:
        """Return the source for a topic, given its exact name. `before` is the stored query that reads it."""
        nonce = f"{runtime_of(self._cluster).random.getrandbits(128):032x}"
        remembered = None if before is None else before.found.get(name)
        value_version = None if before is None else before.found.get(name + _VALUE_VERSION)
        stored = None if before is None else before.found.get(name + _RARE_COLUMNS)
        rare_columns = None if stored is None else from_text(stored)
        source = TopicSource(
            self._cluster.consumer,
            name,
            len(self._cluster.topic(name)),
            nonce,
            None if known is None else known.bound(self._cluster).layout(),
            None if remembered is None else from_text(remembered),
            is_stored=before is not None,
            event_time=None if known is None else known.event_time,
            cluster=self._cluster,
            value_version=int(value_version) if isinstance(value_version, str) else None,
            reading=reading,
            rare_columns=rare_columns if isinstance(rare_columns, dict) else None,
            line_use=None if before is None else before.found.get(name + _LINE_USE),
            truncates=before is not None
            and (before.is_outdated or TRUNCATED_QUOTIENTS in before.earlier_rules),
        )
        source.has_definition = known is not None
        source.declaration = known
        if known is not None and known.is_result and known.keys.format == "PLAIN" and not known.keys.columns:
            source.result_key = known.key_column
        source.max_ahead_ms = None if known is None else known.max_ahead_ms
        if before is not None and source.registered is not None:
            version = before.found.get(name + _KEY_VERSION)
            source.registered.key_version = int(version) if isinstance(version, str) else None
        return source

    def _reading(self, topic: str, use: _Use, *, may_be_table: bool) -> Reading | None:
        """Return how to read a topic. A stored query keeps what it chose, even if that was no description."""
        if use.before is None or not use.before.query or topic not in self.inputs(use.before):
            if not use.is_new:
                return None
            description = with_decimal_keys(self._cluster, topic, description_of(self._cluster, topic))
            if use.query is not None and may_be_table:
                if description is not None and description.kind is not None:
                    return reading_of(description, topic, use.query, use.wants_rows)
                table = implied_table(self._cluster, topic, description)
                if table is None and description is not None:
                    as_table = reading_of(replace(description, kind=TABLE), topic, use.query, use.wants_rows)
                    if as_table.is_table:
                        table = undeclared_versions(self._cluster, topic, description, use.is_pull)
                if table and (reading := reading_of(table, topic, use.query, use.wants_rows)).is_table:
                    return reading
            return None if description is None else Reading(description)
        stored = use.before.found.get(topic + _READING)
        if not isinstance(stored, str):
            return None
        reading = msgspec.json.decode(stored, type=Reading)
        if use.is_new and (current := description_of(self._cluster, topic)) and current.columns:
            # A replacement may use the fields that the class has gained.
            reading = replace(reading, description=replace(reading.description, value=current.value))
        return reading if may_be_table else Reading(reading.description)

    def _resolve(
        self, text: str, source: syntax.TableReference, use: _Use
    ) -> tuple[Declaration | None, TopicSource]:
        known = None
        statements = text
        before = use.before
        if source.is_topic:
            if source.name not in self._cluster.topics:
                raise error_at(text, source.at, source.width, f"there is no topic {source.name!r}")
            topic = self.topic(source.name, reading=self._reading(source.name, use, may_be_table=False))
        elif (entry := self._catalogue.find(source.name)) is not None and entry.create is not None:
            entry.check_version()
            known = entry.declared.bound(self._cluster)
            statements = text + entry.create
            reading = self._reading(known.topic, use, may_be_table=False) if known.columns is None else None
            topic = self.topic(known.topic, known, before, reading)
            topic.is_ksqldb = self.is_ksqldb(entry)
            if not (topic.is_ksqldb or entry.query):
                topic.ignore_punctuation()
        elif (name := spelled(source.name, self._cluster.topics)) is not None:
            topic = self.topic(name, None, before, self._reading(name, use, may_be_table=True))
        else:
            raise self._unknown(text, source)
        # A query that names their headers handles them itself.
        topic.keeps_copies = COPY_PREFIX in statements
        query = use.query or (query_of(before) if before is not None and before.query else None)
        is_stored = before is not None and before.query and topic.name in self.inputs(before)
        apply_output_types(topic, query, before if is_stored else None)
        _apply_actual_types(topic, source.name, use, before if is_stored else None)
        if query is not None and "TRY_CAST" in text.upper():
            topic.tried_columns = tried_columns(text, query)
        topic.shifts_time = query is not None and "CONVERT_TZ" in text.upper() and shifts_time(query, source)
        topic.zoned_time = None if query is None else zoned_event_time(query, topic.event_time)
        return known, topic

    def is_ksqldb(self, entry: CatalogueEntry) -> bool:
        """Return whether a stream, table or stored query is in ksqlDB's dialect, and so gives ksqlDB's results.

        That is decided when it is created. If an earlier release has created it, a stream or table over a topic is in
        that dialect if its WITH clause names a format, and a query if one of its sources is.
        """
        if entry.is_ksqldb is not None:
            return entry.is_ksqldb
        return self.has_ksqldb_source(query_of(entry)) if entry.query else entry.names_format

    def has_ksqldb_source(self, query: syntax.Query) -> bool:
        """Return whether a query reads a stream or table in ksqlDB's dialect."""
        entries = (self._catalogue.find(node.name) for node in sources_of(query) if not node.is_topic)
        return any(entry is not None and entry.create and self.is_ksqldb(entry) for entry in entries)

    def calendar_of(self, name: str) -> Calendar | None:
        """Return the calendar of the windows in the keys of a stream, table or topic."""
        if (entry := self._catalogue.find(name)) is not None and entry.create is not None:
            return entry.declared.keys.calendar
        topic = spelled(name, self._cluster.topics)
        description = None if topic is None else description_of(self._cluster, topic)
        return None if description is None or description.key is None else description.key.calendar

    def _unknown(self, text: str, source: syntax.TableReference) -> SqlError:
        declared = [entry.name for entry in self._catalogue.entries().values() if entry.create]
        names = list(dict.fromkeys([*declared, *self.topics]))
        similar = closest(source.name.upper(), [name.upper() for name in names])
        hint = f"; did you mean {next(name for name in names if name.upper() == similar)}?" if similar else ""
        existing = ", ".join(names[:8]) + (", ..." if len(names) > 8 else "") or "none"
        message = f"there is no stream, table or topic {source.name!r}{hint}; there are {existing}"
        return error_at(text, source.at, source.width, message)

    # -- persistent and push queries -------------------------------------------------------------------------

    def persistent_query(
        self,
        text: str,
        query: syntax.Query,
        parameters: Parameters,
        before: CatalogueEntry | None = None,
        kind: str | None = None,
        rules: str | None = None,
        *,
        fills_table: bool = False,
        is_insert: bool = False,
        rebuilds: bool = False,
        prefers_simple: bool = False,
    ) -> Continuous:
        """Plan and validate a new query that runs continuously.

        Args:
            text: The SQL text, for error positions.
            query: The parsed query.
            parameters: The values of the `?` placeholders.
            before: The catalogue entry that the query replaces. Its inferred schemas are reused.
            kind: "STREAM" or "TABLE", if the query is to fill one.
            rules: The value of the property `semantics`. Without it, `before` or the sources decide.
            fills_table: Whether it reads the current rows of described tables, as the query of CREATE TABLE AS does.
            is_insert: Whether it is the query of an INSERT, whose records of a stream replace rows by their keys.
            rebuilds: Whether the statement asks for a rebuild.
            prefers_simple: Whether to use the simple planner wherever the form of the query allows that.

        Raises:
            SqlError: The query is invalid.
        """
        stored = before if before is not None and before.query else None
        chosen = rules
        if rules is None and stored is not None:
            is_ksqldb, options = self.is_ksqldb(stored), stored.options
            chosen = STANDARD if stored.rules == STANDARD else None
        else:
            is_ksqldb = self.has_ksqldb_source(query) if rules is None else rules == KSQLDB
            chosen = rules or (None if is_ksqldb else STANDARD)
            options = QueryOptions(
                is_earlier=stored is not None and stored.options.is_earlier and rules == KSQLDB,
                reads_text=stored is not None and stored.options.reads_text,
                is_simple=None if rules is None else stored is not None and is_simple(stored),
                reads_tombstones=chosen == STANDARD and (rules == STANDARD or combines_rows(query)),
            )
        looks_up = options.is_earlier or is_ksqldb or is_insert or prefers_simple or implies_lookups(query)
        options = replace(
            options,
            is_simple=prefers_simple or options.is_simple,
            follows_tables=fills_table and not looks_up,
        )
        use = _Use(query, fills_table, before, True, rules is None, options, is_ksqldb)
        if stored and stored.options.is_earlier and rules == stored.rules == STANDARD and not rebuilds:
            # Only this property can have given a query of a simple form these semantics, so it asks for no change.
            kept = replace(use, options=stored.options)
            use = kept if self._plan(text, query, parameters, kept, kind, chosen).has_simple_form else use
        try:
            persistent = self._plan(text, query, parameters, use, kind, chosen)
        except SqlError as error:
            for other, hint in self._alternatives(query, use):
                with suppress(SqlError):
                    self._plan(text, query, parameters, other, kind, chosen)
                    message, separator, quotation = str(error).partition("\n")
                    error = SqlError(
                        f"{message}. {hint}{separator}{quotation}", line=error.line, column=error.column
                    )
                    break
            raise error from None
        is_repeated = stored is not None and fingerprint(query_of(stored)) == fingerprint(query)
        # Stored queries are exempt from these checks, because they must continue.
        if isinstance(persistent, SimpleQuery):
            persistent.check_volatile_calls(is_stored=kind is not None)
        check_subquery_order(text, query)
        is_new_table = kind == "TABLE" and not (is_ksqldb or is_repeated)
        if (rules == STANDARD or is_new_table) and (call := clock_in_condition(query)) is not None:
            raise error_at(text, call.at, call.width, never_expires(call))
        if rules != STANDARD and (stored is None or is_simple(stored)):
            check_windowed_keys(text, query, self._is_windowed_stream)
        return persistent

    def _alternatives(self, query: syntax.Query, use: _Use) -> Iterator[tuple[_Use, str]]:
        """Yield the other ways to read the tables of an invalid query, each with the advice to give if it works."""
        for node in sources_of(query):
            topic = self.topic_of(node.name)
            reading = self._reading(topic, use, may_be_table=not node.is_topic)
            if reading is not None and reading.is_table and not reading.description.is_declared:
                hint = (
                    f"This query reads the current rows of {topic}. Its changes are FROM TOPIC '{topic}' in a pull "
                    f"query, and here the stream of CREATE STREAM changes WITH (kafka_topic='{topic}')"
                )
                yield replace(use, wants_rows=False), hint
                break
        if use.options.follows_tables:
            hint = (
                "This query follows the changes of the tables that it joins. To look up each record's row once, "
                "write FOR SYSTEM_TIME AS OF the stream's rowtime after the table's name"
            )
            yield replace(use, options=replace(use.options, follows_tables=False)), hint

    def is_table(self, entry: CatalogueEntry, node: syntax.TableReference) -> bool:
        """Return whether a stored query reads a source as a table, because of a declaration or a description."""
        if (source := self._catalogue.find(node.name)) is not None and source.create is not None:
            return source.declared.kind == "TABLE"
        use = _Use(before=entry, is_new=False)
        reading = self._reading(self.topic_of(node.name), use, may_be_table=not node.is_topic)
        return reading is not None and reading.is_table

    def lookups(self, entry: CatalogueEntry) -> set[str]:
        """Return the names of the tables in which a stored query looks up rows, and whose changes it does not follow."""
        query = query_of(entry)
        use = _Use(before=entry, is_new=False)
        tables = set()
        for node in sources_of(query):
            reading = self._reading(self.topic_of(node.name), use, may_be_table=not node.is_topic)
            if self.is_table(entry, node) and (node.as_of or not (reading and reading.has_current_rows)):
                tables.add(node.name)
        return set(looked_up(query, tables.__contains__, entry.options.follows_tables))

    def _is_windowed_stream(self, source: syntax.TableReference) -> bool:
        entry = self._catalogue.find(source.name) if source.name and source.query is None else None
        known = None if entry is None or entry.create is None else entry.declared
        return known is not None and known.kind == "STREAM" and known.keys.window_ms is not None

    def _plan(
        self,
        text: str,
        query: syntax.Query,
        parameters: Parameters,
        use: _Use,
        kind: str | None,
        rules: str | None,
    ) -> Continuous:
        if (before := use.before) is not None:
            before.check_version()
        nodes = sources_of(query)
        is_nested = not is_flat(query) or (kind == "STREAM" and (query.is_distinct or query.emit == "FINAL"))
        # A stored query keeps its planner, and the simple one has no use for ORDER BY.
        ignores_order = before is not None and before.rules == KSQLDB and text == before.query
        is_nested = is_nested or (bool(query.order_by) and not ignores_order)
        sides: list[QuerySource] = []
        names: list[str] = []
        for node in nodes:
            if not is_nested or node.name.upper() not in map(str.upper, names):
                sides.append(self._side(text, node, query, use))
                names.append(node.name)
        options = use.options
        has_current_rows = any(side.has_current_rows for side in sides)
        if not (use.is_ksqldb and any(side.source.is_ksqldb for side in sides)):
            for side in sides:  # The property `semantics` overrides the declarations.
                side.source.is_ksqldb = use.is_ksqldb
        sides = with_key_checks(sides, query, is_nested, None if before is None else before.respelled)
        by_name = {
            name.upper(): replace(side, name=name)
            for name, side in reversed([*zip(names, sides, strict=True)])
        }
        sources = [side.source for side in sides]
        query = _with_integer_division(query) if options.is_earlier else query
        self._prepare(text, query, sources, before)

        def plan() -> Continuous:
            return self._planned(text, query, parameters, use, rules, sides, by_name, is_nested)

        try:
            persistent = with_rare_fields(text, query, sources, plan) if before is None else plan()
        except SqlError:
            # A stored query must be planned whatever it costs, so read all records.
            if before is None or not sum(source.look_at_all() for source in sources):
                raise
            persistent = plan()
        if isinstance(persistent, NestedQuery):
            options = replace(options, replaces_simple=persistent.replaces_simple)
            if before is not None and before.create and before.declared.key_column:
                persistent.has_simple_layout = bool(before.declared.keys.columns)
            elif use.has_default_rules and has_current_rows and not (is_nested or query.joins):
                persistent.has_simple_layout = True
        persistent.options = replace(options, is_simple=isinstance(persistent, SimpleQuery))
        persistent.is_ksqldb = use.is_ksqldb
        persistent.respelled = respelled_sources(sides)
        persistent.found = _found(sources)
        if before is not None and options.reads_text and INFERS_TRAITS in before.found:
            persistent.found[INFERS_TRAITS] = "true"
        return persistent

    def _planned(
        self,
        text: str,
        query: syntax.Query,
        parameters: Parameters,
        use: _Use,
        rules: str | None,
        sides: Sequence[QuerySource],
        by_name: dict[str, QuerySource],
        is_nested: bool,
    ) -> Continuous:
        """Choose the planner for a query whose sources are resolved, and plan it."""
        options, before = use.options, use.before
        has_current_rows = any(side.has_current_rows for side in sides)
        may_be_simple = options.is_simple
        if may_be_simple is None:
            may_be_simple = not has_current_rows and (rules != STANDARD or not options.is_earlier)
        if options.follows_tables and len({side.is_table for side in sides}) > 1:
            may_be_simple = False
        obstacle: str | None = "it has a subquery or another clause that ksqlDB lacks"
        if not is_nested and (may_be_simple or rules == KSQLDB):
            flat = _as_flat(query, sides, parameters)
            joins = JoinPlan(text, flat.joins, sides, parameters)
            if (obstacle := joins.obstacle) is None:
                rows = JoinedSources(text, joins, parameters) if flat.joins else SingleSource(sides[0])
                return SimpleQuery(text, flat, rows, parameters, rules or KSQLDB)
        if rules == KSQLDB:
            message = f"semantics={KSQLDB!r} is not available for this query, because {obstacle}"
            raise error_at(text, query.at, query.width, message)
        has_simple_form, replaces_simple = False, options.replaces_simple
        if use.is_new and not (is_nested or has_current_rows):
            with suppress(SqlError):
                flat = _as_flat(query, sides, parameters)
                has_simple_form = JoinPlan(text, flat.joins, sides, parameters).obstacle is None
        if use.is_new:
            was_simple = (
                use.has_default_rules
                if before is None
                else is_simple(before) or before.options.replaces_simple
            )
            replaces_simple = has_simple_form and was_simple
        nested = NestedQuery(
            self._cluster,
            text,
            query,
            lambda node: by_name[node.name.upper()],
            parameters,
            use.key_forms,
            replaces_simple,
        )
        nested.has_simple_form = has_simple_form
        return nested

    def _prepare(
        self, text: str, query: syntax.Query, sources: list[TopicSource], before: CatalogueEntry | None
    ) -> None:
        """Complete the sources of a new query from their records, or those of a stored one from its state."""
        if before is None:
            for source in sources:
                find_other_spellings(text, source, query)
            return
        if any(isinstance(item.expression, syntax.Star) for item in query.select):
            self._add_recent_fields(sources)
        with suppress(AuthorizationError):  # Such a user cannot run the query either.
            manifest = read_recorded(self._cluster, before.name).manifest if query.joins else None
            for source in sources:
                known = None if manifest is None else manifest.inputs.get(source.name)
                if known is not None and known.topic_id == self._cluster.topic(source.name).topic_id:
                    source.joined_partitions = known.first_partitions or known.partitions

    def _add_recent_fields(self, sources: Iterable[TopicSource]) -> None:
        """Let the `*` of a replacement include the fields that only the latest records of a large topic have."""
        for source in (source for source in sources if source.is_sample):
            partitions = self._cluster.topic(source.name)
            starts = {part.topic_partition: part.high_watermark - SAMPLE_RECORDS for part in partitions}
            source.widen(read_committed(self._cluster, source.name, starts, ("key", "value", "headers")))

    def _side(self, text: str, node: syntax.TableReference, query: syntax.Query, use: _Use) -> QuerySource:
        side = side_of(node, *self._resolve(text, node, use), query, use.key_forms)
        side.key_forms = use.key_forms
        entry = self._catalogue.find(node.name)
        if not side.is_table:
            side.has_values &= not use.options.reads_tombstones
        side.is_followed = side.has_current_rows or (side.is_table and use.options.follows_tables)
        wants_latest = node.as_of is None and (use.is_ksqldb or use.options.is_earlier)
        side.lookup_rule = LookupRule(wants_latest, lost_versions=partial(self._lost_versions, node.name))
        return side if entry is None else replace(side, grace_ms=entry.grace_ms)

    def _lost_versions(self, view: str) -> set[int]:
        writers = self.feeding([view])
        if any(combines_rows(query_of(writer)) for writer in writers):
            return set()  # `check_lookups` covers the lookups in aggregates
        with suppress(AuthorizationError, UnknownTopicOrPartitionError):
            return {
                until_ms
                for writer in writers
                for topic in self.inputs(writer)
                for until_ms in ends_of_lost_versions(self._cluster, writer.name, topic, self.output(writer))
            }
        return set()

    def query(self, entry: CatalogueEntry) -> Continuous:
        """Plan the query of a catalogue entry, which must have one.

        Raises:
            SqlError: The query is invalid.
        """
        kind = self._target(entry).kind
        return self._plan(
            entry.query or "",
            _with_range_units(query_of(entry)),
            entry.parameters,
            _Use(before=entry, is_new=False, options=entry.options, is_ksqldb=self.is_ksqldb(entry)),
            kind,
            entry.rules,
        )

    def rejected_form(self, entry: CatalogueEntry) -> str | None:
        """Return the reason why a stored query could not be created now, if its form can give a wrong result."""
        text, query = entry.query or "", query_of(entry)
        try:
            check_subquery_order(text, query)
            if is_simple(entry):
                check_windowed_keys(text, query, self._is_windowed_stream)
        except SqlError as error:
            return str(error).splitlines()[0]
        return None

    def application(self, entry: CatalogueEntry, hooks: Hooks | None = None) -> Streams:
        """Build the application for the query of a catalogue entry."""
        query, target = query_of(entry), self._target(entry)
        if not entry.options.is_earlier:  # A query that 0.4.0 stored keeps the spelling of its keys.
            sources = partial(map, partial(self.stored_source, entry), sources_of(query))
            is_zoned = partial(has_zones, sources, names_in_keys(query, target.keys.names))
            target = replace(target, has_zoned_keys=cache(is_zoned))
        app = self.query(entry).application(
            self._cluster, entry.name, target, inserts=entry.into is not None, hooks=hooks
        )
        app.program.options = replace(app.program.options, skip_idle_partitions=entry.skip_idle_partitions)
        return app

    def reset(self, entry: CatalogueEntry) -> None:
        """Delete a query's state, even if its sources or the functions it calls no longer exist."""
        try:
            app = self.application(entry)
        except SqlError, UnknownTopicOrPartitionError:
            app = Streams(self._cluster, entry.name)
        reset(app.program, None)

    def _target(self, entry: CatalogueEntry) -> Declaration:
        """Return the stream or table that a query writes to."""
        target = entry.target(self._catalogue.find)
        assert target is not None
        return replace(target.declared, target_class=entry.target_class)

    def topic_of(self, name: str) -> str:
        """Return the topic that a source name refers to."""
        entry = self._catalogue.find(name)
        if entry is not None and entry.create is not None:
            return entry.declared.topic
        return spelled(name, self._cluster.topics) or name

    def inputs(self, entry: CatalogueEntry) -> list[str]:
        """Return the topics that a query reads. Unlike planning the query, this needs none of its functions."""
        return list(dict.fromkeys(self.topic_of(source.name) for source in sources_of(query_of(entry))))

    def output(self, entry: CatalogueEntry) -> str:
        """Return the topic that a query writes."""
        return self._target(entry).topic

    def made_of(self, topics: Iterable[str]) -> set[str]:
        """Return the given topics and all topics that feed them, directly or indirectly, through queries."""
        queries = [entry for entry in self._catalogue.entries().values() if entry.query]
        found: set[str] = set()
        left = list(topics)
        while left:
            topic = left.pop()
            if topic in found:
                continue
            found.add(topic)
            for entry in queries:
                if self.output(entry) == topic:
                    left += self.inputs(entry)
        return found

    def follows_inputs(self, entry: CatalogueEntry) -> bool:
        """Return whether a query stays up to date while it has no new input: it runs, and holds no results back."""
        return not (entry.is_paused or can_hold_results(query_of(entry)))

    def feeding(self, names: Sequence[str]) -> list[CatalogueEntry]:
        """Return the queries that feed the named streams or tables, upstream queries first."""
        found: dict[str, CatalogueEntry] = {}
        entries = [(key, entry) for key, entry in self._catalogue.entries().items() if entry.query]

        def visit(wanted: str, path: tuple[str, ...]) -> None:
            for key, entry in entries:
                if (entry.into or entry.name).upper() == wanted.upper() and key not in path:
                    for source in sources_of(query_of(entry)):
                        visit(source.name, (*path, key))
                    found.setdefault(key, entry)

        for name in names:
            visit(name, ())
        return list(found.values())


def _apply_actual_types(topic: TopicSource, name: str, use: _Use, stored: CatalogueEntry | None) -> None:
    """Give the strings of a source their types. `stored` is the query's entry, if it already reads the topic."""
    reads_text = stored is not None and stored.options.reads_text
    topic.keeps_event_time = not use.is_pull
    if stored is not None and (reads_text or topic.name + ACTUAL_TYPES in stored.found):
        topic.remembered_types = remembered_types(stored.found, topic.name, name)
    if stored is not None and reads_text:
        topic.uuid_text = RAW_UUID if stored.key_forms.has_raw_uuids else ANY_UUID
    infers_keys = stored is None or not reads_text or INFERS_TRAITS in stored.found
    topic.use_actual_types(described_types(topic, infers_keys))


def _found(sources: Sequence[TopicSource]) -> dict[str, str | dict[str, str]]:
    """Return what a query has learned about its undeclared sources, for `CatalogueEntry.found`."""
    found = {source.name: as_text(inferred) for source in sources if (inferred := source.found)}
    # TOPIC 'name' must not replace a table.
    for source in sorted(sources, key=lambda source: source.is_table):
        if source.registered is not None and source.registered.key_version is not None:
            found[source.name + _KEY_VERSION] = str(source.registered.key_version)
        if source.registered is not None and source.registered.value_version is not None:
            found[source.name + _VALUE_VERSION] = str(source.registered.value_version)
        if source.line_use and source.may_store_lines:
            found[source.name + _LINE_USE] = source.line_use
        if source.rare_columns:
            found[source.name + _RARE_COLUMNS] = as_text(dict(source.rare_columns))
        if source.inferred_types or not source.is_declared:
            found[source.name + ACTUAL_TYPES] = encoded(source.inferred_types)
        if source.reading is not None:
            found[source.name + _READING] = msgspec.json.encode(source.reading).decode()
        if source.output_types is not None:
            found[source.name + OUTPUT_TYPES] = msgspec.json.encode(source.output_types).decode()
    return found


def _with_range_units(query: syntax.Query) -> syntax.Query:
    """Let the numbers in a stored query's RANGE frames count milliseconds, which a new one must say for a DATE."""

    def change(node: syntax.Node) -> syntax.Node | None:
        return replace(node, has_number=False) if isinstance(node, syntax.Over) else None

    accepted: syntax.Query = changed(query, change)
    return accepted


def _with_integer_division(query: syntax.Query) -> syntax.Query:
    """Let a query that 0.4.0 stored divide undeclared integers as integers, because its keys and state rely on that."""

    def change(node: syntax.Node) -> syntax.Node | None:
        if not isinstance(node, syntax.Binary) or node.operator != "/":
            return None
        left, right = changed((node.left, node.right), change)
        return replace(node, left=left, right=right, truncates=True)

    divided: syntax.Query = changed(query, change)
    return divided


def _as_flat(query: syntax.Query, sides: Sequence[QuerySource], parameters: Parameters) -> syntax.Query:
    """Return a query without subqueries as it must be written for the columns of its sources."""
    tables = [side.source for side in sides]
    query = with_precedence(query, [side.name for side in sides], tables)
    stores_rows = bool(query.joins or (query.group_by and tables[0].is_table))
    return _with_grace(with_cell_text(query, tables, parameters, stores_rows), sides)


def _with_grace(query: syntax.Query, sides: Sequence[QuerySource]) -> syntax.Query:
    """Give the window and joins of a flat query the grace period of the statement, or of its sources' watermarks."""
    delays = [side.grace_ms for side in sides if not side.is_table]
    grace_ms = query.grace_ms
    if grace_ms is None and delays and None not in delays:
        grace_ms = max(delay_ms or 0 for delay_ms in delays)

    def with_default(node: Any) -> Any:
        return node if node is None or node.grace_ms is not None else replace(node, grace_ms=grace_ms)

    return replace(query, window=with_default(query.window), joins=tuple(map(with_default, query.joins)))


def query_of(entry: CatalogueEntry) -> syntax.Query:
    """Return the parsed query of a catalogue entry, which must have one."""
    return parsed_query(entry.query or "")


@lru_cache(1024)
def parsed_query(text: str) -> syntax.Query:
    """Parse the text of a stored query."""
    (query,) = parse(text)
    assert isinstance(query, syntax.Query)
    return query


def is_simple(entry: CatalogueEntry) -> bool:
    """Return whether a stored query has the simple planner, if its form allows that."""
    return entry.rules != STANDARD or bool(entry.options.is_simple)


def is_flat(query: syntax.Query) -> bool:
    """Return whether a query is a single SELECT from streams and tables, without window functions or RETENTION."""
    if query.retention_ms is not None or (query.window is not None and query.window.time is not None):
        return False
    return not any(
        isinstance(part, (syntax.Over, syntax.Subquery))
        or (
            isinstance(part, syntax.TableReference)
            and (part.query or part.windows or part.as_of or not part.name)
        )
        for part in parts_of(query)
    )


def sources_of(query: syntax.Query) -> list[syntax.TableReference]:
    """Return the streams, tables and topics that a query and its subqueries name, in order."""
    return [
        part
        for part in parts_of(query)
        if isinstance(part, syntax.TableReference) and part.name and part.query is None
    ]


def can_hold_results(query: syntax.Query) -> bool:
    """Return whether a query may emit some results only when its event time has advanced."""
    joins = [part for part in parts_of(query) if isinstance(part, syntax.Join) and part.kind != "INNER"]
    has_range = any(join.before_ms is not None or not _is_equality(join.on) for join in joins)
    has_over = any(isinstance(part, syntax.Over) for part in parts_of(query))
    return query.emit == "FINAL" or has_range or has_over or (bool(joins) and not is_flat(query))


def _is_equality(condition: syntax.Expression) -> bool:
    """Return whether a condition compares only one pair of values, and so is no range of time."""
    return isinstance(condition, syntax.Binary) and condition.operator == "="


def spelled(wanted: str, names: Sequence[str]) -> str | None:
    """Find `wanted` in `names`, preferring an exact match to a case-insensitive one, or return None."""
    return (
        wanted if wanted in names else next((name for name in names if name.upper() == wanted.upper()), None)
    )
