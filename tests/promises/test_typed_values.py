"""The views that 0.5.0 filled with durations, UUIDs, and the decimals and times of an attrs class continue."""

import os
from collections import Counter
from datetime import timedelta
from pathlib import Path

import pytest

import streamlog
from tests.promises.archives import extract, open_after
from tests.promises.typed_values import IDS, STREAMS, VIEWS, import_files, send
from tests.sql.typed_records import rows

pytest.importorskip("pyarrow")

ARCHIVE = Path(__file__).parent / "6483e767" / "typed-values.zip"
KEPT = {
    "imported_took": None,
    "sale_times": "key columns have no zones",
    "prices": "divided as integers",
    "taxes": "ROUND takes a negative half",
}
"""The views that differ from their SELECT until they are rebuilt, with the reason that EXPLAIN gives."""
REBUILT = [*KEPT, "took_pairs", "took_first", "at_extremes", "cost_groups", "cost_current", "machine_totals"]
QUERIES = VIEWS | STREAMS


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    previous = Path.cwd()
    extract(ARCHIVE, folder := tmp_path_factory.mktemp("typed-values"))
    os.chdir(folder)
    try:
        with open_after(1, sync="off") as cluster:
            send(cluster, range(5, 9))
            sales = "01067,7,2,2026-01-05T10:00:00Z\n10115,3,2,2026-01-05T11:00:00Z\n"
            import_files(cluster, 2, sales, [86_400])
            yield cluster
    finally:
        os.chdir(previous)


def results(cluster, name):
    """Return the rows of a view and of its SELECT. A later file has made the postcodes text."""
    selected = cluster.sql(QUERIES[name])
    stored = cluster.sql(f"SELECT {', '.join(selected.columns)} FROM {name}")
    is_text = [column == "postcode" for column in selected.columns]

    def plain(value, as_text):
        return str(value) if as_text else tuple(value) if isinstance(value, list) else value

    return [Counter(tuple(map(plain, row, is_text)) for row in found) for found in (stored, selected)]


@pytest.mark.parametrize("name", [name for name in QUERIES if name not in KEPT])
def test_view_continues_and_equals_its_select(cluster, name):
    stored, selected = results(cluster, name)
    assert stored == selected


@pytest.mark.parametrize("name", REBUILT)
def test_rebuilt_view_equals_its_select_and_can_be_created_again(cluster, name):
    if name in KEPT:
        stored, selected = results(cluster, name)
        assert stored != selected
        assert (KEPT[name] or "") in str([row.plan for row in cluster.sql(f"EXPLAIN {name}")])
    create = f"CREATE OR REPLACE TABLE {name} AS {QUERIES[name]}"
    assert cluster.sql(create).message.startswith("replaced")
    cluster.sql(f"REBUILD {name}")
    assert cluster.sql(create).message.startswith("replaced")
    stored, selected = results(cluster, name)
    assert stored == selected


def test_stored_sum_retracts_what_it_has_added(tmp_path, monkeypatch):
    extract(ARCHIVE, tmp_path)
    monkeypatch.chdir(tmp_path)
    with open_after(1, sync="off") as cluster:
        send(cluster, range(5, 9))
        assert dict(map(tuple, cluster.sql("SELECT team, tax FROM taxes"))) == {"a": -14, "b": -12}


def test_views_have_their_types_before_they_are_upgraded(tmp_path):
    extract(ARCHIVE, tmp_path)
    with streamlog.open(tmp_path / "data", mode="r") as cluster:
        assert dict(map(tuple, cluster.sql("DESCRIBE took_extremes")))["high"] == "INTERVAL"
        assert rows(cluster, "SELECT SUM(high) FROM took_extremes") == [(timedelta(days=400, seconds=9),)]
        assert rows(cluster, "SELECT n FROM machine_groups WHERE machine = ?", IDS[2].hex) == [(1,)]
        assert rows(cluster, "SELECT machine FROM slow WHERE n = 1") == [(IDS[1],)]
