"""Make the keys of the sides of a join or merge comparable. Steps compare bytes, and are partitioned by them.

    declared formats     what happens
    the same             nothing
    different            one side is converted to the format of the other, and is then repartitioned
    bytes or a `Serde`   nothing, because the spelling is unknown

In every case, the first keys of both sides of a join are checked for spellings that can never be equal.
"""

from collections.abc import Callable, Iterable
from copy import copy
from itertools import combinations, islice
from typing import Any, Final

from streamlog.client.serde import OrderedKeySerde
from streamlog.errors import ConfigError, DeserializationError, SerializationError
from streamlog.streams.rows.batch import RowBatch
from streamlog.streams.rows.formats import ComputedKeys, Format, key_converter, uses_registry, written_keys
from streamlog.streams.rows.topology import ALL, Node, Operate, handed_on
from streamlog.streams.rows.typedefs import Value
from streamlog.streams.steps.equal_keys import with_equal_keys
from streamlog.streams.steps.missing_keys import has_computed_keys, keyed_rows
from streamlog.streams.steps.typedefs import StreamOrTable
from streamlog.streams.tasks.store import SAMPLE_KEYS, stored_keys
from streamlog.values.equal_keys import Identities
from streamlog.values.keys import spelling_of, written_key
lazy from streamlog.schemas.frames import KEY_HEADER, without_header
lazy from streamlog.streams.builder import ProgramBuilder
lazy from streamlog.streams.tasks.task import Task

_UNFIT: Final = (SerializationError, DeserializationError, TypeError, ValueError, OverflowError)


class KeyEncoder:
    """Encodes values as the keys of a format. A value that it has no key for keeps its plain form."""

    def __init__(self, format: Format) -> None:
        self._format, self._generation = format, format.generation
        self._encode: Callable[[Value], bytes | None] | None = None

    def strictly(self, value: Value) -> bytes | None:
        """Encode a value, or raise if the format has no key for it."""
        if self._encode is None or self._generation != self._format.generation:
            self._encode, self._generation = self._format.key_encoder(), self._format.generation
        return self._encode(value)

    def __call__(self, value: Value) -> bytes | None:
        if value is None or (isinstance(value, bytes) and not uses_registry(self._format)):
            return value
        try:
            return self.strictly(value)
        except _UNFIT:
            return written_key(value)

    def column(self, values: list[Value]) -> list[bytes | None]:
        """Encode each value."""
        is_plain = not uses_registry(self._format) and self._format.key_encoder() is written_key
        return written_keys(values) if is_plain else list(map(self, values))


def _encoding(format: Format) -> str | None:
    if format.is_binary:
        return "registered" if uses_registry(format) else format.name
    if isinstance(format.codec, OrderedKeySerde):
        return format.name
    is_plain = (
        isinstance(format, ComputedKeys) or format.name == "str" or format.name.startswith(("json", "text("))
    )
    return "plain" if is_plain else None


def aligned(left: Any, right: Any) -> tuple[Any, Any]:
    """Return two streams or tables with keys in the same format."""
    left.key_format.compare()
    right.key_format.compare()
    encodings = _encoding(left.key_format), _encoding(right.key_format)
    if any(getattr(side, "windows", None) for side in (left, right)):
        return left, right
    if encodings == ("plain", "plain") and (
        identify := left.key_format.identify or right.key_format.identify
    ):
        return _respelled(left, identify), _respelled(right, identify)
    if set(encodings) == {"plain", "msgpack"} and left.key_format.name != right.key_format.name:
        converts_left = encodings[0] == "msgpack"  # the plain form does not tell 7 from "7"
    else:
        converts_left = left.kind == "stream" and (right.kind == "table" or left.is_moved)
    if converts_left:
        return in_format(left, right.key_format), right
    return left, in_format(right, left.key_format)


def _respelled(side: Any, identify: Identities) -> Any:
    """Return a stream or table with the spelling of keys that `equal_keys` has given the other side."""
    if side.key_format.identify is not None:
        return side
    stream = with_equal_keys(side.program.stream(side.node, side.key_format, side.value_format), identify)
    return stream if side.kind == "stream" else stream.to_table()


def merged_format(formats: list[Format]) -> Format:
    """Return the key format of a merged stream. It is a new object, whose `is_compared` concerns only that stream."""
    first = formats[0]
    if len({(type(format), format.name) for format in formats}) == 1 and not uses_registry(first):
        return first
    if _encoding(first) == "msgpack":  # the plain form does not tell 7 from "7"
        first = next((format for format in formats if _encoding(format) == "plain"), first)
    result = copy(first)
    result.is_compared, result.merged = False, tuple(formats)
    return result


def in_format(side: Any, format: Format) -> Any:
    """Return a stream or table with its keys in another format. Keys that do not fit it are left as they are."""
    for own, other in (side.key_format, format), (format, side.key_format):
        if format.is_compared and own.name == "bytes" != other.name and _encoding(other) != "plain":
            own.joined = other
    side.key_format.partners.append(format)
    format.partners.append(side.key_format)
    encodings = {_encoding(side.key_format), _encoding(format)}
    if None in encodings or len(encodings) == 1:
        return side

    def open(task: Task) -> Operate:
        if not format.is_compared:  # a merge that only passes its records on
            return handed_on
        convert = key_converter(side.key_format, KeyEncoder(format).strictly)

        def converted(key: bytes | None) -> bytes | None:
            try:
                return None if key is None else convert(key)
            except _UNFIT:
                return key

        def operate(rows: RowBatch) -> RowBatch:
            return with_new_keys(rows, list(map(converted, side.key_format.decodable(rows))), side.key_format)

        return operate

    program = side.program
    node = program.add(Node("convert_keys", [side.node], open, passes=ALL, is_by_row=True))
    stream = program.stream(node, format, side.value_format, is_moved=True)
    return stream if side.kind == "stream" else stream.to_table()


def with_new_keys(rows: RowBatch, keys: list[bytes | None], old_format: Format) -> RowBatch:
    """Replace the keys of rows, and remove the headers that have the schema ids of the old keys."""
    rows = rows.with_keys(keys)
    if rows.headers and uses_registry(old_format):
        rows.headers = [without_header(own, KEY_HEADER) for own in rows.headers]
    return rows


class SpellingCheck:
    """Raises ConfigError if the keys of two sides have only spellings that can never be equal."""

    def __init__(self, step: Node, formats: list[Format]) -> None:
        self._step, self._formats, self._has_ids = step, formats, all(map(uses_registry, formats))
        self._examples: tuple[dict[str, bytes], dict[str, bytes]] = {}, {}
        self.is_done = False
        """Whether the sides have had a spelling in common."""

    @property
    def differs_in_quotes(self) -> bool:
        """Whether one side has only JSON strings, and the other only text."""
        return sorted(map(list, self._examples)) == [["text"], ["text in quotes"]]

    def add(self, side: int, keys: Iterable[bytes | None]) -> None:
        """Sample keys of the left (0) or right (1) side."""
        places = [list(format.id_places()) for format in self._formats if self._has_ids]
        for key in islice(filter(None, keys), SAMPLE_KEYS):
            spelling = spelling_of(key)
            if sorted(places) == [["header"], ["prefix"]] and places[side] == ["header"]:
                spelling = "data whose schema id is in a header"
            elif self._has_ids and spelling == "binary" and len(key) > 5:
                spelling = f"data with the schema id {int.from_bytes(key[1:5], 'big')}"
            self._examples[side].setdefault(spelling or "", key)

    def _example(self, side: int) -> str:
        spelling, key = next(iter(self._examples[side].items()))
        return f"{spelling}, such as {key!r:.80}"

    @property
    def problem(self) -> str:
        """The difference between the sides, once both have samples."""
        return f"can never match: the left keys are {self._example(0)}, and the right keys are {self._example(1)}"

    @property
    def remedy(self) -> str:
        """The advice for `problem`. A merge does not convert between quoted and plain text, even if declared."""
        can_convert = not (self._step.kind == "merge" and self.differs_in_quotes)
        return ("Declare the format of each topic's keys with key=, or use" if can_convert else "Use") + (
            " rekey(...) to compute the same key on both sides, as in rekey(lambda order: str(order['customer']))"
        )

    def check(self, rejects: bool = True) -> None:
        """Compare the samples. Without `rejects`, any difference is accepted."""
        left, right = self._examples
        self.is_done = "" in left or "" in right or not left.keys().isdisjoint(right)
        if left and right and not rejects:
            self.is_done = True
        elif left and right and not self.is_done:
            raise ConfigError(
                f"{self._step!r} {self.problem}. {self.remedy}",
                option="key",
                value=self._example(0),
                allowed="keys that are written in the same way",
            )


def guarded[T: StreamOrTable](result: T, *sides: StreamOrTable) -> T:
    """Apply `guard` to the result of a join by key."""
    has_windows = any(getattr(side, "windows", None) for side in sides)
    guard(result.node, result.program, [side.key_format for side in sides], has_windows, is_by_key=True)
    return result


def guard_merge(node: Node, program: ProgramBuilder, formats: list[Format], result: Format) -> None:
    """Make a merge raise if one input has JSON strings as keys and another has text, and a later step compares them.

    Other spellings may differ, because the inputs can be meant to have no key in common.
    """
    open_merge = node.open
    checks = {
        pair: SpellingCheck(node, [formats[number] for number in pair])
        for pair in combinations(range(len(result.merged)), 2)
        if all(_encoding(formats[number]) for number in pair)
    }

    def open(task: Task) -> Operate:
        merge = open_merge(task)

        def operate(*inputs: RowBatch | None) -> Any:
            for pair, check in checks.items():
                if not check.is_done:
                    for side, rows in enumerate(inputs[number] for number in pair):
                        check.add(side, rows.keys if rows else ())
                    check.check(rejects=check.differs_in_quotes)
            return merge(*inputs)

        return operate if checks and result.is_compared and program.hooks.checks_keys else merge

    node.open = open


def guard(
    node: Node, program: ProgramBuilder, formats: list[Format], has_windows: bool, is_by_key: bool = False
) -> None:
    """Add the check for missing keys and a `SpellingCheck` to the node of a join, whose parents are the two sides."""
    if not program.hooks.checks_keys:
        return
    needs_keys = [is_by_key and not (parent.is_table or has_computed_keys(parent)) for parent in node.parents]
    open_join = node.open

    def open(task: Task) -> Operate:
        join, check = open_join(task), SpellingCheck(node, formats)
        check.is_done = has_windows
        stores = [parent.store if parent.is_table else None for parent in node.parents]

        def operate(*inputs: RowBatch | None) -> Any:
            inputs = tuple(
                keyed_rows(task, rows, node) if rows and needs else rows
                for rows, needs in zip(inputs, needs_keys, strict=True)
            )
            if not check.is_done:
                for side, (rows, spec) in enumerate(zip(inputs, stores, strict=True)):
                    check.add(side, rows.keys if rows else ())
                    check.add(side, () if spec is None else stored_keys(task.store(spec)))
                check.check()
            return join(*inputs)

        return operate

    node.open = open
