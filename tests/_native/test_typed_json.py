"""The C extension's decoding of declared JSON fields, and its timestamps, match the Python implementation."""

import random
from datetime import UTC, datetime, timedelta
from itertools import product

import pytest

from streamlog._native import speedups
from streamlog.columns import Columns
from streamlog.sql.formats import typed_json
from streamlog.sql.formats.event_time import _milliseconds, milliseconds
from streamlog.sql.formats.value_formats import JsonValues
from streamlog.sql.functions.types import BIGINT, BOOLEAN, DOUBLE, INTEGER, STRING, TIMESTAMP, SqlType

pytestmark = pytest.mark.skipif(speedups is None, reason="not built: no compiler, or STREAMLOG_PURE_PYTHON")

TOKENS = [
    *b"0 -1 7 1.0 -0.0 2.5 1e3 253402300799999 253402300800000 99999999999999999999 true false null [] {}".split(),
    *(
        b"9" * 40,
        b'""',
        b'"7"',
        b'"true"',
        b'"\\u00e9"',
        '"é"'.encode(),
        b'"2026-01-05"',
        b'"2026-01-05T10:00:00',
    ),
]
EPOCH = datetime(1970, 1, 1)


@pytest.fixture
def check(monkeypatch):
    """Return a function that compares both paths, and returns whether the fast one accepted the values."""

    def check(values, **types):
        read = typed_json.typed_reader(list(types), types)
        fast = read and read(values)
        if fast is not None:
            reports = []
            with monkeypatch.context() as patch:
                patch.setattr(typed_json, "_typed_fields", None)
                part = Columns("t", 0, range(len(values)), values=values)
                plain = JsonValues(types, True).read(part, list(types), lambda *one: reports.append(one))
            assert (repr(fast), reports) == (repr(plain), [])
        return fast is not None

    return check


def test_every_value_as_every_type(check):
    types = (STRING, INTEGER, BIGINT, DOUBLE, BOOLEAN, TIMESTAMP)
    accepted = {type: [one for one in TOKENS if check([b'{"a":%b}' % one], a=type)] for type in types}
    assert accepted[BOOLEAN] == [b"true", b"false", b"null"]
    assert accepted[TIMESTAMP] == [b"0", b"7", b"253402300799999", b"null"]
    assert {b"7", b"2.5"} <= set(accepted[DOUBLE])


@pytest.mark.parametrize("end", [b"}", b" }", b',"b":0}', b"x}", b""])
def test_integers_of_every_length(check, end):
    for digits in range(1, 22):
        for number in (b"9" * digits, b"1" + b"0" * (digits - 1)):
            assert check([b'{"a":' + number + end], a=BIGINT) == (end not in (b"x}", b""))
            check([b'{"a":' + number + end], a=TIMESTAMP)


@pytest.mark.parametrize(("precision", "scale"), [(5, 2), (2, 2), (38, 0), (1000, 990)])
def test_decimals(check, precision, scale):
    type = SqlType("DECIMAL", precision=precision, scale=scale)
    numbers = (
        b"0.1 -0 -0.001 0.005 -0.015 0.994 0.995 999.994 999.995 1e2 1E-99 9e99 01 1. +1 1_0 NaN".split()
    )
    for token in [*TOKENS, *numbers, *(b'"%b"' % one for one in numbers)]:
        check([b'{"a":%b}' % token], a=type)
    exact = b'{"a":%b,"b":1.5}' % (b"0.5" if scale else b"5")
    assert check([exact, None, b'{"a":null,"b":2}', b'{"a":"-0","b":null}'], a=type, b=DOUBLE)
    assert check([b'{"a":0.125}'], a=type) == (scale >= 3)  # only the plain path reports rounding


def test_decimals_without_a_scale(check):
    numbers = b"0 0.10 -0 -0.0 1e2 1E-99 9e999 1e9999999999999999999 0.12345678901234567890123 01 NaN".split()
    for token in [*TOKENS, *numbers, *(b'"%b"' % one for one in numbers)]:
        check([b'{"a":%b}' % token], a=SqlType("DECIMAL"))
    assert check([b'{"a":"1.50"}', None, b'{"a":null}', b'{"a":2}'], a=SqlType("DECIMAL"))


def test_missing_and_repeated_fields(check):
    complete = b'{"b":"x","a":1}'
    assert check([complete, None, b'{"a":1,"a":2,"b":null,"c":[]}'], a=BIGINT, b=STRING)
    for value in (b"{}", b'{"a":1,"a":2}', b'{"a":1,"B":"x"}', b"null", b"", complete + b"x"):
        assert not check([complete, value, complete], a=BIGINT, b=STRING)


def random_times(count):
    rng = random.Random(3)
    days = [datetime(year, 3, 1) for year in (1970, 1972, 2000, 2100, 2400, 9999)]
    times = [day + timedelta(microseconds=step) for day, step in product(days, (-1, 0))]
    times += [EPOCH + timedelta(seconds=rng.uniform(0, 10 ** rng.uniform(0, 11.4))) for _ in range(count)]
    return [*times, EPOCH, datetime.max, datetime.max]


@pytest.mark.parametrize(("separator", "end"), list(product("T ", ("", "Z"))))
def test_timestamps_with_every_precision(check, separator, end):
    strings = [time.isoformat(separator, "microseconds") + "789" for time in random_times(200)]
    for size in (19, *range(21, 30)):
        assert check([b'{"a":"%b"}' % (text[:size] + end).encode() for text in strings], a=TIMESTAMP)


def test_timestamps_as_milliseconds(check):
    numbers = [(time - EPOCH) // timedelta(milliseconds=1) for time in random_times(2000)]
    assert check([b'{"a":%d}' % number for number in numbers], a=TIMESTAMP)


def test_corrupt_timestamps(check):
    for text in (b"2024-02-29T23:59:59.123456", b"2100-02-28 20:00:00Z", b"2026-04-30T00:00:00.5+02:00"):
        for at, byte in product(range(len(text) + 1), b'01234569-:.,TZ "\\\xff'):
            for changed in (text[:at], text[:at] + bytes([byte]) + text[at + 1 :]):
                check([b'{"a":"%b"}' % changed], a=TIMESTAMP)


def test_milliseconds():
    times = [*random_times(2000), 0, 5]
    assert speedups.epoch_ms(times) == [_milliseconds(time, None) for time in times]
    before, aware = EPOCH - timedelta(microseconds=1), datetime(2026, 1, 5, tzinfo=UTC)
    for other in (None, -1, 2**70, True, 1.5, "2026-01-05", before, aware, aware.date()):
        assert speedups.epoch_ms([EPOCH, other]) is None
        assert milliseconds([EPOCH, other]) == [0, _milliseconds(other, None)]
