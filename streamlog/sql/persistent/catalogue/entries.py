"""The catalogue of streams, tables and queries, stored in the compacted topic `_sql`.

    key: CLICKS     value: {"create": "CREATE STREAM clicks (...) WITH (...)", "query": null, ...}

Each record holds its definition as SQL, so `streamlog consume _sql` displays it and the SQL parser loads it.
Keys that start with `status:` hold the status of a query instead (see `status`), or of a topic (see `chains`).
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from datetime import time, timedelta
from decimal import Decimal
from functools import lru_cache
from typing import Any, Final

import msgspec

from streamlog.dates import date, datetime
from streamlog.errors import SqlError
from streamlog.sql import syntax
from streamlog.sql.formats.inference import WHOLE, Found
from streamlog.sql.functions.types import ANY_DECIMAL, BIGINT, UNKNOWN, SqlType, type_of
from streamlog.sql.lexer import quoted
from streamlog.sql.parsing.parser import parse, parse_type
from streamlog.sql.persistent.catalogue import log as catalogue_log
from streamlog.sql.persistent.catalogue.class_records import TargetClass
from streamlog.sql.persistent.catalogue.key_forms import CURRENT_FORMS, KeyForms
from streamlog.sql.persistent.catalogue.later_fields import LaterFields
from streamlog.sql.persistent.catalogue.log import CatalogueLog, Snapshot
from streamlog.sql.persistent.catalogue.rules import EARLIER_OPTIONS, QueryOptions
from streamlog.sql.typedefs import SqlValue
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.sql.persistent.catalogue.declarations import Declaration, declared
lazy from streamlog.sql.persistent.catalogue.earlier_entries import restate
lazy from streamlog.sql.semantics import LOST_ZONES, VERSION, VERSIONS

TOPIC: Final = catalogue_log.TOPIC
STATUS_PREFIX: Final = "status:"
"""The keys of entries are uppercase, so none of them has this prefix."""
FORMAT_OPTIONS: Final = frozenset({"format", "key_format", "value_format"})

_FROM_TEXT: Final = " FROM TEXT"
"""The suffix of an inferred type that was read from CSV."""
_FROM_DATABASE: Final = " FROM DATABASE"
"""The suffix of an inferred BIGINT that a database has declared."""


class CatalogueEntry(msgspec.Struct):
    """A catalogue entry: a stream or table, optionally with the query that fills it, or an INSERT query."""

    create: str | None
    query: str | None = None
    parameters: list[Any] = []
    found: dict[str, str | dict[str, str]] = {}
    """The schemas of the query's undeclared source topics, as inferred when the query was created.

    Maps each topic to its log line format, or to its column names and types.
    """
    into: str | None = None
    """The target of an INSERT INTO ... SELECT query."""
    is_paused: bool = False
    name: str = ""
    semantics_version: int = msgspec.field(default=1, name="semantics")
    """The version of the SQL rules that its state was built with. See `sql.semantics`."""
    on_error: str | None = None
    """The query's policy for records that fail: "raise", "skip", or None for the default."""
    dead_letters: str | None = None
    """The topic for the records that the query skips."""
    type: str | None = None
    """The definition of a type alias from CREATE TYPE."""
    respelled: list[str] = []
    """The source topics whose keys the query rewrites, because some had other spellings when it was created.

    A source with object keys is listed as `NAME=TABLE`; see `formats.object_keys`.
    """
    rules: str | None = None
    """The query's semantics; see `catalogue.rules`. If None, they are ksqlDB's unless the query is nested."""
    options: QueryOptions = EARLIER_OPTIONS
    is_ksqldb: bool | None = None
    """Whether it is in ksqlDB's dialect, or None if an earlier release did not store that. Use `Planner.is_ksqldb`."""
    versions: dict[str, int] = {}
    """For "key" and "value", the latest version of the subject when the columns were declared."""
    skip_idle_partitions: bool | None = None
    """The query's value for that option of `Streams`."""
    target_class: TargetClass | None = None
    """The class that the query writes, if its topic was declared when the query last started."""
    create_target: str | None = None
    """The CREATE statement that an INSERT query implies, if its target is a declared topic."""
    has_earlier_rows: bool = False
    """Whether the table has rows that this query did not compute, and no rebuild has followed."""
    key_forms: KeyForms = CURRENT_FORMS
    """The properties of its existing keys."""
    earlier_rules: list[str] = []
    """The rules of an earlier version that can have affected its rows, until it is rebuilt."""
    inferred_types: dict[str, str] = {}
    """The type that the query gives to each column, in uppercase, that an earlier version declared with another."""
    actual_types: dict[str, SqlType] = {}
    """The types of the result columns whose strings hold more than the declaration says; see `held_types`."""
    csv_keys: list[str] = []
    """The key columns whose numbers come from CSV cells. A later file can add codes such as 01067, which stay text."""
    later_fields: LaterFields | None = None
    """The fields that the query's `*` passes on in addition to its columns."""
    unfinished_query: str | None = None
    """While the table's rows are being replaced, the query of the new ones. The entry is paused meanwhile."""
    edited_columns: list[str] = []
    """The columns of a stream, in uppercase, in which its earlier records lack an edit; see `edits.stream_history`."""

    @property
    def is_outdated(self) -> bool:
        """Whether it was stored under an earlier version of the rules, and has not been upgraded yet."""
        return self.semantics_version in VERSIONS[:-1]

    @property
    def is_strict(self) -> bool:
        """Whether its query rejects the values that it cannot convert, instead of making them NULL."""
        return not (self.is_ksqldb or self.options.is_earlier)

    def check_version(self) -> None:
        """Raise SqlError unless the entry's rules are known. Call this before its records are read or written."""
        if self.semantics_version not in VERSIONS:
            raise SqlError(
                f"{self.name} was created with version {self.semantics_version} of the SQL rules, and this release "
                f"supports only versions {', '.join(map(str, VERSIONS))}; use the streamlog that created it, or "
                f"{'DROP' if self.create else 'TERMINATE'} it and create it again"
            )

    @property
    def declared(self) -> Declaration:
        """The declaration parsed from the entry's CREATE statement.

        Raises:
            SqlError: The statement is invalid.
        """
        assert self.create is not None
        known = msgspec.structs.replace(
            declared_in(self.create, self.key_forms.is_plain),
            is_result=bool(self.query),
            versions=self.versions,
            actual_types=self.actual_types,
            drops_zones=LOST_ZONES in self.earlier_rules,
            target_class=self.target_class,
            later_fields=self.later_fields,
        )
        if self.csv_keys:
            columns = tuple(
                (name, msgspec.structs.replace(type, is_from_text=True) if name in self.csv_keys else type)
                for name, type in known.keys.columns
            )
            known = msgspec.structs.replace(known, keys=msgspec.structs.replace(known.keys, columns=columns))
        # Stored entries may specify KAFKA keys, but the query writes PLAIN keys.
        if self.query and known.kind == "TABLE" and known.keys.format == "KAFKA":
            return msgspec.structs.replace(known, keys=msgspec.structs.replace(known.keys, format="PLAIN"))
        return known

    def target(self, find: Callable[[str], CatalogueEntry | None]) -> CatalogueEntry | None:
        """Return the stream or table that the query writes. `find` looks up an entry by its uppercase name."""
        if self.into is None:
            return self
        if self.create_target is None:
            return find(self.into.upper())
        return CatalogueEntry(self.create_target, name=self.into, semantics_version=VERSION)

    @property
    def names_format(self) -> bool:
        """Whether the WITH clause of the entry's CREATE statement has a format."""
        options = () if self.create is None else _parsed(self.create).options
        return any(name in FORMAT_OPTIONS for name, _ in options)

    @property
    def grace_ms(self) -> int | None:
        """The delay of the WATERMARK in the entry's CREATE statement, if it has one."""
        return None if self.create is None else _parsed(self.create).grace_ms


def csv_keys_of(known: Declaration, columns: Mapping[str, SqlType]) -> list[str]:
    """Return `CatalogueEntry.csv_keys`, given the declaration of a query's result and the types that it computes."""
    names = known.keys.names if known.keys.format == "PLAIN" and known.target_class is None else ()
    return [name for name, type in columns.items() if name in names and type.is_csv_number]


def as_text(found: Found) -> str | dict[str, str]:
    """Convert an inferred schema to the form that a catalogue entry stores."""
    if isinstance(found, str):
        return found
    return {name: type_text(type, is_key=True) + _origin(type) for name, type in found.items()}


def _origin(type: SqlType) -> str:
    if type.is_from_text:
        return _FROM_TEXT
    return _FROM_DATABASE if type.may_have_fractions and not type.keeps_fractions else ""


def from_text(found: str | dict[str, str]) -> Found:
    """Convert a schema stored in a catalogue entry back to an inferred schema."""
    if isinstance(found, str):
        return found
    texts = {name: text.removesuffix(_FROM_TEXT).removesuffix(_FROM_DATABASE) for name, text in found.items()}
    types = {name: type_of(parse_type(text)) for name, text in texts.items()}
    return {
        name: msgspec.structs.replace(
            WHOLE if type == BIGINT else type,
            is_from_text=found[name].endswith(_FROM_TEXT),
            keeps_fractions=type == BIGINT and not found[name].endswith(_FROM_DATABASE),
        )
        for name, type in types.items()
        if isinstance(type, SqlType)
    }


class ConcurrentChangeError(Exception):
    """Another client changed an entry while a statement was changing it. The statement must start over."""


_expected: Final[ContextVar[dict[str, bytes] | None]] = ContextVar("streamlog.sql.expected", default=None)
"""The entries as the current statement knows them."""


class Catalogue:
    """The current entries of the catalogue, including those that other processes have written."""

    def __init__(self, cluster: Cluster) -> None:
        self.log = CatalogueLog(cluster)

    def entries(self, snapshot: Snapshot | None = None) -> dict[str, CatalogueEntry]:
        """Return all entries in creation order, keyed by uppercase name. By default they are the current ones."""
        values = (snapshot or self.log.read()).values
        return {key: _decoded(value) for key, value in values.items() if not key.startswith(STATUS_PREFIX)}

    @property
    def end(self) -> int:
        """The end offset of the topic. It changes whenever an entry changes."""
        return self.log.read().end

    def find(self, name: str) -> CatalogueEntry | None:
        return self.versioned(name)[0]

    def versioned(self, name: str) -> tuple[CatalogueEntry | None, int]:
        """Return an entry and its revision, a number that changes whenever the entry is written."""
        snapshot = self.log.read()
        key = name.upper()
        value = snapshot.values.get(key)
        return None if value is None else _decoded(value), snapshot.offsets.get(key, -1)

    def revision(self, name: str) -> int:
        return self.log.read().offsets.get(name.upper(), -1)

    def has_revisions(self, revisions: Mapping[str, int]) -> bool:
        """Return whether some entries, given by their uppercase names, are unchanged."""
        return revisions.items() <= self.log.read().offsets.items()

    @contextmanager
    def editing(self) -> Iterator[None]:
        """Make `put` fail in this block if another client has changed the entry since the block began."""
        token = _expected.set(dict(self.log.read().values))
        try:
            yield
        finally:
            _expected.reset(token)

    def put(self, name: str, entry: CatalogueEntry | None) -> None:
        """Store an entry under `name` as a new revision, or delete the entry if `entry` is None.

        Raises:
            ConcurrentChangeError: See `editing`.
        """
        if entry is not None:
            entry.name = name
        key = name.upper()
        value = None if entry is None else _encoded(entry)
        expected = _expected.get()
        while True:
            snapshot = self.log.read()
            if expected is not None and snapshot.values.get(key) != expected.get(key):
                raise ConcurrentChangeError(name)
            if self.log.write(key, value, snapshot):
                break
        if expected is not None and value is not None:
            expected[key] = value
        elif expected is not None:
            expected.pop(key, None)


KINDS: Final[dict[str, type]] = {
    kind.__name__: kind for kind in (bytes, date, datetime, Decimal, time, timedelta)
}
"""Parameter types that JSON lacks. They are stored as `{"is": "date", "value": "2026-01-05"}`."""


def _encoded(entry: CatalogueEntry) -> bytes:
    parameters = [
        {"is": type(value).__name__, "value": value} if type(value) in KINDS.values() else value
        for value in entry.parameters
    ]
    return msgspec.json.encode(msgspec.structs.replace(entry, parameters=parameters))


def _decoded(data: bytes) -> CatalogueEntry:
    entry = msgspec.json.decode(data, type=CatalogueEntry)
    entry.parameters = [
        msgspec.convert(value["value"], KINDS[value["is"]])
        if isinstance(value, dict) and value.keys() == {"is", "value"} and value["is"] in KINDS
        else value
        for value in entry.parameters
    ]
    if entry.is_outdated:
        restate(entry)
    return entry


@lru_cache(1024)
def declared_in(text: str, has_plain_keys: bool = False) -> Declaration:
    """Parse a CREATE statement and return its declaration.

    Raises:
        SqlError: The statement is invalid.
    """
    return declared(text, _parsed(text), has_plain_keys)


@lru_cache(1024)
def _parsed(text: str) -> syntax.Create:
    (create,) = parse(text)
    assert isinstance(create, syntax.Create)
    return create


def create_text(
    kind: str, name: str, columns: dict[str, SqlType], keys: Sequence[str], topic: str, **options: object
) -> str:
    """Build the CREATE statement that declares the result of a query.

    Args:
        kind: "STREAM" or "TABLE".
        name: The name of the stream or table.
        columns: The column types, by name.
        keys: The columns that are stored in the record key.
        topic: The topic that holds the result.
        **options: Additional options for the WITH clause. Options set to None are omitted.
    """
    role = " PRIMARY KEY" if kind == "TABLE" else " KEY"
    shown = ", ".join(
        f"{quoted(column)} {type_text(type, column in keys)}{role if column in keys else ''}"
        for column, type in columns.items()
    )
    given = {"kafka_topic": topic, **({} if keys or kind == "STREAM" else {"key": ""}), **options}
    written = ", ".join(f"{option}={_literal(value)}" for option, value in given.items() if value is not None)
    return f"CREATE {kind} {quoted(name)} ({shown}) WITH ({written})"


def type_text(type: SqlType, is_key: bool = False) -> str:
    """Write a type for a declaration. The names of STRUCT fields are quoted unless they are plain words."""
    type = _whole(type, is_key)
    if type.element is not None:
        return f"{type.name}<{'STRING, ' * (type.name == 'MAP')}{type_text(type.element)}>"
    if not type.fields:
        return str(type)
    return f"STRUCT<{', '.join(f'{_field_name(name)} {type_text(field_type)}' for name, field_type in type.fields)}>"


def _field_name(name: str) -> str:
    try:
        is_plain = name.isidentifier() and parse_type(f"STRUCT<{name} INT>").fields[0][0] == name
    except SqlError:
        is_plain = False
    return name if is_plain else quoted(name)


def _whole(type: SqlType, is_key: bool = False) -> SqlType:
    """Return a type that can be written in a declaration, with ANY for parts that may hold other values."""
    if type.name in ("ARRAY", "MAP"):
        return SqlType(type.name, _whole(type.element or UNKNOWN))
    if type.name == "STRUCT" and type.fields:
        return SqlType(
            type.name, fields=tuple((name, _whole(field_type)) for name, field_type in type.fields)
        )
    if type.name == "DECIMAL" and type.precision is None:
        return SqlType(ANY_DECIMAL)
    return UNKNOWN if type.name == "STRUCT" or (type.may_have_fractions and not is_key) else type


def _literal(value: SqlValue) -> str:
    return str(value) if isinstance(value, int) else "'" + str(value).replace("'", "''") + "'"
