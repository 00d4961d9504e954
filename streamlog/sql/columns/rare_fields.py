"""Find the JSON fields and log columns that the sample of an undeclared topic missed.

A query that names an unknown column triggers a search for that name in the raw bytes, and only the matching
records are decoded. If the name is one typing error away from a known column, a large topic is only spot-checked.
The error message then says so, and a quoted name is always searched in full.

`SELECT *` names no column, so `NewFields` inspects the records that the query reads anyway, and the query
runs again if it finds any.
"""

import re
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

import msgspec

from streamlog.client.topics.stored_rows import Check
from streamlog.columns import Columns
from streamlog.errors import SqlError
from streamlog.record import TopicPartition
from streamlog.sql import syntax
from streamlog.sql.columns.file_types import with_file_types
from streamlog.sql.columns.ranges import EVERYTHING, Ranges, union
from streamlog.sql.columns.scan import read_ranges
from streamlog.sql.columns.topic_source import TopicSource
from streamlog.sql.formats.column_decoders import can_be_field
from streamlog.sql.parsing.tree_transforms import parts_of
lazy from streamlog.client.reading.latest import selected
lazy from streamlog.sql.columns.text_cells import with_text_cell

SEARCHED_MAX: Final = 100_000
"""A topic with up to this many records is searched in full even for a likely misspelling."""
NEW_FIELDS_MAX: Final = 200
"""The number of columns that `*` can gain. Objects with more names than this are maps rather than rows."""
_SPOTS: Final = 4
_SPOT_RECORDS: Final = 5_000
_NEVER_ESCAPED: Final = re.compile(r"[A-Za-z0-9_ .@$-]+")
_ESCAPED_ASCII: Final = re.compile(rb"\\u00[2-7]")
_decode_object: Final = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode
_UNDECODABLE: Final = (msgspec.MsgspecError, UnicodeDecodeError, RecursionError, TypeError)


def with_rare_fields[T](
    text: str, query: syntax.Query, topics: Sequence[TopicSource], plan: Callable[[], T]
) -> T:
    """Call `plan`, and repeat that for as long as more records of the query's topics could resolve its error."""
    find_hidden_fields(query, topics)
    while True:
        try:
            return with_file_types(query, lambda: topics, plan)
        except SqlError as error:
            name = _name_at(text, query, error)
            if name is not None and not any(_has_column(topic, name) for topic in topics):
                is_changed = find_unknown_column(text, query, error, topics)
            else:
                is_changed = sum(topic.look_at_all() for topic in topics) > 0
            if not is_changed:
                raise with_text_cell(error, text, query, topics) from None


def find_hidden_fields(query: syntax.Query, topics: Sequence[TopicSource]) -> bool:
    """Search for the fields that replace pseudo-columns of a query, such as `value`. Return whether any was found."""
    names = sorted({part.name.lower() for part in parts_of(query) if isinstance(part, syntax.Name)})
    hidden = [(topic, name) for topic in topics for name in names if topic.may_hide_field(name)]
    for topic, name in hidden:
        find_field(topic, name)
    return not all(topic.may_hide_field(name) for topic, name in hidden)


def find_unknown_column(
    text: str, query: syntax.Query, error: SqlError, topics: Sequence[TopicSource]
) -> bool:
    """Search sampled topics for the column that an error points at, and return whether one of them gained it.

    Raises:
        SqlError: The column was not found, but a topic was only spot-checked.
    """
    name = _name_at(text, query, error)
    if name is None:
        return False
    is_quoted = _is_quoted(text, name)
    is_found = False
    unsearched = None
    for topic in topics:
        if not topic.may_lack_columns or _has_column(topic, name):
            continue
        if topic.registered is not None and topic.registered.may_lack_fields:
            is_found |= topic.look_at_all()
        elif (
            not is_quoted and is_misspelling(name, topic.columns) and _is_absent_from_spot_checks(topic, name)
        ):
            unsearched = topic.name
        elif find_field(topic, name):
            is_found = True
    if unsearched is not None and not is_found:
        message, _, excerpt = str(error).partition("\n")
        note = f'Only a sample of {unsearched} was checked; write "{name}" in quotes to search all records'
        raise SqlError(f"{message}. {note}\n{excerpt}", line=error.line, column=error.column) from None
    return is_found


def _name_at(text: str, query: syntax.Query, error: SqlError) -> str | None:
    """Return the name of the column reference that an error points at, if any."""
    lines = text.split("\n")[: (error.line or 1) - 1]
    at = sum(map(len, lines)) + len(lines) + (error.column or 0) - 1
    parts = list(parts_of(query))
    name = next((part for part in parts if isinstance(part, syntax.Name) and part.at == at), None)
    if name is None:
        return None
    sources = {(part.alias or part.name).upper() for part in parts if isinstance(part, syntax.TableReference)}
    return name.name if name.source is None or name.among or name.source.upper() in sources else name.source


def is_misspelling(name: str, columns: Iterable[str]) -> bool:
    """Return whether one inserted, deleted, replaced or transposed letter turns `name` into a column's name.

    Digits do not count, because `sensor2` is rarely a misspelling of `sensor1`.
    """
    for column in columns:
        left = name.upper()
        right = column.upper()
        while left and left[:1] == right[:1]:
            left = left[1:]
            right = right[1:]
        while left and left[-1:] == right[-1:]:
            left = left[:-1]
            right = right[:-1]
        is_one_edit = max(len(left), len(right)) == 1 or (len(left) == 2 and left == right[::-1])
        if is_one_edit and min(len(name), len(column)) > 1 and not any(map(str.isdigit, left + right)):
            return True
    return False


def _is_absent_from_spot_checks(topic: TopicSource, name: str) -> bool:
    """Return whether a topic is large and has no such field at several evenly spaced offsets, including its end."""
    with topic.consumer() as consumer:
        partitions = _partitions(topic)
        starts = consumer.beginning_offsets(partitions)
        ends = consumer.end_offsets(partitions)
    if sum(ends.values()) - sum(starts.values()) <= SEARCHED_MAX:
        return False
    size = max(1, _SPOT_RECORDS // len(partitions))
    spots = {}
    for partition, start in starts.items():
        stops = [start + (ends[partition] - start) * (number + 1) // _SPOTS for number in range(_SPOTS)]
        spots[partition] = union((stop - size, stop) for stop in stops)
    return not _search(topic, name, spots)


def find_field(topic: TopicSource, name: str) -> bool:
    """Search all records for a field, add it to the topic's columns, and return whether it was found."""
    return _search(topic, name, dict.fromkeys(_partitions(topic), EVERYTHING))


def _has_column(topic: TopicSource, name: str) -> bool:
    """Return whether a topic has a column with this name in any letter case."""
    return name.upper() in map(str.upper, topic.columns)


def _partitions(topic: TopicSource) -> list[TopicPartition]:
    return [TopicPartition(topic.name, number) for number in range(topic.partitions)]


def _search(topic: TopicSource, name: str, ranges: Mapping[TopicPartition, Ranges]) -> bool:
    with topic.consumer() as consumer:
        consumer.assign(list(ranges))
        if topic.is_sample:
            topic.widen(_candidates(read_ranges(consumer, ranges, {"value", "headers"}), name))
    if not _has_column(topic, name):
        with topic.consumer() as consumer:
            consumer.assign(list(ranges))
            topic.add_rare_column(name, read_ranges(consumer, ranges, {"value", "headers"}))
    return _has_column(topic, name)


def _candidates(parts: Iterable[Columns], name: str) -> Iterator[Columns]:
    """Yield the records that may have a field called `name`, in any letter case."""
    if not _NEVER_ESCAPED.fullmatch(name):
        yield from parts
        return
    needle = b'"%b"' % name.lower().encode()
    for part in parts:
        values = part.values or ()
        data = b"".join(filter(None, values))
        if b"\\" in data and _ESCAPED_ASCII.search(data):
            yield part
        elif needle in data.lower():
            yield selected(
                part, [row for row, value in enumerate(values) if value and needle in value.lower()]
            )


def find_other_spellings(text: str, topic: TopicSource, query: syntax.Query) -> None:
    """Search a sampled topic for each quoted name that matches a known field only in another letter case."""
    names = [part for part in parts_of(query) if isinstance(part, syntax.Name)] if topic.is_sample else []
    fields = {field.upper() for field in topic.inferred_fields} if names else ()
    for name in dict.fromkeys(part.name for part in names):
        if name not in topic.columns and name.upper() in fields and _is_quoted(text, name):
            find_field(topic, name)


def _is_quoted(text: str, name: str) -> bool:
    return any(quote + name + quote in text for quote in '"`')


def has_star(query: syntax.Query) -> bool:
    """Return whether a query or one of its subqueries selects `*`."""
    return any(
        isinstance(part, syntax.Selected) and isinstance(part.expression, syntax.Star)
        for part in parts_of(query)
    )


class NewFields:
    """A collector of the fields that a query reads but that the topic's sample lacked."""

    def __init__(self, topic: TopicSource, query: syntax.Query) -> None:
        self._topic = topic
        self.has_star = has_star(query)
        self._known = set(topic.inferred_fields)
        self._new: dict[object, Columns] = {}
        """An example record for each new field and each first byte of its value, which indicates the type."""
        self._names: set[str] = set()
        self._check: Any = None

    @property
    def _exceeds_limit(self) -> bool:
        return len(self._names) > NEW_FIELDS_MAX

    @property
    def check(self) -> Check:
        """The condition under which `inspect` finds nothing in some records."""
        return Check(
            frozenset(self._known), lambda part: self._has_only_known_fields(filter(None, part.values or ()))
        )

    def finds_nothing(self, part: Columns) -> bool:
        """Call `inspect`, and return whether the records have only known fields."""
        is_known = self.check.accepts(part)
        if not is_known:
            self.inspect(part)
        return is_known

    def inspect(self, part: Columns) -> None:
        """Collect the new fields of some records."""
        if (registered := self._topic.registered) is not None and registered.may_lack_fields:
            self._new = dict.fromkeys(registered.new_writers(part), part) | self._new
            return
        if self._exceeds_limit or self._has_only_known_fields(filter(None, part.values or ())):
            return
        for index, value in enumerate(part.values or ()):
            try:
                row = _decode_object(value or b"")
            except _UNDECODABLE:
                continue
            for name in () if self._known.issuperset(row) else row:
                if name not in self._known:
                    self._names.add(name)
                    if (kind := (name, bytes(row[name])[:1])) not in self._new:
                        self._new[kind] = part.between(index, index + 1)

    def _has_only_known_fields(self, values: Iterable[bytes]) -> bool:
        if self._check is None:
            names = {f"f{number}": name for number, name in enumerate(filter(can_be_field, self._known))}
            fields = [(field, msgspec.Raw, None) for field in names]
            row = msgspec.defstruct("Known", fields, rename=names, forbid_unknown_fields=True, gc=False)
            self._check = msgspec.json.Decoder(row).decode
        try:
            deque(map(self._check, values), 0)
        except _UNDECODABLE:
            return False
        return True

    def add_to_topic(self) -> bool:
        """Add the collected fields to the topic's columns, and return whether the columns changed.

        Raises:
            SqlError: There are too many of them.
        """
        if self._exceeds_limit:
            raise SqlError(
                f"* cannot select all fields of {self._topic.name}: more than {NEW_FIELDS_MAX} are missing from its "
                f"first records, such as {min(self._names)!r:.80}. Select fields by name, or select rowvalue"
            )
        examples = list(self._new.values())
        return bool(examples) and self._topic.widen(examples)
