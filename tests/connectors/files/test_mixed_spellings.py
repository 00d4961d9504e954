"""Exports of CSV cells that keep the spelling of their files."""

import csv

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
@pytest.mark.parametrize(
    ("first", "second", "warns"),
    [
        (COMMA, POINT, True),
        ("id,x\n1,31/03/2024\n", "id,x\n2,03/31/2024\n", True),
        (COMMA, "id;x\n4;7,25\n", False),
        (COMMA, "id,x\n4,7\n", False),
        ("id,x\n1,31/03/2024\n", "id,x\n2,2024-04-01\n", False),
    ],
)
def test_contradicting_spellings_are_reported(copy, name, first, second, warns):
    assert copy(first, second, name=name) == ["export-mixes-spellings"] * warns


def test_later_run_is_compared_with_the_start_of_the_file_and_sql_has_one_spelling(copy, cluster):
    assert copy(COMMA) == []
    assert copy(POINT) == ["export-mixes-spellings"]
    assert [row.x for row in cluster.sql("SELECT * FROM t ORDER BY id")] == [5, 2.5, 1250, 1.25]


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
