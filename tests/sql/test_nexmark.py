"""Every Nexmark query runs as a persistent query, across a restart, and gives DuckDB's result."""

from contextlib import closing

import pyarrow
import pytest

import streamlog
from benchmarks.nexmark import command, generator, inputs, running
from benchmarks.nexmark.checking import Checker
from benchmarks.nexmark.generator import START_MS, Block, Workload
from benchmarks.nexmark.queries import QUERIES

WORKLOAD = Workload(events=3_000, rate=60)
RESTART_MS = START_MS + 23_000


@pytest.fixture(scope="module")
def checker(tmp_path_factory):
    with closing(Checker(inputs.Inputs(WORKLOAD, tmp_path_factory.mktemp("nexmark")).database())) as checker:
        yield checker


@pytest.fixture(scope="module")
def halves():
    """Return the events before and after the restart."""
    first, second = [], []
    for kind, times_ms, lines in generator.blocks(WORKLOAD):
        count = sum(time_ms < RESTART_MS for time_ms in times_ms)
        first.append(Block(kind, times_ms[:count], lines[:count]))
        second.append(Block(kind, times_ms[count:], lines[count:]))
    return first, second


@pytest.mark.parametrize("partitions", [1, 4])
@pytest.mark.parametrize("name", QUERIES)
def test_query_matches_duckdb(name, partitions, checker, halves, tmp_path):
    with streamlog.open(tmp_path, sync="off") as cluster:
        inputs.create_topics(cluster, partitions)
        inputs.send(cluster, halves[0])
        running.declare(cluster)
        cluster.sql(QUERIES[name].statement(name))
        cluster.sql.run(stop_at_end=True)
    with streamlog.open(tmp_path, sync="off") as cluster:
        inputs.send(cluster, halves[1])
        rows = cluster.sql(f"SELECT * FROM {name}")
    assert rows.warnings == ()
    assert checker.problem(QUERIES[name], rows.arrow()) is None


@pytest.mark.parametrize("name", ["q0", "q4", "q9", "q12", "q19"])
def test_the_check_finds_wrong_results(name, checker):
    query = QUERIES[name]
    right = checker.expected(query)
    assert checker.problem(query, right) is None
    rows = right.to_pylist()
    column = {"q4": "average", "q12": "bids"}.get(name, "bidder")
    changed = {**rows[0], column: rows[0][column] + 100_000}
    for wrong in (rows[1:], [*rows, rows[0]], [changed, *rows[1:]]):
        assert checker.problem(query, pyarrow.Table.from_pylist(wrong)) is not None


def test_events_have_the_published_distributions(tmp_path):
    import duckdb

    workload = Workload(events=50_000)
    with duckdb.connect(inputs.Inputs(workload, tmp_path).database(), read_only=True) as database:
        ((people, auctions, hot_sellers),) = database.sql(
            "SELECT (SELECT COUNT(*) FROM person WHERE id > 0), COUNT(*), AVG((seller % 100 = 0)::INT) "
            "FROM auction WHERE id > 0"
        ).fetchall()
        ((bids, *shares, cheapest, dearest),) = database.sql(
            "SELECT COUNT(*), AVG((auction % 100 = 0)::INT), AVG((bidder % 100 = 1)::INT), "
            "AVG((channel NOT LIKE 'channel-%')::INT), AVG((price < 10000)::INT), MIN(price), MAX(price) "
            "FROM bid WHERE auction > 0"
        ).fetchall()
    assert (people, auctions, bids) == (1_000, 3_000, 46_000)
    assert [hot_sellers, *shares] == pytest.approx([3 / 4, 1 / 2, 3 / 4, 1 / 2, 1 / 3], abs=0.03)
    assert 100 <= cheapest < dearest <= 100_000_000


@pytest.mark.storm
def test_the_command_kills_and_checks_queries(tmp_path, capsys):
    options = ["--events=20000", "--rate=400", "--partitions=4", "--kill", f"--cache={tmp_path}"]
    assert command.main(["q5", "q9", "q16", "--timestamps=epoch", *options]) == 0
    assert capsys.readouterr().out.count("matches DuckDB") == 3
