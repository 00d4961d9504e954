"""Validate values against an Avro schema, and convert them to the primitives that fastavro writes.

fastavro's writer truncates 1.7 to an `int`, ignores unknown fields, and interprets a naive datetime in the
machine's time zone. The checkers here reject the first two and treat a naive datetime as UTC. They also choose
the branch of each union, which they pass on as a `(name, value)` tuple.
"""

from collections import ChainMap
from collections.abc import Callable, Mapping, MutableMapping
from copy import copy
from datetime import UTC, time, timedelta
from decimal import Context, Decimal
from enum import Enum
from math import log10
from numbers import Integral, Real
from typing import Any, Final
from uuid import UUID

from streamlog.dates import date, datetime
from streamlog.errors import SerializationError
from streamlog.errors.wording import did_you_mean
from streamlog.schemas.formats.avro_names import Named, ambiguous_records, branch_name, definition_of
from streamlog.schemas.formats.naive_times import as_instant
from streamlog.values.branches import TAG, Branch
from streamlog.values.foreign_types import python_integer
from streamlog.values.instances import fields_of_instance
from streamlog.values.numbers import NON_FINITE
from streamlog.values.shapes import Convert, Misfit, TypeShape, from_json, unexpected
from streamlog.values.text_classes import is_text_instance
from streamlog.values.times import EPOCH

_FLOAT_MAX: Final = 3.4028235e38
_MICROSECOND: Final = timedelta(microseconds=1)
_NULL: Final = ("null", None)


def _null(value: Any) -> None:
    if value is not None:
        raise unexpected("None", value)


def _boolean(value: Any) -> bool:
    if value is True or value is False or type(value).__name__ in ("bool", "bool_"):  # NumPy's
        return bool(value)
    raise unexpected("a boolean", value)


def _integer(name: str, bits: int) -> Convert:
    limit = 1 << (bits - 1)

    def check(value: Any) -> int:
        if type(value) is not int:
            value = value.value if isinstance(value, Enum) else value
            if isinstance(value, bool) or not isinstance(value, Integral):
                raise unexpected(name, value)
            value = int(value)
        if not -limit <= value < limit:
            raise Misfit(f"{value!r:.60} does not fit in {name} ({bits} bits)")
        number: int = value
        return number

    return check


def _double(value: Any) -> float:
    if type(value) is float:
        return value
    if isinstance(value, bool) or not isinstance(value, Real):
        raise unexpected("a number", value)
    try:
        return float(value)
    except OverflowError:
        raise Misfit("the integer is too large for a double") from None


def _float(value: Any) -> float:
    number = _double(value)
    if _FLOAT_MAX < abs(number) < float("inf"):
        raise Misfit(f"{number} does not fit in a float (32 bits)")
    return number


def _string(value: Any) -> str:
    if type(value) is str:
        return value
    text = value.value if isinstance(value, Enum) else value
    if isinstance(text, str):
        return str.__str__(text)
    if is_text_instance(value):
        return str(value)
    raise unexpected("a string", value)


def _bytes(value: Any) -> bytes:
    if isinstance(value, (bytes, bytearray, memoryview)):
        return bytes(value)
    raise unexpected("bytes", value)


_PRIMITIVES: Final[dict[str, Convert]] = {
    "null": _null,
    "boolean": _boolean,
    "int": _integer("an int", 32),
    "long": _integer("a long", 64),
    "float": _float,
    "double": _double,
    "string": _string,
    "bytes": _bytes,
}


# -- logical types ---------------------------------------------------------------------------------------


def _timestamp(per_second: int, is_local: bool) -> Callable[[datetime], int]:
    def convert(value: datetime) -> int:
        value = value.replace(tzinfo=UTC) if is_local else as_instant(value)
        return (value - EPOCH) // _MICROSECOND * per_second // 1_000_000

    return convert


def _time(per_second: int) -> Callable[[time], int]:
    def convert(value: time) -> int:
        if value.utcoffset():
            raise Misfit(f"{value} has a time zone, which Avro's times cannot store")
        seconds = value.hour * 3600 + value.minute * 60 + value.second
        return seconds * per_second + value.microsecond * per_second // 1_000_000

    return convert


def _days(value: date) -> int:
    if isinstance(value, datetime):
        raise unexpected("a date", value)
    return (value - EPOCH.date()).days


def _uuid(value: UUID | str) -> str:
    try:
        return str(UUID(value) if isinstance(value, str) else value)
    except ValueError:
        raise unexpected("a UUID", value) from None


def unscaled(value: Decimal | int | float, precision: int, scale: int) -> int:
    """Return a decimal's digits as an integer. Raise Misfit unless the type holds the value exactly."""
    number = Decimal(repr(value)) if isinstance(value, float) else Decimal(value)
    if (
        not isinstance(value, bool)
        and number.is_finite()
        and (not number or number.adjusted() < precision - scale)
    ):
        shifted = number.scaleb(scale, Context(prec=len(number.as_tuple().digits)))
        if shifted == shifted.to_integral_value() and (shifted or not number):
            return int(shifted)
    raise Misfit(f"{value!s:.60} does not fit in a decimal with precision {precision} and scale {scale}")


def _decimal(definition: dict[str, Any]) -> Convert:
    precision = definition["precision"]
    scale = definition.get("scale", 0)
    size = definition.get("size")

    def convert(value: Decimal | int | float) -> bytes:
        number = unscaled(value, precision, scale)
        return number.to_bytes(size or (max(number, ~number).bit_length() + 8) // 8, "big", signed=True)

    return convert


_UNITS: Final = {"millis": 10**3, "micros": 10**6, "nanos": 10**9}
_LOGICAL: Final[dict[tuple[str, str], tuple[str, Any, Convert]]] = {
    ("int", "date"): ("a date", date, _days),
    ("int", "time-millis"): ("a time", time, _time(10**3)),
    ("long", "time-micros"): ("a time", time, _time(10**6)),
    ("string", "uuid"): ("a UUID", (UUID, str), _uuid),
    **{
        ("long", f"{local}timestamp-{unit}"): ("a datetime", datetime, _timestamp(per_second, bool(local)))
        for unit, per_second in _UNITS.items()
        for local in ("", "local-")
    },
}


def has_valid_digits(definition: dict[str, Any]) -> bool:
    """Return whether the specification allows a decimal's precision and scale."""
    precision = definition.get("precision")
    scale = definition.get("scale", 0)
    if type(precision) is not int or type(scale) is not int or not 0 <= scale <= precision or not precision:
        return False
    return bool(definition["type"] != "fixed" or precision <= log10(2) * (8 * definition["size"] - 1))


def is_decimal(definition: dict[str, Any]) -> bool:
    """Return whether a type is a valid decimal. The specification says to ignore invalid logical types."""
    if definition.get("logicalType") != "decimal" or definition["type"] not in ("bytes", "fixed"):
        return False
    return has_valid_digits(definition) and definition["precision"] <= 1_000


_KINDS: Final = {"float": "double", "enum": "string", "fixed": "bytes", "null": "any"}
_LOGICAL_KINDS: Final = {
    ("int", "date"): "date",
    ("int", "time-millis"): "time",
    ("long", "time-micros"): "time",
    ("long", "timestamp-millis"): "timestamp",
    ("long", "timestamp-micros"): "timestamp",
    ("long", "local-timestamp-millis"): "local",
    ("long", "local-timestamp-micros"): "local",
    ("string", "uuid"): "uuid",
}


def scalar_shape(definition: dict[str, Any]) -> TypeShape:
    """Return the shape of a type other than a record, array, map or union."""
    if is_decimal(definition):
        return TypeShape("decimal", precision=definition["precision"], scale=definition.get("scale", 0))
    kind = definition["type"]
    logical = str(definition.get("logicalType"))
    per_second = _UNITS.get(logical.rpartition("-")[2]) if (kind, logical) in _LOGICAL else None
    return TypeShape(_LOGICAL_KINDS.get((kind, logical)) or _KINDS.get(kind, kind), per_second=per_second)


def _with_logical_type(definition: dict[str, Any], check: Convert) -> Convert:
    """Extend a checker to the Python values of a logical type. The underlying values remain valid."""
    found = _LOGICAL.get((definition["type"], str(definition.get("logicalType"))))
    if is_decimal(definition):
        found = "a Decimal", (Decimal, int, float), _decimal(definition)
    if found is None:
        return check
    expected, kinds, convert = found

    def check_logical(value: Any) -> Any:
        if isinstance(value, kinds):
            return convert(value)
        try:
            return check(value)
        except Misfit:
            raise unexpected(expected, value) from None

    return check_logical


# -- complex types ---------------------------------------------------------------------------------------


class Checkers:
    """Creates the checkers for the nodes of one schema in its flat form."""

    def __init__(self, named: Named) -> None:
        self._named = named
        self._records: MutableMapping[str, Convert] = {}

    def of(self, node: Any) -> Convert:
        """Return a function that converts a value for fastavro, or raises Misfit."""
        # A record's checker is registered before it has its fields. Another thread that used it then would write
        # the defaults instead of the values, so a copy builds the checkers, and they are shared once they are complete.
        builder, built = copy(self), dict[str, Convert]()
        builder._records = ChainMap(built, self._records)
        check = builder._of(node)
        self._records.update(built)
        return check

    def _of(self, node: Any) -> Convert:
        if isinstance(node, list):
            return self._union(node)
        definition = definition_of(node, self._named)
        kind = definition["type"]
        if kind == "record":
            return self._records.get(node) or self._record(definition)
        if kind == "array":
            return _array(self._of(definition["items"]))
        if kind == "map":
            return _map(self._of(definition["values"]))
        return _enum(definition["symbols"]) if kind == "enum" else self._scalar(definition)

    def _scalar(self, definition: dict[str, Any]) -> Convert:
        kind = definition["type"]
        return _with_logical_type(
            definition, _fixed(definition["size"]) if kind == "fixed" else _PRIMITIVES[kind]
        )

    def _record(self, definition: dict[str, Any]) -> Convert:
        fields: list[tuple[str, Convert]] = []
        names = frozenset(field["name"] for field in definition["fields"])

        def check(value: Any) -> dict[str, Any]:
            if type(value) is not dict:
                value = fields_of_instance(value)
            if value.keys() != names:
                value = self._completed(definition, value)
            checked = {}
            try:
                for name, check_field in fields:
                    checked[name] = check_field(value[name])
            except Misfit as error:
                raise error.within(name) from None
            return checked

        self._records[definition["name"]] = check  # before its fields, which may refer to it
        fields += [(field["name"], self._of(field["type"])) for field in definition["fields"]]
        return check

    def _completed(self, definition: dict[str, Any], value: dict[str, Any]) -> dict[str, Any]:
        """Add the defaults of the missing fields. Raise Misfit for unknown and required ones."""
        fields = {field["name"]: field for field in definition["fields"]}
        for name in value:
            if name == TAG:
                if str(value[TAG]).rpartition(".")[2] != definition["name"].rpartition(".")[2]:
                    raise unexpected(definition["name"], value[TAG]).within(TAG)
            elif name not in fields:
                hint = did_you_mean(str(name), list(fields))
                raise Misfit(f"{definition['name']} has no such field{hint}", str(name))
        completed = dict(value)
        for name, field in fields.items():
            if name in value:
                continue
            if "default" in field:
                completed[name] = self.default(field["type"], field["default"])
            elif isinstance(field["type"], list) and "null" in field["type"]:
                completed[name] = None
            else:
                raise Misfit("it is missing and has no default", name)
        return completed

    def default(self, node: Any, given: Any) -> Any:
        """Convert a field's default from JSON to a value that its checker can judge."""
        if isinstance(node, list):
            for branch in node:
                try:
                    value = self.default(branch, given)
                    self.of(branch)(value)
                    return branch_name(branch), value
                except Misfit:
                    continue
            raise unexpected(" or ".join(map(branch_name, node)), given)
        definition = definition_of(node, self._named)
        kind = definition["type"]
        if kind in ("bytes", "fixed"):
            if not isinstance(given, str) or max(given, default="") > "\xff":
                raise unexpected("a string of the characters U+0000 to U+00FF", given)
            return given.encode("latin-1")
        if kind == "array" and isinstance(given, list):
            return [self.default(definition["items"], item) for item in given]
        if kind == "map" and isinstance(given, dict):
            return {key: self.default(definition["values"], item) for key, item in given.items()}
        if kind == "record" and isinstance(given, dict):
            present = [field for field in definition["fields"] if field["name"] in given]
            return {field["name"]: self.default(field["type"], given[field["name"]]) for field in present}
        return float(given) if kind in ("float", "double") and given in NON_FINITE else given

    def _union(self, nodes: list[Any]) -> Convert:
        def preference(node: Any) -> int:
            definition = definition_of(node, self._named)
            return {"double": 2, "float": 3}.get(definition["type"], "logicalType" in definition)

        branches = {branch_name(node): self._of(node) for node in sorted(nodes, key=preference)}
        is_nullable = "null" in branches
        others = [(name, check) for name, check in branches.items() if name != "null"]
        by_class = {name.rpartition(".")[2]: name for name in branches if name in self._named}
        fields = {
            name: {field["name"] for field in self._named[name]["fields"]}
            for name in ambiguous_records(nodes, self._named)
        }

        def check_union(value: Any) -> tuple[str, Any]:
            if value is None and is_nullable:
                return _NULL
            if type(value) is tuple and len(value) == 2 and type(value[0]) is str and value[0] in branches:
                try:
                    return value[0], branches[value[0]](value[1])
                except Misfit:
                    pass  # it may be an array of two strings
            if len(others) == 1:
                return others[0][0], others[0][1](value)
            if type(value) is Branch:
                own = value.name if value.name in branches else by_class.get(value.name.rpartition(".")[2])
            elif type(value) is dict and TAG in value and str(value[TAG]) in fields:
                own = value[TAG]
            else:
                own = by_class.get(type(value).__name__)
            if own is not None:
                return own, branches[own](value)
            deepest = unexpected(" or ".join(branches), value)
            for name, check in others:
                try:
                    checked = check(value)
                except Misfit as error:
                    deepest = error if len(error.path) > len(deepest.path) else deepest
                    continue
                if name in fields and type(value) is dict:
                    _reject_ambiguous(name, value, fields, branches)
                return name, checked
            raise deepest

        return check_union


def _reject_ambiguous(
    chosen: str, value: dict[str, Any], fields: dict[str, set[str]], branches: dict[str, Convert]
) -> None:
    """Raise SerializationError if another record of a union fits a value as well as the chosen one."""
    for other in [name for name, own in fields.items() if name != chosen and own == value.keys()]:
        try:
            branches[other](value)
        except Misfit:
            continue
        raise SerializationError(
            f"a dict fits both {chosen} and {other} in an Avro union; to choose, pass a tuple such as "
            f'({other!r}, fields), or add "{TAG}": "{other}" to the fields'
        )


class IntegralCheckers(Checkers):
    """Checkers that also take 3.0 for an integer. They are a second attempt, so that no union changes its branch."""

    def _scalar(self, definition: dict[str, Any]) -> Convert:
        check = super()._scalar(definition)
        if definition["type"] not in ("int", "long") or "logicalType" in definition:
            return check
        return lambda value: check(python_integer(value))


class JsonCheckers(Checkers):
    """Creates checkers for decoded JSON. An integer for a date or time is the number that Avro stores."""

    def _scalar(self, definition: dict[str, Any]) -> Convert:
        check = super()._scalar(definition)
        convert = from_json(scalar_shape(definition))
        if convert is None:
            return check
        return lambda value: check(value if type(value) is int else convert(value))

    def _union(self, nodes: list[Any]) -> Convert:
        check = super()._union(nodes)
        names = set(map(branch_name, nodes))
        definitions = [definition_of(node, self._named) for node in nodes]
        has_text = any(
            definition["type"] == "string" and "logicalType" not in definition for definition in definitions
        )
        has_bytes = any(definition["type"] in ("bytes", "fixed") for definition in definitions)
        has_floats = bool(names & {"double", "float"}) and not any(map(is_decimal, definitions))

        def check_union(value: Any) -> Any:
            if has_text and isinstance(value, str) and has_bytes:
                return "string", value  # many words are also valid base64
            return check(float(value) if has_floats and isinstance(value, Decimal) else value)

        return check_union if has_floats or (has_text and has_bytes) else check


def _array(check: Convert) -> Convert:
    def check_array(value: Any) -> list[Any]:
        if not isinstance(value, (list, tuple, set, frozenset)):
            raise unexpected("a list", value)
        checked: list[Any] = []
        try:
            for item in value:  # `extend` would count towards the recursion limit at each level
                checked.append(check(item))
        except Misfit as error:
            raise error.within(len(checked)) from None
        return checked

    return check_array


def _map(check: Convert) -> Convert:
    def check_map(value: Any) -> dict[str, Any]:
        if not isinstance(value, Mapping):
            raise unexpected("a dict", value)
        checked = {}
        try:
            for key, item in value.items():
                checked[_string(key)] = check(item)
        except Misfit as error:
            raise error.within(str(key)) from None
        return checked

    return check_map


def _enum(symbols: list[str]) -> Convert:
    known = frozenset(symbols)

    def check(value: Any) -> str:
        symbol = value.value if isinstance(value, Enum) else value
        if not isinstance(symbol, str) or symbol not in known:
            raise unexpected(f"one of {', '.join(symbols):.200}", value)
        return symbol

    return check


def _fixed(size: int) -> Convert:
    def check(value: Any) -> bytes:
        data = _bytes(value)
        if len(data) != size:
            raise Misfit(f"expected {size} bytes, got {len(data)}")
        return data

    return check
