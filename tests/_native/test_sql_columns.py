"""The C extension's operations on SQL columns match the Python implementation."""

import json
import math
import operator
import random
from collections import defaultdict
from itertools import compress, product

import msgspec
import pytest

import streamlog
from streamlog._native import speedups
from streamlog.sql.columns import vectors
from streamlog.sql.formats import value_formats

pytestmark = pytest.mark.skipif(speedups is None, reason="not built: no compiler, or STREAMLOG_PURE_PYTHON")

NAMES = ("a", "bb", "é", "")
TOKENS = [
    *b"0 -0 -0.0 0.0 7 -7 01 - +1 1. .5 1.5.2 1e 1e5 1E-5 1.5e+22 1e999 1e-999 0.1 0.30000000000000004".split(),
    *b"999999999999999999 9223372036854775808 -9223372036854775809 99999999999999.9 0.00000000000001".split(),
    *b"true false null tru nulll NaN -Infinity [] {} [1,] [,1] [1}  {1:2} [[1,2.5],null]".split(),
    *rb'"" "x" "\n\"\\\/" "\x" "\u00e9" "\u0000" "\u12" "\ud83d\ude00" "\ud83d" "\ude00" "\ud83d\u0041"'.split(),
    *(b'"%b"' % text.encode() for text in ("é", "€", "😀", "\x7f", "\t", "\0", "long " * 20)),
    *(b'"%b"' % data for data in (b"\xff", b"\xc3", b"\xc0\x80", b"\xed\xa0\x80", b"\xf4\x90\x80\x80")),
    *(b'{ "a" : [ 1 , {"b":"}"} ] }', b'{"a":1,}', b'{"a"}', b"[" * 40 + b"]" * 40, b"9" * 400, b""),
]
RECORDS = [
    *(None, b"", b" ", b"{}", b" {\r\n\t} ", b"null", b"[]", b"5", b"{", b"{,}", b'{"a":1,}', b'{"a" 1}'),
    *(b'{"a":1}x', b'{"a":1}\0', b'{"a":1},{"a":2}', b'{"a":1,"a":2}', b'{"a":1,"a":', b'{"\\u0061":1}'),
    *(b'\xef\xbb\xbf{"a":1}', b'{"\xff":1,"a":2}', b'{"bb":1,"b":2,"bbb":3,"":4,"\xc3\xa9":5,"a":6}'),
]


def decoded(function, values):
    """Return the columns and reports as a string, which distinguishes 1 from 1.0 and 0.0 from -0.0."""
    reports = []
    return repr((function(values, NAMES, False, lambda *report: reports.append(report)), reports))


def check(records):
    for record in records:
        values = [b'{"a":"x"}', record, b'{"bb":"x"}']
        assert decoded(value_formats._fields, values) == decoded(value_formats._fields_in_python, values)


def test_records_of_every_shape():
    check(RECORDS)


def test_names_that_differ_from_those_of_the_previous_record():
    """The scanner first compares each name with the one at the same position of the previous record."""
    rng = random.Random(1)
    names = ["a", "ab", "bb", "b", "é", "", "a:", "\\u0061", "n" * 20, "n" * 21, "n" * 22]
    colons = [":"] * 6 + [": ", ":  ", " :", ":" + " " * 30, ""]

    def member():
        return f'"{rng.choice(names)}"{rng.choice(colons)}{rng.randrange(10 ** rng.randrange(1, 25))}'

    for count in (1, 2, 5, 40) * 10:
        members, values = [f'"{rng.choice(names[:5])}":{number}' for number in range(count)], []
        for _ in range(14):
            changed = members.copy()
            changed[rng.randrange(count)] = member()
            values += [
                f"{{{','.join(some)}{' ' * rng.choice([0, 30])}}}".encode() for some in (changed, members)
            ]
        assert speedups.json_fields(values, NAMES, msgspec.json.decode) is not None
        assert decoded(value_formats._fields, values) == decoded(value_formats._fields_in_python, values)


@pytest.mark.parametrize("template", [b'{"a":%b}', b'{"other":%b,"a":1}', b'{ "a" : [ %b ] , "bb" : 2 }'])
def test_requested_skipped_and_nested_values(template):
    check(template % token for token in TOKENS)


def test_truncated_and_corrupt_records():
    rng = random.Random(1)
    record = '{"a":-12.5e1,"x":[true,{"y":"\\u00e9€"}],"bb":"t\\n", "é":null,"":10.25}'.encode()
    check(record[:size] for size in range(len(record)))
    for at in range(len(record)):
        check(record[:at] + bytes([byte]) + record[at + 1 :] for byte in rng.sample(range(256), 30))
        check([record[:at] + record[at + 1 :]])


def test_every_byte_at_every_position_of_a_long_string():
    for before, byte in product(range(14, 50), range(256)):
        text = b"x" * before + bytes([byte]) + b"y" * 20
        check([b'{"a":"%b"}' % text, b'{"other":"%b","a":1}' % text])
    check(b'{"a":"' + b"x" * size for size in range(70))


def test_numbers_and_strings_need_no_fallback():
    rng = random.Random(2)
    rows = [
        {
            "a": round(rng.uniform(-1, 1) * 10 ** rng.randrange(18), rng.randrange(18)),
            "bb": f"s{rng.randrange(3000)}",
            "é": rng.randrange(-(10**20), 10**20) // 10 ** rng.randrange(20),
        }
        for _ in range(5000)
    ]
    values = [json.dumps(row, ensure_ascii=False).encode() for row in rows]
    expected = [[row.get(name) for row in rows] for name in NAMES]
    assert repr(speedups.json_fields(values, NAMES, json.loads)) == repr((expected, []))


def test_block_of_mostly_rejected_records_is_decoded_in_python():
    values = [b'{"\\u0061":1}'] * 100
    assert speedups.json_fields(values, NAMES, json.loads) is None
    assert decoded(value_formats._fields, values) == decoded(value_formats._fields_in_python, values)


@pytest.mark.parametrize(
    "mask", [[], [True] * 4, [False] * 4, [None, True, False, None], [True, 1, 0, ""], (True,) * 4, [True]]
)
@pytest.mark.parametrize("column", [["a", None, 2.5, []], range(4), []])
def test_masked(column, mask):
    assert vectors.masked(column, mask) == list(compress(column, mask))


@pytest.mark.parametrize("column", [[0, 1, 2, 3, 4], range(5)])
def test_append_by_key(column):
    lists = defaultdict(list, {"a": [9]})
    vectors.append_by_key(lists, [1, "a", None, 1.0, (1, 2)], column)
    assert list(lists.items()) == [("a", [9, 1]), (1, [0, 3]), (None, [2]), ((1, 2), [4])]
    with pytest.raises(TypeError, match="unhashable"):
        vectors.append_by_key(lists, [[]], column)


@pytest.mark.parametrize("column", [["a", ""], [1, 10**30], [0.5, math.inf]])
def test_uniform_columns(column):
    assert vectors.is_known_uniform(column)
    assert not any(vectors.is_known_uniform([*column, other]) for other in (None, True, math.nan, b""))


@pytest.mark.parametrize(
    ("sign", "name"),
    list(
        zip(
            ["+", "-", "*", "<", "<=", "==", "!=", ">", ">="],
            ["add", "sub", "mul", "lt", "le", "eq", "ne", "gt", "ge"],
            strict=True,
        )
    ),
)
def test_operators_match_python_or_decline(sign, name):
    apply = getattr(operator, name)
    small = [0, -1, 7, 0.0, -0.0, 0.1, -7.0, 1e308, 2.0**53, math.inf, math.nan]
    large = [94_906_267, 2**53 - 1, 2**53, 2**53 + 1, -(2**53) - 1, 2**63, 10**30, True]
    for left, right in product(small + large, repeat=2):
        for operands in (([left], [right]), ([left], right), (left, [right])):
            results = vectors.operate(sign, *operands)
            if results is not None or not {repr(left), repr(right)} & set(map(repr, large)):
                assert repr(results) == repr([apply(left, right)])
    for operands in (([1, None], 1), ([1], "a"), ([1, 2], [1]), (range(2), [1, 2]), (1, 2)):
        assert vectors.operate(sign, *operands) is None


def test_array_parameters_are_not_taken_for_columns():
    with streamlog.open(":memory:", sync="off") as cluster:
        assert [tuple(row) for row in cluster.sql("SELECT ? = ?", [1, 2], [1, 3])] == [(False,)]


@pytest.mark.parametrize(("direction", "choose"), [(1, max), (-1, min)])
def test_append_by_key_keeps_the_extreme(direction, choose):
    for column in product([1, 1.0, 2, 10**30, 0.0, -0.0, math.nan, True], repeat=4):
        lists = defaultdict(list)
        vectors.append_by_key(lists, ["k"] * 4, list(column), direction)
        assert repr(choose(lists["k"])) == repr(choose(column))
        assert (math.nan in lists["k"]) == (math.nan in column)


@pytest.mark.parametrize(
    ("aggregates", "expected"),
    [
        ("MAX(n)", (9,)),
        ("MIN(n)", (0,)),
        ("MIN(n), MAX(n)", (0, 9)),
        ("MAX(n), COUNT(*)", (9, 20)),
        ("MAX(n), COUNT(n), SUM(n)", (9, 20, 90)),
        ("MAX(n), MIN(n + 1), COUNT(*)", (9, 1, 20)),
    ],
)
def test_extremes_do_not_affect_other_aggregates(aggregates, expected):
    with streamlog.open(":memory:", sync="off") as cluster:
        cluster.create_topic("t", partitions=1)
        with cluster.producer() as producer:
            producer.send_columns("t", [b'{"g":"a","n":%d}' % ((5 + 7 * row) % 10) for row in range(20)])
        assert [tuple(row) for row in cluster.sql(f"SELECT {aggregates} FROM t GROUP BY g")] == [expected]


@pytest.mark.parametrize("data", [b"", b"\n", b"a", b"a\n\nb\0\r\n", b"a\nrest", b"x" * 100 + b"\n"])
def test_split_lines(data):
    assert speedups.split_lines(data) == data.split(b"\n")[:-1]


@pytest.mark.parametrize("column", [[], [1, 1, True, None, 1, "a", 1.5, None], (b"", bytearray(), b"")])
def test_types_in(column):
    assert speedups.types_in(column) == set(map(type, column))
    assert speedups.types_in(iter(column)) is None
