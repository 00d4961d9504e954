"""Nightly imports of a JSON API: every reader of the topic gets each item once, in its current version."""

import csv
import json
import sqlite3
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import parse_qsl

import pytest

import streamlog
from tests.connectors.http_server import serving

pytest.importorskip("urllib3")
pytest.importorskip("sqlalchemy")
pq = pytest.importorskip("pyarrow.parquet")


@dataclass
class Item:
    id: int
    n: int


@pytest.fixture
def load(cli, tmp_path, monkeypatch):
    """A function that imports some items, two to a page, and returns the number of records that it has copied."""
    monkeypatch.chdir(tmp_path)
    cli("topics", "create", "t", "--partitions", "2")

    def load(items, query, *flags):
        def answer(request):
            start = int(dict(parse_qsl(request.target.partition("?")[2])).get("skip", 0))
            return 200, {}, json.dumps(items[start : start + 2]).encode()

        server.answer = answer
        result = cli("connect", f"{server.url}/?{query}", "t", "--offset-parameter", "skip", "--json", *flags)
        return result.err if result.code else result.json[0]["records"]

    with serving() as server:
        yield load


def in_sql(cli, source="t"):
    return sorted(row["n"] for row in cli("sql", f"SELECT n FROM {source}", "--json").json)


def copies(cli):
    """Return the column `n` as SQL and each kind of sink has it."""
    for target in ("sqlite:///t.db", "./t.csv", "lake/"):
        assert (result := cli("connect", "t", target)).code == 0, result
    with closing(sqlite3.connect("t.db")) as database:
        stored = [n for (n,) in database.execute("SELECT n FROM t")]
    exported = [int(row["n"]) for row in csv.DictReader(Path("t.csv").read_text().splitlines())]
    return [in_sql(cli), *map(sorted, (stored, exported, pq.read_table("lake")["n"].to_pylist()))]


@pytest.mark.parametrize(
    ("id", "query"),
    [
        ("id,updated_at", ""),
        ("id,status", ""),
        ("meta.id,updated_at", ""),
        ("id", "since=2027-01-0{day}"),
        ("id", "size=2&updated_after=180000000{day}"),
        ("id,status", "from=2027-01-0{day}&to=2027-02-0{day}"),
    ],
)
def test_updated_item_counts_once(cli, load, id, query):
    def item(number, n):
        return {"id": number, "meta": {"id": number}, "n": n, "status": f"s{n}", "updated_at": f"t{n}"}

    nights = [([10, 20, 30], 3), ([11, 20, 30, 40], 2), ([10, 20, 30, 40], 1)]
    for day, (numbers, count) in enumerate(nights, 1):
        items = [item(*pair) for pair in enumerate(numbers)]
        assert load(items, query.format(day=day), "--id", id) == count
        assert copies(cli) == [numbers] * 4
    assert load(items, query.format(day=2), "--id", id) == 0
    assert in_sql(cli, "TOPIC 't'") == [10, 10, 11, 20, 30, 40]


@pytest.mark.parametrize("is_declared", [False, True])
@pytest.mark.parametrize("query", ["since=2027-01-0{}", "from=2027-01-0{0}&to=2027-02-0{0}", "build=a{}"])
def test_other_url_repeats_no_item(cli, store, load, query, is_declared):
    if is_declared:
        with streamlog.open(store) as cluster:
            cluster.declare_topic("t", key=int, value=Item)
    for day in (1, 2, 3):
        items = [{"id": n, "n": n} for n in range(day, day + 3)]
        assert load(items, query.format(day), "--id", "id") == (3 if day == 1 else 1)
    assert in_sql(cli) == [1, 2, 3, 4, 5]
    assert load(items, query.format(4), "--id", "id", "--append") == 3


@pytest.mark.parametrize(
    "query",
    ["region={}", "from_account=1234567{}", "date=2027-01-0{}", "start=2027-01-0{0}&end=2027-01-0{0}"],
)
@pytest.mark.parametrize("keeps_both", [False, True])
def test_changed_item_from_another_query_stops_the_command(cli, load, query, keeps_both):
    assert load([{"id": 1, "n": 1}], query.format(1), "--id", "id") == 1
    changed = [{"id": 1, "n": 2}], query.format(2), "--id", "id"
    error = load(*changed)
    assert "--append" in error and in_sql(cli) == [1]
    if not keeps_both:
        assert cli(*error.split("`")[1].split()[1:]).code == 0
    assert [load(*changed, *["--append"] * keeps_both) for _ in range(2)] == [1, 0]
    assert in_sql(cli) == ([1, 2] if keeps_both else [2])


def test_changed_line_of_an_order_stops_the_command_but_a_new_line_does_not(load):
    lines = [{"id": 1, "line": line, "n": 1} for line in (1, 2, 3)]
    assert load(lines[:2], "build=1", "--id", "id,line") == 2
    assert load(lines, "build=2", "--id", "id,line") == 1
    assert "count twice" in load([lines[0], lines[1] | {"n": 2}], "build=3", "--id", "id,line")


@pytest.mark.parametrize("query", ["", "since=2027-01-0{}"])
@pytest.mark.parametrize(("field", "ids"), [("line", [1, 1, 2]), ("line", [1, 2, 1]), ("version", [1, 1, 2])])
def test_list_with_several_items_of_one_id_is_no_table(cli, load, field, ids, query):
    items = [{"id": id, field: n, "n": n} for n, id in enumerate(ids)]
    for day, (listed, count) in enumerate([(items, 3), (items, 0), (items[:1], 0)], 1):
        assert load(listed, query.format(day), "--id", f"id,{field}") == count
        assert in_sql(cli) == [0, 1, 2]


def test_item_that_is_edited_between_two_pages_counts_once(cli, load):
    items = [{"id": id, "updated_at": n, "n": n} for n, id in enumerate([1, 2, 1])]
    assert load(items, "", "--id", "id,updated_at") == 3
    assert in_sql(cli) == [1, 2]


@pytest.mark.parametrize(("field", "expected"), [("updated_at", [2]), ("line", [1, 2])])
def test_filled_topic_becomes_a_table_only_for_a_field_that_names_a_version(cli, load, field, expected):
    load([{"id": 1, field: 1, "n": 1}], "", "--id", "id")
    load([{"id": 1, field: 2, "n": 2}], "", "--id", f"id,{field}")
    assert in_sql(cli) == expected


def test_false_alarm_about_pages_is_ended_by_the_flag_that_it_names(cli):
    with serving(lambda request: (200, {}, b'{"rows": [{"n": 1}], "order": {"total": 59}}')) as server:
        words = "connect", server.url, "t", "--items", "rows"
        assert '--next-page ""' in cli(*words).err
        assert cli(*words, "--next-page", "").code == 0
    assert in_sql(cli) == [1]
