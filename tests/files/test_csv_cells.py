"""CSV output that spreadsheets display and never evaluate."""

import csv
import io

import pytest

from streamlog.files.csv_cells import csv_row


@pytest.mark.parametrize(
    ("value", "cell"),
    [
        (None, ""), (True, "true"), (-5, "-5"), (1.5, "1.5"), ({"a": [1]}, '{"a":[1]}'), ("plain", "plain"),
        ("=1+1", "'=1+1"), ("+1+1", "'+1+1"), ("@SUM(1)", "'@SUM(1)"), ("\t=1", "'\t=1"), ("\n=1", "'\n=1"),
        ("-5", "-5"), ("-inf", "'-inf"), ("+4.5e3", "+4.5e3"), ("-5 or less", "'-5 or less"),
        ('say "a", b\nc', 'say "a", b\nc'), (" =1", " =1"),
    ],
)  # fmt: skip
def test_cell_is_read_back_as_written(value, cell):
    assert next(csv.reader(io.StringIO(csv_row([value, "end"]), newline=""))) == [cell, "end"]


def test_cells_with_other_delimiters_are_quoted():
    """A reader that splits at `;` or a tab must still see one cell."""
    assert csv_row(["x;=1+1", "y\t=1", "z"]) == '"x;=1+1","y\t=1",z\r\n'


def test_row_with_one_empty_cell_is_not_an_empty_line():
    assert csv_row([None]) == '""\r\n'
