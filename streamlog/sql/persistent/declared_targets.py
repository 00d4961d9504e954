"""Lay out and check the columns of a statement that writes to a topic of `declare_topic`."""

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Any

from streamlog.client.declarations.descriptions import declarations_of
from streamlog.errors import SqlError
from streamlog.sql import syntax
from streamlog.sql.formats.shape_types import shape_of_type
from streamlog.sql.functions.types import DECIMAL, UNKNOWN, SqlType
from streamlog.sql.lexer import error_at
from streamlog.sql.persistent.catalogue.class_records import FITTED_FORMATS, TargetClass
from streamlog.sql.persistent.catalogue.declarations import Declaration
from streamlog.sql.persistent.catalogue.entries import create_text
from streamlog.sql.persistent.catalogue.options import SCHEMA_TYPES
from streamlog.sql.persistent.nested.query import NestedQuery
from streamlog.sql.persistent.planner import Continuous, spelled
from streamlog.values.descriptions import TABLE, TEXT, Description, merged
from streamlog.values.fitting import RowFitter, way_to_write
from streamlog.values.shapes import Misfit, TypeShape
lazy from streamlog.sql.context import Context


class DeclaredTarget:
    """A declared topic as the target of one statement."""

    def __init__(self, text: str, node: syntax.Node, topic: str, declarations: Sequence[Description]) -> None:
        self._text = text
        self._node = node
        self.topic = topic
        description = merged(declarations)
        assert description.key is not None and description.value is not None
        self.key = description.key
        self.value = description.value
        self.is_table = description.kind == TABLE
        self._fitter = RowFitter(topic, [declaration.value for declaration in declarations], is_sql=True)
        self._is_raw = self.value.format in ("text", "bytes")
        self._is_scalar = self._is_raw or self.value.shape.kind not in ("record", "map", "any")
        self._fields = ["value"] if self._is_scalar else [field.name for field in description.columns]
        self._key_name = "rowkey" if spelled("key", self._fields) else "key"

    @property
    def needs_key_columns(self) -> bool:
        """Whether a query's key must be key columns, because it is converted or the value cannot repeat it."""
        return self.key.format in FITTED_FORMATS or (self._is_scalar and self.value.format != "bytes")

    def _error(self, message: str) -> SqlError:
        return error_at(self._text, self._node.at, self._node.width, message)

    def keyed_query(self, plan: Callable[..., Continuous], rules: str | None) -> Continuous:
        """Plan the query of a table. If possible, a join of tables keeps the keys of its left rows, as in ksqlDB."""
        query = plan(rules)
        if (
            not isinstance(query, NestedQuery)
            or not query.has_opaque_keys
            or self.key.format in ("bytes", "custom")
        ):
            return query
        with suppress(SqlError):
            simple = plan(None, prefers_simple=True) if rules is None and query.query.joins else query
            if simple.is_table and not isinstance(simple, NestedQuery):
                return simple
        if self.key.outline() != TEXT:
            raise self._error(
                f"topic {self.topic!r} was declared with keys as {self.key}, but the keys of this query only identify "
                "its rows, and are not the values of a column. GROUP BY the key, or declare the topic without a key"
            )
        return query

    def options(self, columns: Sequence[str], keys: Sequence[str]) -> dict[str, Any]:
        """Return the default options with which SQL reads the records that it has converted for the topic."""
        options: dict[str, Any] = {}
        if self.key.format == "json" and keys and (len(keys) == 1 or self.key.shape.kind == "record"):
            options["key_format"] = "JSON"
        if self._is_scalar and not self._is_raw and len(columns) - len(keys) == 1:
            options["wrap_single_value"] = False
        if self.value.format == "text" and set(columns) - set(keys) == {"value"}:
            options["value_format"] = "KAFKA"
        return options

    def target_class(self, known: Declaration) -> TargetClass:
        """Return the facts that a query stores. A field of the class is written even if it is a key column."""
        names = [] if known.key_in_value is False or self._is_scalar else known.keys.names
        fields = (
            name for name in names if spelled(name, self._fields) or self._fitter.kinds_at([name]) - {"any"}
        )
        return TargetClass(self.value.format, tuple(fields))

    def check(self, known: Declaration, types: Mapping[str, SqlType]) -> None:
        """Raise SqlError if no row can fit the topic. `types` has the type of each column in the query."""
        subject = f"topic {self.topic!r} was declared with"
        if (
            known.keys.window_ms is not None
            and self.key.outline() != TEXT
            and self.key.format not in ("bytes", "custom")
        ):
            raise self._error(
                f"{subject} keys as {self.key}, but the key of a window is text; use a topic with key=str"
            )
        if self.key.format == "msgpack" and known.keys.columns and isinstance(self._node, syntax.CreateAs):
            raise self._error(f"{subject} keys as msgpack, which a key column cannot read; use INSERT INTO")
        if self.value.format == "schema" and known.value_format == "JSON":
            raise self._error(
                f"{subject} a registered schema; add its format, as in WITH (value_format='AVRO')"
            )
        self._check_key(known)
        if self.value.format not in FITTED_FORMATS:
            return
        if known.value_format in SCHEMA_TYPES or (known.value_format == "DELIMITED" and not self._is_scalar):
            raise self._error(f"{subject} values as {self.value}, not value_format={known.value_format!r}")
        if known.value_format == "JSON" and known.is_wrapped:
            try:
                self._fitter.check_columns({name: shape_of_type(types[name]) for name in known.value_names})
            except Misfit as error:
                raise self._error(
                    f"{error}. Select each field under its name, with AS and CAST where needed. "
                    f"{way_to_write(is_key=False)}"
                ) from None

    def _check_key(self, known: Declaration) -> None:
        """Raise SqlError if the keys are integers or UUIDs, and the text of the key columns never is."""
        shapes = [shape_of_type(type) for _, type in known.keys.columns]
        if not shapes or self.key.format != "text" or self.key.shape.kind not in ("long", "uuid"):
            return
        shape = shapes[0] if len(shapes) == 1 else TypeShape("array")
        try:
            if shape.kind != "bytes":  # They are written as they are.
                RowFitter(self.topic, [self.key], is_key=True, is_sql=True).check_column(shape)
        except Misfit as error:
            raise self._error(
                f"{error}. The query's key is {', '.join(known.keys.names)}. {way_to_write(is_key=True)}"
            ) from None

    # -- INSERT without CREATE ---------------------------------------------------------------------------

    def for_query(self, columns: Mapping[str, SqlType], is_table: bool, keys: Sequence[str]) -> str:
        """Return the declaration for a query's columns, of which `keys` identify the rows of a table.

        They are matched by name. If some have other names, the rest must be at the positions of their fields.
        """
        names = [self._column(name) for name in columns]
        positions = self._positions(len(columns))
        is_positional = len(positions) == len(names) and all(
            name in (None, position) for name, position in zip(names, positions, strict=True)
        )
        matched = dict(zip(columns, positions if is_positional else self._named(list(columns)), strict=True))
        types = {matched[name]: type for name, type in columns.items()}
        return self._declaration(types, is_table, [matched[key] for key in keys])

    def for_values(self, statement: syntax.InsertValues) -> str:
        """Return the declaration for literal rows. Its columns are untyped, because a cast could round a value."""
        if statement.columns is None:
            names = self._positions(len(statement.rows[0]))
        else:
            names = self._named(
                [name for name in statement.columns if name.lower() != "rowtime" or name in self._fields]
            )
        if not names:
            raise self._error(f"list the columns, as in INSERT INTO {self.topic} (id, name) VALUES ...")
        is_exact = {name: self._fitter.kinds_at([name]) - {"null"} == {"decimal"} for name in names}
        return self._declaration(
            {name: DECIMAL if is_exact[name] else UNKNOWN for name in names}, self.is_table, ()
        )

    def _positions(self, count: int) -> list[str]:
        """Return the columns in the order of `SELECT *`. The key is optional."""
        return [self._key_name, *self._fields] if count > len(self._fields) > 0 else self._fields

    def _column(self, name: str) -> str | None:
        """Return the column that a name refers to. A topic without known fields takes any."""
        return spelled(name, [*self._fields, self._key_name]) or (None if self._fields else name)

    def _named(self, given: Sequence[str]) -> list[str]:
        names = list(dict.fromkeys(filter(None, map(self._column, given))))
        if len(names) < len(given):
            columns = ", ".join([self._key_name, *self._fields])
            raise self._error(
                f"{self.topic} has the columns {columns}, not {', '.join(given)}; name each at most once"
            )
        return names

    def _declaration(self, columns: dict[str, SqlType], is_table: bool, keys: Sequence[str]) -> str:
        keys = [self._key_name] if self._key_name in columns else keys
        if is_table and not keys:
            raise self._error(f"{self.topic} is a table, so each row needs the column {self._key_name}")
        options = self.options(list(columns), keys) | ({"value_format": "KAFKA"} if self._is_raw else {})
        return create_text(
            "TABLE" if is_table else "STREAM", self.topic, columns, keys, self.topic, **options
        )


def declared_target(context: Context, text: str, node: syntax.Node, topic: str) -> DeclaredTarget | None:
    """Return a topic as the target of a statement, or None if it has not been declared."""
    declarations = declarations_of(context.cluster, topic)
    return DeclaredTarget(text, node, topic, declarations) if declarations else None


def implicit_target(
    context: Context, text: str, statement: syntax.InsertValues | syntax.InsertQuery
) -> DeclaredTarget | None:
    """Return the target of an INSERT if its columns are those of a declared topic, because no CREATE lists any."""
    entry = context.catalogue.find(statement.name)
    topic = spelled(statement.name, context.cluster.topics)
    if entry is not None and entry.create is not None:
        topic = (
            entry.declared.topic if entry.declared.columns is None and not entry.declared.is_source else None
        )
    target = None if topic is None else declared_target(context, text, statement, topic)
    return None if target is None or target.value.format in ("schema", "custom") else target
