"""A whole column is converted to the same values as its cells are one by one."""

from decimal import Decimal

import pytest

from streamlog.files.arrow_columns import text_arrays, typed_array
from streamlog.files.column_types import HEADER, ColumnTypes
from streamlog.files.typed_columns import BatchTypes, read_cells, typed_column
from streamlog.values.numbers import DECODER

REGULAR = {
    "integer": "12",
    "double": "1.5",
    "decimal": "1.50",
    "boolean": "True",
    "date": "2026-03-01",
    "timestamp": "2026-03-01 12:00:00",
    "timestamptz": "2026-03-01T12:00:00.250Z",
}
STRINGS = [
    *REGULAR.values(),
    *(
        None,
        "",
        " ",
        "null",
        "NaN",
        "inf",
        "-0",
        "007",
        "0x1F",
        "1,2",
        "1e3",
        "12.0",
        " 7",
        "7\n",
        "1_0",
        "yes",
    ),
    *(str(2**63), str(-(2**63)), "9" * 400, "0.1234567890123456789", "0000-01-01", "2026-02-30"),
    *(
        f"2026-03-01T{time}"
        for time in ("24:00:00", "23:59:60", "12:00:00.9999999", "12:00:00+02:00", "12:00:00+00:00", "12:00")
    ),
]


@pytest.mark.parametrize("is_native", [False, True])
@pytest.mark.parametrize("spec", REGULAR)
def test_column_equals_its_cells(spec: str, is_native: bool) -> None:
    types = ColumnTypes({"a": spec}, is_native)
    for cell in (*STRINGS, 1, 1.0, True, Decimal("1.5"), [1]):
        for cells in ([cell], [REGULAR[spec], cell]):
            assert repr(typed_column("a", types, cells)) == repr(list(map(types.converters["a"], cells)))


@pytest.mark.parametrize("spec", sorted(REGULAR.keys() - {"decimal"}))
def test_array_equals_its_cells(spec: str) -> None:
    arrow, types = pytest.importorskip("pyarrow"), ColumnTypes({"a": spec})
    for cell in STRINGS:
        cells = [REGULAR[spec], cell]
        array = typed_array(arrow, "a", types, arrow.array(cells))
        if array is not None or cell in (None, "", REGULAR[spec]):
            assert array.to_pylist() == list(map(types.converters["a"], cells))


def test_arrays_are_only_read_from_valid_objects_of_strings() -> None:
    arrow, first = pytest.importorskip("pyarrow"), b'{"a":"2026-03-01"}'
    assert text_arrays(arrow, [first, b"{}"])["a"].to_pylist() == ["2026-03-01", None]
    for other in (b"", b"null", first * 2, b'{"a":1}', b'{"b":"x"}', b'{"a":"\xff"}', b'{"a":"x","a":"y"}'):
        assert text_arrays(arrow, [first, other]) is None


def test_missing_fields_differ_from_nulls() -> None:
    cells = read_cells([b'{"a":null}', b'{"b\\"":1.50}'], DECODER, ())
    assert cells.columns == {"a": [None, None], 'b"': [None, Decimal("1.50")]}
    assert cells.rows_with("a") == [0]


def test_each_cell_follows_its_own_header() -> None:
    german, plain = ((HEADER, b'{"a":"double:,"}'),), ((HEADER, b'{"a":"double"}'),)
    types = BatchTypes([german, plain, (), german])
    values = types.converted(["1.250"] * 4, lambda header, cells: typed_column("a", header, cells))
    assert values == [1250, 1.25, "1.250", 1250]
