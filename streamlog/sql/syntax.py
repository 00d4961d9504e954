"""Syntax tree nodes for statements and expressions. Nodes are immutable and record their position."""

from typing import Final, Union

import msgspec

from streamlog.sql.typedefs import SqlValue
from streamlog.values.calendars import Calendar
lazy from streamlog.sql.functions.types import SqlType


class Node(msgspec.Struct, frozen=True, kw_only=True):
    """The base class of nodes. `at` and `width` locate the token that error messages point at."""

    at: int = 0
    width: int = 1


# -- expressions -----------------------------------------------------------------------------------------


class Literal(Node, frozen=True):
    value: SqlValue
    digits: str = ""
    """A number with a decimal point and no exponent, as written. It is exact, unlike the float in `value`."""
    type: "SqlType | None" = None
    """The type of the subquery that the value came from, if the value does not show it."""


class Parameter(Node, frozen=True):
    """A `?` placeholder, whose value is passed separately from the SQL text."""

    number: int


LINE_SUFFIX: Final = " (of the line)"
JSON_SUFFIX: Final = " (as json)"
"""The endings of the hidden columns for JSON lines. They are not part of the text that identifies a query's state."""


class Name(Node, frozen=True):
    """A column reference, optionally qualified by its source, as in `c.page`."""

    name: str
    source: str | None = None
    keeps_case: bool = False
    """Whether there is another column whose name differs only in case, so that the spelling matters."""
    among: tuple[str, ...] = ()
    """For the left column of USING, the sources that it can belong to, in upper case."""


class Star(Node, frozen=True):
    """A wildcard: `*` or `c.*`."""

    source: str | None = None


class Call(Node, frozen=True):
    name: str
    arguments: tuple[Expression, ...]
    order_by: tuple[Order, ...] = ()


class Unary(Node, frozen=True):
    operator: str
    operand: Expression


class Binary(Node, frozen=True):
    operator: str
    left: Expression
    right: Expression
    truncates: bool = False
    """Whether `/` divides undeclared integers as integers, as it does in the queries that 0.4.0 stored."""


class Between(Node, frozen=True):
    operand: Expression
    low: Expression
    high: Expression
    is_not: bool


class In(Node, frozen=True):
    operand: Expression
    values: tuple[Expression, ...]
    is_not: bool


class Like(Node, frozen=True):
    operand: Expression
    pattern: Expression
    escape: Expression | None
    is_not: bool
    ignores_case: bool = False


class IsNull(Node, frozen=True):
    operand: Expression
    is_not: bool


class IsDistinct(Node, frozen=True):
    left: Expression
    right: Expression
    is_not: bool


class Case(Node, frozen=True):
    subject: Expression | None
    branches: tuple[tuple[Expression, Expression], ...]
    otherwise: Expression | None


class Cast(Node, frozen=True):
    operand: Expression
    to: Type


class Item(Node, frozen=True):
    """A subscript, such as `tags[1]` or `scores['ann']`."""

    operand: Expression
    index: Expression


class Field(Node, frozen=True):
    """A struct field access, such as `address->city`. The name `*` selects all fields."""

    operand: Expression
    name: str


class MakeArray(Node, frozen=True):
    values: tuple[Expression, ...]


class MakeMap(Node, frozen=True):
    entries: tuple[tuple[Expression, Expression], ...]


class MakeStruct(Node, frozen=True):
    fields: tuple[tuple[str, Expression], ...]


class Lambda(Node, frozen=True):
    names: tuple[str, ...]
    body: Expression


class Subquery(Node, frozen=True):
    """A parenthesized query that supplies a scalar value or the values for IN."""

    query: Query


class Exists(Node, frozen=True):
    subquery: Subquery


class Over(Node, frozen=True):
    """A window function call, which is computed from the rows around each row."""

    name: str
    arguments: tuple[Expression, ...]
    partition_by: tuple[Expression, ...] = ()
    order_by: tuple[Order, ...] = ()
    rows: tuple[int | None, int | None] | None = None
    """The start and end of the frame, as offsets from the current row.

    Negative offsets precede the row, and a None offset is unbounded. If `rows` itself is None, the frame
    extends from the start of the partition through the current row and its peers.
    """
    span: tuple[float | None, float | None] | None = None
    """For RANGE with an offset, the frame as offsets from the row's ORDER BY value. An INTERVAL is in ms."""
    has_number: bool = False
    """Whether an offset of `span` is written as a number other than 0, instead of an INTERVAL."""
    window: str | None = None
    """The name in `OVER name`, until the parser replaces it with its definition."""


class Type(Node, frozen=True):
    """A type as written, such as `ARRAY<STRING>`, `DECIMAL(10, 2)` or `STRUCT<city STRING>`."""

    name: str
    arguments: tuple[Type, ...] = ()
    numbers: tuple[int, ...] = ()
    fields: tuple[tuple[str, Type], ...] = ()


Expression = Union[  # noqa: UP007 (forward references)
    Literal,
    Parameter,
    Name,
    Star,
    Call,
    Unary,
    Binary,
    Between,
    In,
    Like,
    IsNull,
    IsDistinct,
    Case,
    Cast,
    Item,
    Field,
    MakeArray,
    MakeMap,
    MakeStruct,
    Lambda,
    Subquery,
    Exists,
    Over,
]

# -- queries ---------------------------------------------------------------------------------------------


class TableReference(Node, frozen=True):
    """A stream, table, topic or subquery in a FROM or JOIN clause.

    A source with neither a name nor a query produces a single row.
    """

    name: str
    alias: str | None = None
    query: Query | None = None
    united: tuple[tuple[str, Query], ...] = ()
    """The set operations applied to `query`: UNION ALL, UNION, EXCEPT or INTERSECT, each with its operand."""
    windows: Window | None = None
    """The windows of `TABLE(TUMBLE(...))`, HOP or SESSION, which add their bounds to the rows as columns."""
    as_of: Expression | None = None
    """The time in `FOR SYSTEM_TIME AS OF`."""
    is_topic: bool = False
    """Whether it is written `TOPIC 'name'`, which reads the topic even if a stream or table has that name."""


class Join(Node, frozen=True):
    kind: str
    """INNER, LEFT, RIGHT or FULL."""
    source: TableReference
    on: Expression
    before_ms: int | None = None
    after_ms: int | None = None
    grace_ms: int | None = None
    using: tuple[str, ...] = ()
    """The columns of a USING clause, which must be equal on both sides. USING replaces ON."""


class Window(Node, frozen=True):
    kind: str
    """TUMBLING, HOPPING or SESSION."""
    size_ms: int
    """The window size, or the inactivity gap of a session window."""
    advance_ms: int | None = None
    retention_ms: int | None = None
    grace_ms: int | None = None
    time: Expression | None = None
    """The time of each row for TUMBLE, HOP and SESSION. The WINDOW clause has none, and uses `rowtime`."""
    partition_by: tuple[Expression, ...] = ()
    """For `TABLE(SESSION(...))`, the columns that have separate sessions."""
    calendar: Calendar | None = None
    """The periods of a calendar window, whose `size_ms` is only an upper bound."""


class Selected(Node, frozen=True):
    expression: Expression
    alias: str | None = None


class Order(Node, frozen=True):
    expression: Expression
    is_descending: bool = False
    nulls_first: bool = False


class Query(Node, frozen=True):
    select: tuple[Selected, ...]
    source: TableReference
    joins: tuple[Join, ...] = ()
    window: Window | None = None
    where: Expression | None = None
    group_by: tuple[Expression, ...] = ()
    partition_by: tuple[Expression, ...] = ()
    having: Expression | None = None
    order_by: tuple[Order, ...] = ()
    limit: int | None = None
    offset: int = 0
    counts: tuple[tuple[str, Parameter], ...] = ()
    """The placeholders given for `limit` and `offset`. See `tree_transforms.with_counts`."""
    is_distinct: bool = False
    """Whether duplicate rows are removed."""
    emit: str | None = None
    """CHANGES or FINAL for a push query, or None for a pull query.

    FINAL emits each window once, after it has closed.
    """
    grace_ms: int | None = None
    """The default grace period of a continuous query."""
    retention_ms: int | None = None
    """The lifetime of the state of a continuous query that no window or time range limits."""
    qualify: Expression | None = None
    distinct_on: tuple[Expression, ...] = ()


RESULT_CLAUSES: Final = ("group_by", "having", "qualify", "distinct_on", "order_by")
"""The fields of `Query` whose expressions can refer to the aliases of the select list."""


# -- statements ------------------------------------------------------------------------------------------


class Column(Node, frozen=True):
    name: str
    type: Type
    role: str | None = None
    """KEY, PRIMARY KEY, HEADERS or HEADER. For HEADER, `header` holds the name of the header."""
    header: str | None = None


type Options = tuple[tuple[str, SqlValue], ...]


class Create(Node, frozen=True):
    """A CREATE STREAM or CREATE TABLE statement that declares the schema of a topic."""

    kind: str
    name: str
    columns: tuple[Column, ...] | None
    options: Options
    or_replace: bool = False
    if_not_exists: bool = False
    is_source: bool = False
    grace_ms: int | None = None
    """The delay in a WATERMARK clause. Its column is among the options, as `timestamp`."""


class CreateAs(Node, frozen=True):
    """A CREATE STREAM or CREATE TABLE ... AS SELECT statement, which defines a persistent query."""

    kind: str
    name: str
    options: Options
    query: Query
    text: str
    or_replace: bool = False
    if_not_exists: bool = False


class InsertQuery(Node, frozen=True):
    name: str
    query: Query
    text: str
    options: Options = ()
    if_not_exists: bool = False


class InsertValues(Node, frozen=True):
    name: str
    columns: tuple[str, ...] | None
    rows: tuple[tuple[Expression, ...], ...]


class Drop(Node, frozen=True):
    kind: str
    name: str
    if_exists: bool = False
    deletes_topic: bool = False


class Alter(Node, frozen=True):
    """An ALTER STREAM or ALTER TABLE statement that adds columns."""

    kind: str
    name: str
    columns: tuple[str, ...]
    """The SQL text of each new column: its name and type."""
    types: tuple[Type, ...]


class CreateType(Node, frozen=True):
    name: str
    type: Type
    text: str
    """The SQL text of the type."""
    if_not_exists: bool = False


class DropType(Node, frozen=True):
    name: str
    if_exists: bool = False


class Define(Node, frozen=True):
    """A DEFINE statement, or UNDEFINE if `value` is None."""

    name: str
    value: str | None


class SetProperty(Node, frozen=True):
    """A SET statement, or UNSET if `value` is None."""

    name: str
    value: str | None


class Show(Node, frozen=True):
    """A SHOW statement for STREAMS, TABLES, TOPICS, QUERIES, FUNCTIONS, TYPES, VARIABLES or PROPERTIES."""

    what: str
    is_extended: bool = False


class Describe(Node, frozen=True):
    name: str
    is_function: bool = False
    is_extended: bool = False


class Explain(Node, frozen=True):
    query: Query | None
    name: str | None = None
    kind: str | None = None
    """STREAM or TABLE, if the query is that of a CREATE statement."""
    options: Options = ()


class Print(Node, frozen=True):
    topic: str
    from_beginning: bool = False
    limit: int | None = None
    counts: tuple[tuple[str, Parameter], ...] = ()
    interval: int = 1


class Control(Node, frozen=True):
    """A TERMINATE, PAUSE, RESUME, ACCEPT or REBUILD statement. `name` is None for ALL."""

    what: str
    name: str | None
    options: Options = ()


class Assert(Node, frozen=True):
    """An ASSERT [NOT EXISTS] statement for a TOPIC, STREAM or TABLE, or ASSERT VALUES for a row."""

    kind: str
    name: str
    exists: bool = True
    columns: tuple[str, ...] | None = None
    values: tuple[Expression, ...] = ()
    schema: tuple[Column, ...] | None = None
    options: Options = ()
    timeout_ms: int = 0


type Statement = Union[  # noqa: UP007
    Query,
    Create,
    CreateAs,
    InsertQuery,
    InsertValues,
    Drop,
    Alter,
    CreateType,
    DropType,
    Define,
    SetProperty,
    Show,
    Describe,
    Explain,
    Print,
    Control,
    Assert,
]
