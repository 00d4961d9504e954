"""Values have the same identity exactly if they are equal."""

from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from math import inf, nan

from streamlog.values.identity import identity

NOON = datetime(2026, 1, 1, 12, tzinfo=UTC)
CLASSES = [
    [1, 1.0, True, Decimal("1.00")],
    [0, -0.0, False, Decimal("-0")],
    [0.5, Decimal("0.50")],
    [0.1],
    [Decimal("0.1"), Decimal("0.100")],
    [Decimal("-0.1")],
    [2**70, float(2**70)],
    [2**70 + 1],
    [Decimal("1E+999999"), Decimal("10E+999998")],
    [inf, Decimal("Infinity")],
    [-inf],
    [nan, Decimal("NaN")],
    ["1"],
    ["nan"],
    ["a\nb"],
    [b"a"],
    ["YQ=="],
    [date(2026, 1, 1)],
    ["2026-01-01"],
    [NOON, NOON.astimezone(timezone(timedelta(hours=2)))],
    [[1, None], (1.0, None)],
    [[[1], None]],
    [{"a": 1, "b": 2}, {"b": 2.0, "a": 1}],
    [{1, 2}, frozenset({2, 1})],
]


def test_identities_separate_exactly_the_unequal_values():
    found = [set(map(identity, values)) for values in CLASSES]
    assert all(len(one) == 1 for one in found)
    assert len(set().union(*found)) == len(CLASSES)


def test_stored_identities_never_change():
    assert list(map(identity, [7, "é", 0.25, Decimal("7.10"), [1, "a"], b"a"])) == [
        *(b"7", '"é"'.encode(), b"0.25", b"71E0", b'[1,"a"]', b'~"YQ=="')
    ]
