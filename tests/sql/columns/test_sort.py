from streamlog.sql.columns.sort import GroupKeys, keys_of, ordered
from streamlog.sql.syntax import Literal, Order


def test_numbers_sort_before_strings_in_a_mixed_column():
    column = [10, 9, "n/a", 100.5, None, "5"]
    for is_descending, expected in ((False, [9, 10, 100.5, "5", "n/a"]), (True, ["n/a", "5", 100.5, 10, 9])):
        rows = ordered([column], [Order(Literal(None), is_descending)])
        assert [column[row] for row in rows] == [*expected, None]


def test_mixed_values_are_equal_if_they_serialize_alike():
    column = [5, 5.0, "5", "5.0", 1, True, "true", None, [5], [5.0], "x"]
    keys = [one for (one,) in keys_of([column], len(column))]
    groups = {key: [value for value, other in zip(column, keys, strict=True) if other == key] for key in keys}
    assert list(groups.values()) == [[5, 5.0, "5"], ["5.0"], [1], [True, "true"], [None], [[5], [5.0]], ["x"]]


def test_different_numeric_strings_are_different_keys():
    strings = ["5", "05", "5.0", "5.00", " 5", "1e3", "1000"]
    for column in (strings, [*strings, 1000.5]):
        assert len(set(keys_of([column], len(column)))) == len(column)


def test_mixed_types_in_later_blocks_require_regrouping():
    blocks = ([5, 6], [None, 5.0], ["6", [7]])
    keys = GroupKeys([False])
    found = [keys.of([block], 2, is_plain=True) for block in blocks]
    assert found[0][1] != found[2][0]
    keys = keys.mixed()
    found = [keys.of([block], 2, is_plain=True) for block in blocks]
    assert (found[0][0], found[0][1]) == (found[1][1], found[2][0])
    assert keys.values(0, [found[0][1], found[1][0], found[2][1]]) == ["6", None, [7]], (
        "the last spelling wins"
    )
    assert keys.mixed() is None
