"""Exports of CSV cells whose files differ in their spelling."""

import csv
import json

import pytest

from streamlog import connectors, pitfalls
from streamlog.files.csv_cells import csv_cell, escaped_cell
from tests.streams.scenes import warned

COMMA, POINT = "id;x\n1;5\n2;2,50\n3;1.250\n", "id,x\n4,1.250\n"


@pytest.fixture
def copy(cluster, tmp_path):
    """Import the contents of files, export the topic, and return the names of the warnings."""

    def copy(*contents, name="out.csv"):
        for content in contents:
            (tmp_path / f"in{len(list(tmp_path.glob('in*')))}.csv").write_text(content, encoding="utf-8")
        pitfalls.take()
        with connectors.Worker(cluster) as worker:
            worker.source("in", connectors.files(str(tmp_path / "in*.csv"), format="csv"), "t")
            worker.run(stop_at_end=True)
        with connectors.Worker(cluster) as worker:
            worker.sink("out", connectors.file(tmp_path / name), "t")
            worker.run(stop_at_end=True)
        return list(warned())

    return copy


@pytest.mark.parametrize("name", ["out.csv", "out.jsonl"])
@pytest.mark.parametrize("is_one_run", [False, True])
@pytest.mark.parametrize(
    ("first", "second", "expected"),
    [
        (COMMA, POINT, "1,250"),
        ("id,x\n1,2.5\n", "id;x\n2;-1.200,50\n", "-1,200.50"),
        ("id,x\n1,31/03/2024\n", "id,x\n2,03/30/2024\n", "30/03/2024"),
        (COMMA, "id;x\n4;7,25\n", "7,25"),
        (COMMA, "id,x\n4,7\n", "7"),
        ("id,x\n1,31/03/2024\n", "id,x\n2,2024-04-01\n", "2024-04-01"),
    ],
)
def test_later_cells_get_the_spelling_of_the_first(copy, tmp_path, name, is_one_run, first, second, expected):
    for contents in [(first, second)] if is_one_run else [(first,), (second,)]:
        assert copy(*contents, name=name) == []
    lines = (tmp_path / name).read_text().splitlines()
    assert list(csv.DictReader(lines) if name == "out.csv" else map(json.loads, lines))[-1]["x"] == expected


def test_negative_amounts_are_exported_as_they_were_imported(copy, tmp_path):
    assert copy("id;x\n1;12,50\n2;-2,50\n") == []
    assert [row["x"] for row in csv.DictReader((tmp_path / "out.csv").read_text().splitlines())] == [
        "12,50",
        "-2,50",
    ]


@pytest.mark.parametrize("cell", ["-2,50", "-£2.50", "-1,200.00", "-1.200,00 €", "-5%"])
def test_amount_gets_no_prefix_but_that_of_an_earlier_export_is_recognized(cell):
    assert (csv_cell(cell), escaped_cell([f"'{cell}"])) == (cell, f"'{cell}")


@pytest.mark.parametrize("cell", ["-EUR5", "-A$5", "-2,50+1", "-1-1", "+49 170 123 456", "-"])
def test_other_cells_with_a_sign_get_the_prefix(cell):
    assert csv_cell(cell) == f"'{cell}"
