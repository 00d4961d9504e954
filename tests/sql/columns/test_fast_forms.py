"""The fast form of a call gives the same results and warnings as the function itself."""

import random
from datetime import date, datetime, timedelta, timezone
from decimal import Decimal
from itertools import product

import pytest

import streamlog
from streamlog.sql.columns import compiler
from streamlog.sql.columns.scope import Scope, ScopeColumn
from streamlog.sql.conversions import collecting
from streamlog.sql.functions import regular_expressions
from streamlog.sql.functions.operators import between
from streamlog.sql.functions.types import BIGINT, STRING, TIMESTAMP
from streamlog.sql.parsing.parser import parse

RANDOM = random.Random(5)
DST_ENDS = datetime(2026, 10, 25, 1)
TIMES = [
    *(DST_ENDS + timedelta(milliseconds=step * 499) for step in range(-150, 150)),
    *(DST_ENDS + timedelta(seconds=RANDOM.uniform(-1, 1) * 10 ** RANDOM.randrange(10)) for _ in range(1200)),
    *(datetime.min, datetime.max, datetime(1970, 1, 1), datetime(1969, 12, 31, 23, 59, 59, 999999)),
    DST_ENDS.replace(tzinfo=timezone(timedelta(hours=3))),
]
INTEGERS = [
    *range(-15, 15),
    *range(1_792_889_940_000, 1_792_890_070_000, 499),
    *(2**63, -(2**63), 10**30, 59_999, 60_000, -60_001),
]
STRINGS = ["", "/", "a", "A/b//É/", " İx ", "a=1&id=7&b", "id=", "x" * 300 + "&id=9", "a=1&id=7&b"]
OTHERS = [None, True, 2.5, -2.5, Decimal("-7.5"), b"a/b", "2026-01-05 10:00", date(2026, 1, 5), [1], 5]
PATTERNS = ["yyyy-MM-dd", "HH:mm", "h a", "a", "ss", "ss.SSS", "EEE ''ms'' w", "k X z"]
CALLS = [
    *((f"{name}(x)", TIMESTAMP) for name in ("YEAR", "MONTH", "DAY", "HOUR", "MINUTE", "SECOND")),
    *((f"{name}(x)", STRING) for name in ("LOWER", "UCASE", "TRIM", "LENGTH")),
    *((call, BIGINT) for call in ("x % 7", "MOD(x, 1)", "x / 4", "x / 1", "FROM_UNIXTIME(x)")),
    *(
        (f"DATE_FORMAT(x, '{pattern}'{zone})", type)
        for pattern, zone, type in product(PATTERNS, ("", ", 'Europe/Helsinki'"), (TIMESTAMP, BIGINT))
    ),
    ("TIMESTAMPTOSTRING(x, 'HH', 'Nowhere')", BIGINT),
    *((f"SPLIT_INDEX(x, '/', {index})", STRING) for index in range(6)),
    *((f"SPLIT_PART(x, '/', {number})", STRING) for number in range(1, 7)),
    *((f"REGEXP_EXTRACT(x, '(&|^)id=([^&]*)(b)?'{group})", STRING) for group in ("", ", 2", ", 3")),
    *((f"{name}(x, 'a')", STRING) for name in ("CONTAINS", "STARTS_WITH", "ENDS_WITH")),
    *((f"SUBSTRING(x, {start}, {length})", STRING) for start, length in ((1, 0), (2, 3), (9, 1))),
]


def compiled(text, **types):
    (query,) = parse(statement := f"SELECT {text}")
    known = [(None, ScopeColumn(name, name, type)) for name, type in types.items()]
    one = compiler.Compiler(Scope(statement, known))
    source = one.compile(query.select[0].expression).source
    return source, one.loop(list(types), source)


def outcome(loop, column):
    with collecting() as nulls:
        return repr(loop(column)), dict(nulls)


@pytest.mark.parametrize(("call", "type"), CALLS, ids=str)
def test_fast_form_equals_the_function(call, type, monkeypatch):
    others = [one for one in OTHERS if "x /" not in call or not isinstance(one, (bytes, str, date, list))]
    column = {TIMESTAMP: TIMES, BIGINT: INTEGERS, STRING: STRINGS}[type] + others
    fast_source, fast = compiled(call, x=type)
    monkeypatch.setattr(compiler, "fast_form", lambda name, arguments: None)
    source, plain = compiled(call, x=type)
    assert fast_source != source
    assert outcome(fast, column) == outcome(plain, column)


def test_an_unknown_group_is_counted_for_every_row():
    _, loop = compiled("REGEXP_EXTRACT(x, 'a', 1)", x=STRING)
    results, nulls = outcome(loop, ["a"] * 3)
    assert (results, [problem.count for problem in nulls.values()]) == ("[None, None, None]", [3])


def test_the_caches_of_all_regular_expressions_share_a_limit(monkeypatch):
    monkeypatch.setattr(regular_expressions, "_CACHED_STRINGS_MAX", 500)
    caches = [regular_expressions.extractor(rf"\d+|x{{{count}}}y") for count in range(4)]
    for results in caches:
        assert [results[f"n{number}"] for number in range(450)] == list(map(str, range(450)))
        assert 0 < sum(map(len, caches)) <= 600
    assert results[long := "x" * 1000 + "7"] == "7"
    assert long not in results


def test_a_user_defined_function_replaces_the_fast_form(monkeypatch):
    from streamlog.sql.functions.registry import FUNCTIONS

    monkeypatch.setitem(FUNCTIONS, "HOUR", FUNCTIONS["HOUR"])
    with streamlog.open(":memory:") as cluster:
        cluster.sql.function(lambda time: -1, name="hour", returns="BIGINT")
        assert compiled("HOUR(x)", x=TIMESTAMP)[1]([DST_ENDS]) == [-1]


@pytest.mark.parametrize("is_not", [False, True])
def test_between_columns_with_nulls(is_not):
    _, loop = compiled(f"x {'NOT' * is_not} BETWEEN low AND high", x=BIGINT, low=BIGINT, high=BIGINT)
    rows = list(product([None, 1, 2, 3], repeat=3))
    assert loop(*zip(*rows, strict=True)) == [between(*row, is_not) for row in rows]
