"""The inputs of persistent and push queries: records decoded to rows with only the columns in use.

    topic --> Row(page, ms) --> a stream      every record
                            --> a table       the latest row per key, with its changes

With one source, columns keep their names. With several, they are named `number.column`: `0.page`, `1.city`.
"""

from collections import deque
from collections.abc import Callable, Mapping, Sequence
from functools import lru_cache
from itertools import repeat
from typing import Any, Final

import msgspec

from streamlog.errors import SqlError
from streamlog.sql import provenance, syntax
from streamlog.sql.columns.topic_source import TopicSource
from streamlog.sql.conversions import IGNORED, MISREAD, report_nulls
from streamlog.sql.formats import object_keys
from streamlog.sql.formats.column_decoders import can_be_field, plain
from streamlog.sql.formats.event_time import EventTime
from streamlog.sql.formats.record_batches import check_row_keys
from streamlog.sql.functions.types import UNKNOWN, SqlType
from streamlog.sql.parsing.tree_transforms import parts_of
from streamlog.sql.persistent.catalogue.key_forms import CURRENT_FORMS, KeyForms
from streamlog.sql.persistent.catalogue.keys import KeyLayout, stored, trimmed_keys
from streamlog.sql.persistent.catalogue.options import SCHEMA_TYPES
from streamlog.sql.persistent.common.flows import RowFlow
from streamlog.sql.persistent.common.json_rows import JsonRows
from streamlog.sql.persistent.common.row_expressions import RowSchema, StreamExpression
from streamlog.sql.persistent.common.uuid_keys import key_respeller
from streamlog.sql.typedefs import Block, SqlValue
from streamlog.streams.for_sql.programs import ALL, Node, SourceNode, plain_name
from streamlog.streams.for_sql.rows import RowBatch, has_none, read_only
from streamlog.streams.for_sql.steps import LookupRule, batches
from streamlog.values.equal_keys import as_stored
lazy from streamlog.columns import Columns
lazy from streamlog.record import Record
lazy from streamlog.sql.persistent.catalogue.declarations import Declaration
lazy from streamlog.sql.persistent.catalogue.described import Reading
lazy from streamlog.streams.for_sql.programs import Batch, Stream, Streams

_JSON_NATIVE: Final = ("STRING", "BOOLEAN", "INTEGER", "BIGINT", "DOUBLE")
"""Types that JSON represents natively."""
_KEYS: Final = ("STRING", "INTEGER", "BIGINT", "BOOLEAN", "DATE")
"""Types for which equal values serialize to equal keys."""
_NO_KEY = sentinel("_NO_KEY")
_CONVERTED_KEYS_MAX: Final = 10_000


class QuerySource(msgspec.Struct):
    """One source of a query."""

    name: str
    """The name or alias that the query uses."""
    source: TopicSource
    is_table: bool = False
    key: str | None = None
    """The column whose value equals the record key."""
    key_type: SqlType = UNKNOWN
    has_plain_key: bool = True
    """Whether the record key has the same bytes as any other key built from the same value."""
    keys: KeyLayout = KeyLayout()
    """The declared layout of the record key."""
    in_keys: Sequence[str] = ()
    """The columns that make up the record key, if there are several."""
    has_values: bool = True
    """Whether a null value is a tombstone. False for value_format='NONE', where every value is null."""
    event_time: EventTime | None = None
    grace_ms: int | None = None
    """The delay of its declared WATERMARK."""
    respells_keys: bool = False
    """Whether the keys are rewritten in the PLAIN format, because the topic has other spellings of them."""
    uuid_keys: frozenset[str] = frozenset()
    """The key columns of a table that a join compares in their standard spelling; see `uuid_keys`."""
    checks_keys: bool = False
    """Whether the keys are compared as bytes, so that another spelling stops the query."""
    is_followed: bool = False
    """Whether it is a table whose changes update the results of earlier records, unless the join has AS OF."""
    lookup_rule: LookupRule = LookupRule()
    """The version of its rows that a stream finds, if the join has no AS OF."""
    key_forms: KeyForms = CURRENT_FORMS
    """The forms of the keys that the query computes. All its sources have the same."""

    @property
    def has_current_rows(self) -> bool:
        """See `Reading.has_current_rows`."""
        return self.source.reading is not None and self.source.reading.has_current_rows

    @property
    def is_keyed(self) -> bool:
        """Whether equal values of the key column have equal keys. Tables are rekeyed to ensure this."""
        return self.key is not None and (self.has_plain_key or self.is_table)

    @property
    def has_scattered_keys(self) -> bool:
        """Whether it is a table in which the spellings or versions of one key can be in several partitions."""
        keys = self.keys
        if not self.is_table or self.source.partitions == 1 or keys.format == "KAFKA":
            return False
        if keys.format not in SCHEMA_TYPES and [type.name for _, type in keys.columns] == ["STRING"]:
            return self.respells_keys and keys.declared is not None
        return self.respells_keys or keys.needs_conversion or bool(self.key and not self.has_plain_key)


def side_of(
    node: syntax.TableReference,
    known: Declaration | None,
    source: TopicSource,
    query: syntax.Query,
    forms: KeyForms,
) -> QuerySource:
    """Describe a source of a query. `known` is its declaration, if it has one."""
    name = node.alias or node.name
    is_table = known is not None and known.kind == "TABLE"
    if source.reading is not None and not source.has_registered_keys:
        return _described_side(name, source, source.reading, is_table or source.is_table)
    if known is None or known.columns is None:
        is_table = is_table or source.is_table
        return QuerySource(
            name,
            source,
            is_table,
            source.key_name,
            has_plain_key=not source.has_registered_keys,
            keys=source.described_keys or KeyLayout(),
            event_time=source.event_time,
        )
    key = known.key_column
    type = UNKNOWN if key is None else source.columns.get(key, UNKNOWN)
    return QuerySource(
        name,
        source,
        is_table,
        key,
        type,
        type.name in _KEYS and (known.keys.format != "KAFKA" or type.name == "STRING"),
        (known.keys.columns and source.key_layout) or known.keys,
        () if key is not None else known.keys.names,
        known.value_format != "NONE",
        event_time_of(known, query, forms),
    )


def _described_side(name: str, source: TopicSource, reading: Reading, is_table: bool) -> QuerySource:
    """Describe a source whose keys have the format that its topic's description states."""
    side = QuerySource(
        name, source, is_table, source.key_name, reading.key_type, event_time=source.event_time
    )
    keys = source.described_keys
    names = reading.description.key_columns
    if source.is_table and reading.key_format == "row" and names and source.are_fields(names):
        keys = KeyLayout(tuple((column, SqlType(source.columns[column].name)) for column in names))
        side.key, side.in_keys = (names[0], ()) if len(names) == 1 else (None, names)
    elif reading.key_format == "msgpack":  # no layout reads these bytes, so a join cannot use them
        keys = side.key = None
    if keys is not None:
        side.keys = keys
        side.key_type = keys.columns[0][1]
        side.has_plain_key = side.key_type.name in _KEYS and keys.format != "KAFKA"
    return side


def with_key_checks(
    sides: Sequence[QuerySource], query: syntax.Query, is_nested: bool, respelled: Sequence[str] | None
) -> list[QuerySource]:
    """Decide how a query treats keys that can have several spellings, such as 042 and 42.

    Rewriting keys needs a repartition topic, so a new query does so only if its sources have such keys. If all sources
    of a join in ksqlDB's dialect do, they are taken to agree.
    `respelled` is the decision of a stored query, or None for a new one.
    """
    joins = [part.on for part in parts_of(query) if isinstance(part, syntax.Join)]
    joined = {part.name.upper() for on in joins for part in parts_of(on) if isinstance(part, syntax.Name)}

    def is_compared(side: QuerySource) -> bool:
        keys = side.keys
        if not keys.columns or keys.needs_conversion or (side.key is not None and not side.has_plain_key):
            return False
        if len(keys.columns) == 1 and keys.columns[0][1].name == "STRING":
            return side.is_table and keys.reads_objects
        return side.is_table or (
            side.key is not None and bool(joins) and (is_nested or side.key.upper() in joined)
        )

    sides = [_with_object_keys(side, respelled) for side in sides]
    if respelled is None:
        found = [side for side in sides if is_compared(side) and side.source.has_other_spellings()]
        do_agree = joins and len(found) == len(sides) and all(side.source.is_ksqldb for side in sides)
        respelled = [] if do_agree else [side.source.name for side in found]
    return [
        msgspec.structs.replace(
            side, respells_keys=side.source.name in respelled, checks_keys=side.source.name not in respelled
        )
        if is_compared(side)
        else side
        for side in sides
    ]


def _with_object_keys(side: QuerySource, respelled: Sequence[str] | None) -> QuerySource:
    """Make a query convert the keys of a captured table, if the topic had them when the query was created."""
    if respelled is None:
        table = side.source.captured_table()
    else:
        start = f"{side.source.declared_name.upper()}="
        table = next((item.removeprefix(start) for item in respelled if item.startswith(start)), None)
    return msgspec.structs.replace(side, keys=msgspec.structs.replace(side.keys, captured_table=table))


def respelled_sources(sides: Sequence[QuerySource]) -> list[str]:
    """Return the decisions of `with_key_checks` in the form that the catalogue stores."""
    captured = {
        f"{side.source.declared_name.upper()}={side.keys.captured_table}"
        for side in sides
        if side.keys.captured_table is not None
    }
    return sorted(captured | {side.source.name for side in sides if side.respells_keys})


def event_time_of(known: Declaration, query: syntax.Query, forms: KeyForms) -> EventTime | None:
    """Return the column from which a query reads the event time of a source, or None for the timestamp."""
    if known.event_time is not None or known.columns is None:
        return known.event_time
    needs_time = any(
        isinstance(part, syntax.Window) or (isinstance(part, syntax.Join) and part.before_ms is not None)
        for part in parts_of(query)
    )
    if not needs_time or known.kind == "TABLE" or forms.has_timestamp_windows:
        return None
    # The windows of a pull query use whichever column is called rowtime.
    return next((EventTime(column) for column in known.order if column.lower() == "rowtime"), None)


class SingleSource:
    """The input of a query that has only one source."""

    def __init__(self, side: QuerySource) -> None:
        self._side = side
        self.sides = [side]
        self.table = side.source
        self.is_table = side.is_table
        self.partitions = side.source.partitions
        self.topics = [side.source.name]
        self.in_keys = side.in_keys
        self.has_values = side.has_values
        self.key_columns = side.keys.names if side.keys.window_ms is None else []

    def flow(self, app: Streams, names: Sequence[str], keeps: bool) -> RowFlow:
        """Return the rows with the given columns.

        If `keeps` is true, a table stores the latest row per key so that each change includes the old row.
        """
        return flow_of(app, self._side, {name: name for name in names}, keeps)

    def flow_of_keys(self, app: Streams, names: Sequence[str], has_key: bool) -> RowFlow:
        """Return the rows of a stream whose records have a key, or those whose records have none."""
        return flow_of(app, self._side, {name: name for name in names}, has_key=has_key)

    def flow_with_keys_of_tombstones(self, app: Streams, names: Sequence[str]) -> RowFlow:
        """Return the rows of a stream, in which a record without a value is a row with only its key columns."""
        side = msgspec.structs.replace(self._side, has_values=False)
        return flow_of(app, side, {name: name for name in names}, keeps=False)


def flow_of(
    app: Streams,
    side: QuerySource,
    columns: Mapping[str, str],
    keeps: bool = True,
    partitions: int | None = None,
    key: str | None = None,
    has_key: bool | None = None,
    ignores_key: bool = False,
) -> RowFlow:
    """Build the flow of rows for one source.

    Args:
        app: The application to add the steps to.
        side: The source.
        columns: Maps the query's name for each column to its name in the source.
        keeps: Whether a table stores the latest row per key.
        partitions: The partition count to repartition to, if any.
        key: The query's name for the key column. It is given only for the sources of a join.
        has_key: Selects the records with a key, or those without one.
        ignores_key: Whether the keys only tell a table's rows apart. The decimals and times in a tuple are strings in
            SQL, so they get one spelling only if no join or result can see them.
    """
    source = side.source
    not_in_values = [name for name, own in columns.items() if not source.are_fields([own])]
    """Columns stored outside the record value. They are added to the rows after decoding."""
    within = [name for name in columns if name not in not_in_values]
    ordered = {name: columns[name] for name in [*within, *not_in_values]}
    schema = RowSchema(
        {name: source.columns[own] for name, own in ordered.items()},
        ordered,
        frozenset(
            name
            for name, own in ordered.items()
            if not source.is_declared or source.columns[own].is_csv_number
        ),
        frozenset(not_in_values if source.is_declared else ordered),
        is_decoded=True,
    )
    format: Any = JsonRows(app.program, schema)
    stream: Stream[Any, Any] = source.stream(app, side.event_time)
    if has_key is not None:
        stream = _by_presence_of_key(stream, has_key, in_chunks=bool(within))  # chunks speed up decoding
    if side.is_table:
        app.program.table_topics.add(source.name)
        if side.keys.captured_table is not None:
            stream = stream.process(_of_table(side.keys.captured_table), value="bytes")
    moves = partitions not in (None, source.joined_partitions)
    converts = _needs_plain_keys(side, is_joined=key is not None) or (side.respells_keys and keeps)
    if converts or not keeps:
        side = msgspec.structs.replace(side, checks_keys=False)
    rewrites_keys = side.is_table and side.key is not None and not side.has_plain_key and not converts
    trims = key is not None and not side.key_forms.is_earlier  # as for the keys that a join computes
    if rewrites_keys:
        stream = stream.process(
            _under_plain_key(side.key_type, side.keys.format == "KAFKA", trims), value="bytes"
        )
        side = msgspec.structs.replace(side, source=source.with_keys(side.keys.as_plain()))
        moves = True
    if columns or not side.has_values or side.is_table or converts or side.checks_keys:
        read = RowDecoder(side, schema, ordered, not_in_values, needs_key=side.is_table and not keeps)
        stream = batches(stream, read, format, is_by_row=True)
    if side.is_table and not keeps:
        app.program.declare_input(source.name, is_table=True)
        stream = stream.filter(
            StreamExpression("has a key", lambda rows: [row is not _NO_KEY for row in rows])
        )
    if converts:
        stream = stream.process(_plain_key_converter(side, trims, ignores_key), value=format)
        moves = True
    if side.uuid_keys:
        stream = stream.process(key_respeller(side.keys.as_plain(), side.uuid_keys), value=format)
        moves = converts = True
    if moves and partitions is not None:
        stream = stream.repartition(partitions)
    of: Any = stream
    if side.is_table and keeps:
        of = stream.to_table(
            store := plain_name("-".join(["rows-of", side.name, *sorted(side.uuid_keys)]).lower())
        )
        if not (converts or rewrites_keys):
            app.program.declare_input(source.name, store=store)
    keys = frozenset([key or side.key or ""] if side.is_keyed else ())
    return RowFlow(of, schema, side.is_table, keys, None if moves else source.joined_partitions)


def _by_presence_of_key(stream: Stream[Any, Any], has_key: bool, in_chunks: bool) -> Stream[Any, Any]:
    """Keep the records of a source that have a key, or those that have none, without decoding any."""

    def operate(rows: RowBatch) -> RowBatch | None:
        if not has_none(rows.keys):
            return rows if has_key else None
        return rows.where([(key is not None) == has_key for key in rows.keys])

    assert isinstance(stream.node, SourceNode)
    stream.node.drives_time = not has_key  # Such records are rare, so the others must close their windows.
    node = Node(
        "keyed" if has_key else "keyless", [stream.node], lambda _: operate, passes=ALL, is_by_row=in_chunks
    )
    return stream.program.stream(stream.program.add(node), stream.key_format, stream.value_format)


def count_tombstones(flow: RowFlow, sides: Sequence[QuerySource]) -> None:
    """Report the tombstones in the streams among some sources as ignored."""
    streams = {side.source.name for side in sides if side.has_values and not side.is_table}
    for node in flow.of.program.topology.nodes:
        if isinstance(node, SourceNode) and node.topic in streams:
            streams.remove(node.topic)  # A self-join reads each record twice.
            node.inspect = _report_tombstones


def _report_tombstones(columns: Columns) -> None:
    values = columns.values or []
    if has_none(values):
        index = values.index(None)
        key = columns.keys[index] if columns.keys else None
        position = columns.topic, columns.partition, columns.offsets[index]
        report_nulls(f"{IGNORED}without a value (tombstones)", values.count(None), key, position)


def _needs_plain_keys(side: QuerySource, is_joined: bool) -> bool:
    """Return whether JSON, delimited or multi-column keys must be converted to match computed keys."""
    if side.keys.needs_conversion:
        return side.is_table or side.is_keyed
    is_composite = side.is_table and is_joined and len(side.keys.columns) > 1
    return is_composite and any(type.name not in _KEYS for _, type in side.keys.columns)


def _plain_key_converter(side: QuerySource, trims: bool, ignores_key: bool) -> Callable[[Record], Any]:
    """Return the step that gives a source PLAIN keys. A tuple that a join compares by value gets its identity."""
    is_tuple = bool(side.uuid_keys and side.keys.declared and side.keys.declared.inexact_parts)
    return key_converter(side.keys, side.keys.as_plain(), trims and not is_tuple, ignores_key or is_tuple)


def key_converter(
    keys: KeyLayout, to: KeyLayout, trims: bool = False, identifies: bool = False
) -> Callable[[Record], tuple[bytes | None, SqlValue]]:
    """Return a step that converts record keys to another format, or with `identifies`, their identities."""
    identify = keys.identities if identifies and keys.declared and keys.declared.inexact_parts else as_stored
    convert = lru_cache(_CONVERTED_KEYS_MAX)(lambda key: keys.converted(identify([key]), to, trims)[0])

    @read_only
    def convert_key(record: Any) -> Any:
        return convert(record.key), record.value

    return convert_key


@read_only
class RowDecoder:
    """A `streams` step that decodes records to rows."""

    def __init__(
        self,
        side: QuerySource,
        schema: RowSchema,
        columns: Mapping[str, str],
        not_in_values: Sequence[str],
        needs_key: bool,
    ) -> None:
        """Prepare the decoder.

        Args:
            side: The source.
            schema: The schema of the rows.
            columns: Maps the query's name for each column to its name in the source.
            not_in_values: The columns that are stored outside the record value.
            needs_key: Whether records without a key are marked to be dropped.
        """
        source = side.source
        names = list(columns.values())
        self.__name__ = f"{', '.join(names) or 'records'} of {source.name}"
        self._side = side
        self._schema = schema
        self._names = names
        self._needs_key = needs_key
        self._not_in_values = {columns[name]: schema.fields[name] for name in not_in_values}
        fields = [name for name in names if name not in self._not_in_values]
        is_simple = all(map(can_be_field, fields)) and (
            not source.is_declared or all(source.columns[name].name in _JSON_NATIVE for name in fields)
        )
        self._format = source.rows_as(schema.type, fields) if fields and is_simple else None
        self._kinds = {schema.type, type(None)} if side.has_values else {schema.type}

    def __call__(self, batch: Batch) -> list[Any]:
        rows = self._directly(batch)
        if rows is None:
            rows = self._by_column(batch)
        provenance.announce(
            provenance.BlockOrigin(lambda: self._columns(rows), lambda index: _position(batch, index))
        )
        keys = batch.stored_keys
        if self._side.source.check_keys is not None and not self._side.key_forms.is_earlier:
            self._side.source.check_keys(keys)
        if self._side.is_table and not self._side.source.is_ksqldb and has_none(keys):
            check_row_keys(self._side.source.name, keys, batch.records)
        if self._side.checks_keys:
            self._check_keys(batch, keys)
        if self._needs_key and has_none(keys):
            return [_NO_KEY if key is None else row for key, row in zip(keys, rows, strict=True)]
        return rows

    def _check_keys(self, batch: Batch, keys: list[bytes | None]) -> None:
        plain_keys = self._side.keys.identities(keys)
        if plain_keys is not keys and (
            rows := [row for row, key in enumerate(keys) if key != plain_keys[row]]
        ):
            what = (
                f"{MISREAD}the key of {self._side.source.name}, which this query compares as bytes; if its "
                "spellings differ, DROP the query with DELETE TOPIC and create it again"
            )
            if not self._side.source.is_ksqldb:
                raise SqlError(
                    f"the key {keys[rows[0]]!r:.60} of {self._side.source.name} has another spelling than the keys that "
                    "this query compares as bytes; DROP the query with DELETE TOPIC and create it again",
                    is_mistake=True,
                )
            report_nulls(what, len(rows), keys[rows[0]], _position(batch, rows[0]))

    def _columns(self, rows: list[Any]) -> Block:
        fields = zip(self._names, self._schema.fields.values(), strict=True)
        return {name: [getattr(row, field, None) for row in rows] for name, field in fields}

    def _directly(self, batch: Batch) -> list[Any] | None:
        """Decode values directly to rows in one pass. Return None if this fast path does not apply."""
        if self._format is None:
            return None
        try:
            rows = self._format.decode(batch.records)
        except Exception:  # A field is missing or has a different type.
            return None
        if not set(map(type, rows)) <= self._kinds:
            return None
        if self._not_in_values:
            if has_none(rows):
                return None
            block = self._side.source.columns_of(batch, list(self._not_in_values))
            for name, field in self._not_in_values.items():
                deque(map(setattr, rows, repeat(field), block[name]), maxlen=0)
        return rows

    def _by_column(self, batch: Batch) -> list[Any]:
        values = batch.records
        make = self._schema.type
        block = self._side.source.columns_of(batch, self._names)
        columns = [block[name] for name in self._names]
        rows = list(map(make, *columns)) if columns else [make()] * len(values)
        if self._side.has_values and has_none(values):
            return [None if value is None else row for value, row in zip(values, rows, strict=True)]
        return rows


def _position(batch: Batch, index: int) -> provenance.Position:
    columns, at = batch.read_from[index]
    return columns.topic, columns.partition, columns.offsets[at]


def _of_table(table: str) -> Callable[[Any], Any]:
    """Return a step that keeps the records of one captured table."""
    truncation = object_keys.truncation_of(table)

    @read_only
    def of_table(record: Any) -> Any:
        if record.key == truncation:
            return None
        return (record.key, record.value) if object_keys.table_of(record.key) == table else None

    return of_table


def _under_plain_key(type: SqlType, is_binary: bool, trims: bool) -> Callable[[Any], Any]:
    """Return a step that re-encodes record keys in the PLAIN format, so that they match computed keys."""

    @read_only
    def under_plain_key(record: Any) -> Any:
        column = plain([record.key], type, is_binary)
        (key,) = trimmed_keys(column, type) if trims else column
        return None if key is None else (stored(key, type, "PLAIN"), record.value)

    return under_plain_key
