"""A comparison with a constant gives each value the same result, whatever values came before it."""

from enum import Enum
from itertools import permutations

import pytest

from streamlog.streams import col
from streamlog.streams.rows.expressions import ColumnFunction


class Plug(Enum):
    AC = "ac"
    DC = "dc"
    UNKNOWN = None


class Region(Enum):
    DC = "dc"


class Caseless(str):
    def __eq__(self, other):
        return isinstance(other, str) and self.lower() == other.lower()


CONDITIONS = {
    "text": (col == "dc", ["dc", Plug.DC], [Plug.UNKNOWN, None, ["dc"]]),
    "member": (col == Plug.DC, ["dc", Plug.DC], [Region.DC, Plug.UNKNOWN, "ac"]),
    "mixed set": (col.is_in([Plug.DC, "ac", None]), ["dc", Plug.AC, None], [Plug.UNKNOWN, 1]),
    "empty set": (col.is_in([]), [], ["dc", Plug.DC, None]),
    "nested": ((col == "dc") != 1, ["ac", Plug.AC], ["dc", Plug.DC]),
    "value with its own equality": (col == "dc", [Caseless("DC"), "dc"], [Caseless("AC")]),
    "constant with its own equality": (col == Caseless("DC"), ["dc", Plug.DC], ["ac"]),
}


@pytest.mark.parametrize(("condition", "matches", "others"), CONDITIONS.values(), ids=CONDITIONS)
def test_result_does_not_depend_on_earlier_values(condition, matches, others):
    for pairs in permutations([(value, True) for value in matches] + [(value, False) for value in others]):
        values, expected = map(list, zip(*pairs, strict=True))
        assert ColumnFunction(condition, "filter").of(values) == expected
