"""The axes of values: types of fields and keys, and values that do or do not fit them."""

from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum, IntEnum
from ipaddress import IPv4Address, IPv4Interface, IPv6Address, IPv6Network
from pathlib import Path, PureWindowsPath
from typing import Any, Literal, NamedTuple, NewType
from uuid import UUID
from zoneinfo import ZoneInfo

import numpy
import pytest

UTC = UTC
EAST = timezone(timedelta(hours=2))
Color = Enum("Color", {"BLUE": "blue", "GREEN": "green", "RED": "red"}, type=str)
Size = Enum("Size", {"SMALL": "s", "MEDIUM": "m", "LARGE": "l"})
Level = IntEnum("Level", {"LOW": 9, "HIGH": 10, "TOP": 100})
UserId = NewType("UserId", int)


@dataclass
class Line:
    price: Decimal
    at: datetime


class Samples(NamedTuple):
    """A type, and three values of it."""

    type: Any
    values: list[Any]


def only(axis, *names):
    """Return a part of an axis."""
    return {name: axis[name] for name in names}


DECIMALS = [Decimal("9.50"), Decimal("20.00"), Decimal("100.01")]
NAIVE = [datetime(2026, 1, 1), datetime(2026, 1, 1, 9, 30), datetime(2026, 1, 1, 9, 30, 0, 123456)]
AWARE = [
    datetime(2026, 1, 1, 10, tzinfo=EAST),
    datetime(2026, 1, 1, 9, tzinfo=UTC),
    datetime(2026, 1, 2, 0, 0, 0, 123456, EAST),
]
LINES = list(map(Line, DECIMALS, AWARE))

# The values are ascending, although their text may not be.
ORDERED = {
    "int": Samples(int, [9, 10, 2**53 + 1]),
    "float": Samples(float, [0.1, 9.0, 10.5]),
    "str": Samples(str, ["007", "10", 'é, "x"']),
    "decimal": Samples(Decimal, DECIMALS),
    "date": Samples(date, [date(1969, 12, 31), date(2026, 1, 1), date(2026, 2, 1)]),
    "time": Samples(time, [time(0), time(9, 30), time(9, 30, 0, 123456)]),
    "naive": Samples(datetime, NAIVE),
    "aware": Samples(datetime, AWARE),
    "uuid": Samples(UUID, [UUID(int=number) for number in (1, 2, 2**127)]),
    "enum": Samples(Color, list(Color)),
    "int_enum": Samples(Level, list(Level)),
}
PATHS = list(map(Path, ["007", "in/a b.csv", "/srv/é"]))
TEXT_FIELDS = {
    "path": Samples(Path, PATHS),
    "windows_path": Samples(PureWindowsPath, list(map(PureWindowsPath, ["a", "C:/in", "in/b"]))),
    "optional_path": Samples(Path | None, [None, *PATHS[1:]]),
    "paths": Samples(list[Path], [[], PATHS[:1], PATHS]),
    "ipv4": Samples(IPv4Address, list(map(IPv4Address, ["192.0.2.9", "192.0.2.10", "192.0.2.100"]))),
    "ipv6": Samples(IPv6Address, list(map(IPv6Address, ["::1", "2001:db8::", "2001:db8::a"]))),
    "interface": Samples(IPv4Interface, [IPv4Interface(f"192.0.2.9/{bits}") for bits in (8, 24, 32)]),
    "network": Samples(IPv6Network, [IPv6Network(f"2001:db8::/{bits}") for bits in (32, 48, 64)]),
    "dict_by_address": Samples(dict[IPv4Address, int], [{IPv4Address(n): n} for n in range(3)]),
    "zone": Samples(ZoneInfo, list(map(ZoneInfo, ["UTC", "Europe/Oslo", "Asia/Tokyo"]))),
}
FIELDS = ORDERED | {
    **only(TEXT_FIELDS, "path", "ipv4", "zone"),
    "bool": Samples(bool, [True, False, True]),
    "bytes": Samples(bytes, [b"a", b"\x00\x7f", b"1234"]),
    "long_decimal": Samples(Decimal, list(map(Decimal, ["-1E-12", "1E+3", "12345678901234567890.12345"]))),
    "str_like_others": Samples(str, ["null", "2026-01-01T12:00:00+02:00", "[1]"]),
    "naive_or_aware": Samples(datetime, [NAIVE[0], *AWARE[:2]]),
    "aware_time": Samples(time, [time(9, tzinfo=EAST), time(8, tzinfo=UTC), time(23, 0, 0, 5, UTC)]),
    "duration": Samples(timedelta, [timedelta(minutes=minutes) for minutes in (5, 45, 3000)]),
    "plain_enum": Samples(Size, list(Size)),
    "literal": Samples(Literal["1", "b", "c"], ["1", "b", "c"]),
    "optional_int": Samples(int | None, [None, 0, 7]),
    "optional_aware": Samples(datetime | None, [None, *AWARE[:2]]),
    "int_or_str": Samples(int | str, [1, "one", 3]),
    "list": Samples(list[str], [[], ["a"], ["b", "c"]]),
    "set": Samples(frozenset[int], [frozenset(), frozenset({1}), frozenset({2, 3})]),
    "tuple": Samples(tuple[int, Decimal], list(enumerate(DECIMALS))),
    "dict": Samples(dict[str, Decimal], [{}, {"a": DECIMALS[0]}, {"A": DECIMALS[1], "b": DECIMALS[2]}]),
    "dict_by_int": Samples(dict[int, datetime], [{}, {1: AWARE[0]}, dict(enumerate(AWARE))]),
    "object": Samples(Line, LINES),
    "objects": Samples(list[Line], [[], LINES[:1], LINES]),
}
KEYS = only(FIELDS, "int", "str", "date", "uuid", "enum", "int_enum", "plain_enum") | {
    "new_type": Samples(UserId, [-1, 0, 42]),
}
# These keys are stored as JSON, and the others as plain text.
JSON_KEYS = only(FIELDS, "decimal", "aware", "tuple", "object")
# The partition counts of the source, the target and the table that is joined.
PARTITIONS = {"1": (1, 1, 1), "4": (4, 4, 4), "4_to_1": (4, 1, 4), "1_to_3": (1, 3, 1), "unequal": (3, 2, 4)}


class Misfit(NamedTuple):
    """A type, a value that it cannot hold, and a pattern for that value in an error message."""

    type: Any
    value: Any
    pattern: str


MISFITS = {
    "none_for_str": Misfit(str, None, "None|null|NULL"),
    "none_for_int": Misfit(int, None, "None|null|NULL|''|empty"),
    "fraction": Misfit(int, 4.5, r"4\.5"),
    "word_for_int": Misfit(int, "many", "many"),
    "word_for_optional": Misfit(int | None, "many", "many"),
    "word_for_decimal": Misfit(Decimal, "cheap", "cheap"),
    "word_for_bool": Misfit(bool, "perhaps", "perhaps"),
    "word_for_duration": Misfit(timedelta, "ages", "ages"),
    "member": Misfit(Color, "pink", "pink"),
    "int_member": Misfit(Level, 77, "77"),
    "literal": Misfit(Literal["a", "b"], "other", "other"),
    "day": Misfit(date, "2026-02-30", "2026-02-30"),
    "time_for_date": Misfit(date, "2026-01-01T09:30:00", "09:30"),
    "uuid": Misfit(UUID, "abc", "abc"),
    "element": Misfit(list[int], [1, "two"], "two"),
    "null_element": Misfit(list[int], [1, None], "None|null|NULL"),
    "short_tuple": Misfit(tuple[int, int], [77], "77"),
    "dict_key": Misfit(dict[int, int], {"one": 1}, "one"),
    "dict_value": Misfit(dict[str, int], {"a": "one"}, "one"),
    "nested_field": Misfit(Line, {"price": "cheap", "at": "2026-01-01T00:00:00"}, "cheap"),
    "missing_field": Misfit(Line, {"at": "2026-01-01T00:00:00"}, "price"),
}
UNFIT_KEYS = only(MISFITS, "word_for_int", "member", "day", "uuid")


class Conversion(NamedTuple):
    """A type, a value in another form, and the same value in that type."""

    type: Any
    given: Any
    expected: Any


def pandas():
    return pytest.importorskip("pandas")


# A writer may convert or reject these.
NEAR_FITS = {
    "int_for_str": Conversion(str, 5, "5"),
    "str_for_int": Conversion(int, "5", 5),
    "float_for_int": Conversion(int, 3.0, 3),
    "bool_for_int": Conversion(int, True, 1),
    "decimal_for_float": Conversion(float, Decimal("12.5"), 12.5),
    "float_for_decimal": Conversion(Decimal, 0.1, Decimal("0.1")),
    "date_for_datetime": Conversion(datetime, date(2026, 1, 1), NAIVE[0]),
}
# These are given as functions, because pandas is optional.
SCALARS = {
    "int64": Conversion(int, lambda: numpy.int64(2**53 + 1), 2**53 + 1),
    "uint8": Conversion(int, lambda: numpy.uint8(7), 7),
    "str_": Conversion(str, lambda: numpy.str_("a"), "a"),
    "day": Conversion(date, lambda: numpy.datetime64("2026-01-01"), date(2026, 1, 1)),
    "float64": Conversion(float, lambda: numpy.float64(0.1), 0.1),
    "float32": Conversion(float, lambda: numpy.float32(0.5), 0.5),
    "bool_": Conversion(bool, lambda: numpy.bool_(True), True),
    "nanoseconds": Conversion(datetime, lambda: numpy.datetime64(NAIVE[2], "ns"), NAIVE[2]),
    "timedelta64": Conversion(timedelta, lambda: numpy.timedelta64(10**9, "ns"), timedelta(seconds=1)),
    "timestamp": Conversion(datetime, lambda: pandas().Timestamp(NAIVE[2]), NAIVE[2]),
    "aware_timestamp": Conversion(datetime, lambda: pandas().Timestamp(AWARE[0]), AWARE[0]),
    "timedelta": Conversion(timedelta, lambda: pandas().Timedelta(minutes=5), timedelta(minutes=5)),
    "na": Conversion(int | None, lambda: pandas().NA, None),
    "nat": Conversion(datetime | None, lambda: pandas().NaT, None),
    "in_list": Conversion(list[int], lambda: [numpy.int32(1)], [1]),
}
SCALAR_KEYS = only(SCALARS, "int64", "uint8", "str_", "day", "timestamp")
# Cells as spreadsheets and data frames save them.
SAVED_CELLS = {
    "empty_str": Conversion(str, "", ""),
    "empty_optional": Conversion(int | None, "", None),
    "float_for_int": Conversion(int, 3.0, 3),
    "float_for_optional": Conversion(int | None, 3.0, 3),
    "float_for_enum": Conversion(Level, 10.0, Level.HIGH),
    "int_for_bool": Conversion(bool, 1, True),
    "date_for_datetime": Conversion(datetime, "2026-01-01", NAIVE[0]),
    "minutes": Conversion(datetime, "2026-01-01 09:30", NAIVE[1]),
    "offset": Conversion(datetime, "2026-01-01 10:00:00+02:00", AWARE[0]),
    "leading_zeros": Conversion(str, "007", "007"),
    "json_list": Conversion(list[int], "[1, 2]", [1, 2]),
    "json_dict": Conversion(dict[str, int], '{"a": 1}', {"a": 1}),
    "json_object": Conversion(Line, '{"price": 9.50, "at": "2026-01-01T10:00:00+02:00"}', LINES[0]),
    "json_for_str": Conversion(str, '{"a": 1}', '{"a": 1}'),
}
