"""Queries of each earlier version of the rules keep their rows, keys and state, and continue under the current ones."""

import subprocess
import sys
from decimal import Decimal
from functools import cache
from pathlib import Path

import pytest

from streamlog.errors import SqlError
from streamlog.sql.persistent.upgrade.steps import upgraded
from tests.promises import first_queries
from tests.promises.archives import archives, extract, open_after, scratch_directory
from tests.promises.behavior.observations import describe
from tests.promises.query_rules import INTERRUPTED, QUERIES, create_sources, register_function, send_round
from tests.support.backend_kinds import committed

FOLDER = Path(__file__).parent
VERSIONS = {"a4b9e957": 1, "c9a1507f": 2, "f7d9e60a": 9, "6f77554a": 10}
STATEMENTS = {result.split()[1]: f"{result} AS {query}" for result, query in (QUERIES | INTERRUPTED).items()}
HOUR = 1_767_607_200_000, 1_767_610_800_000
DIFFERENT = {
    "ranged": (2, [("s0", 3)] * 3 + [("s1", 3)] * 3 + [("s2", 1)]),
    "tenths": (9, [("Oulu", 0.11 + (0.12 + 0.12))]),
    "refunded": (1, []),
    "by_tag": (1, [('"t0"', 3), ('"t1"', 3), ('"t2"', 1)]),
    "by_hour": (1, [("Graz", 3, *HOUR), ("Oulu", 4, *HOUR)]),
    "by_key": (1, [("k0", 3), ("k1", 3), ("k2", 1)]),
}
"""The last version in which a query does not give the rows of a new one, because of its keys or its first rows."""
KILLED = """
import os, sys
from streamlog.backends.local.admin import brokers_of
from streamlog.sql.persistent.upgrade import steps
from tests.promises.archives import open_after
from tests.promises.query_rules import register_function
from tests.support.commits import FailingCommit

commits = int(sys.argv[1])
os.chdir(sys.argv[2])
if not commits:  # Other threads commit too, so no number is sure to fall between the state and the entry.
    commits, steps._stored = 10**6, lambda *_: os._exit(9)

class Counted(FailingCommit):
    def commit(self):
        global commits
        self.inner_commit()
        commits -= 1
        if not commits:
            os._exit(9)

with open_after(0, sync="off") as cluster:
    register_function(cluster, [])
    environment = brokers_of(cluster).broker.environment
    begin = environment._begin_write
    environment._begin_write = lambda *given: Counted(begin(*given), True)
    steps.upgraded(cluster.sql._context, cluster.sql._context.catalogue.find(sys.argv[3]))
    environment._begin_write = begin
"""


def plain(rows):
    """Describe rows without their types, because a result keeps the columns that it was created with."""
    return sorted(
        describe([float(value) if isinstance(value, Decimal) else value for value in row]).replace(
            "-0.0", "0.0"
        )
        for row in rows
    )


def selected(cluster, name):
    return plain(cluster.sql(f"SELECT * FROM {name}"))


def queries_of(cluster):
    return [row.name for row in cluster.sql("SHOW QUERIES")]


def explained(cluster, name):
    return "\n".join(row.plan for row in cluster.sql(f"EXPLAIN {name}"))


def live_keys(cluster, name):
    latest = {(record.partition, record.key): record.value for record in committed(cluster, name)}
    return {key for key, value in latest.items() if value is not None}


@cache
def results_without_upgrade():
    names = STATEMENTS.keys() - {"ranged"}
    with scratch_directory(), open_after(0, sync="off") as cluster:
        register_function(cluster, [])
        create_sources(cluster)
        send_round(cluster, 0)
        for name in names:
            # A stored query keeps these semantics, in which NULL has no group.
            try:
                cluster.sql("CREATE " + STATEMENTS[name].replace(" AS ", " WITH (semantics='ksqldb') AS ", 1))
            except SqlError as error:
                assert "is not available for this query" in str(error)
                cluster.sql(f"CREATE {STATEMENTS[name]}")
            cluster.sql(f"SELECT * FROM {name}")
        cluster.sql.stop()
        send_round(cluster, 1)
        send_round(cluster, 2)
        return {name: selected(cluster, name) for name in names}


def expected(release, name):
    last_version, rows = DIFFERENT.get(name, (0, None))
    return plain(rows) if VERSIONS[release] <= last_version else results_without_upgrade()[name]


@pytest.fixture(params=VERSIONS)
def release(request, tmp_path, monkeypatch):
    extract(FOLDER / request.param / "query-rules.zip", tmp_path)
    monkeypatch.chdir(tmp_path)
    return request.param


@pytest.fixture
def cluster(release):
    with open_after(0, sync="off") as cluster:
        register_function(cluster, [])
        yield cluster


def test_every_archive_is_tested():
    assert {path.parent.name for path in archives("query-rules")} == set(VERSIONS)


def test_queries_continue_and_no_group_splits(release, cluster):
    names = queries_of(cluster)
    assert len(names) >= 25
    tables = [name for name in names if STATEMENTS[name].startswith("TABLE")]
    of_streams = [name for name in tables if "stock" not in STATEMENTS[name] and name != "slow_shops"]
    keys = {name: live_keys(cluster, name) for name in of_streams if name != "spread"}
    send_round(cluster, 2)
    results = {name: expected(release, name) for name in names}
    assert {name: selected(cluster, name) for name in names} == results
    assert {name: len(live_keys(cluster, name)) for name in tables} == {
        name: len(results[name]) for name in tables
    }
    assert [name for name in keys if name != "visits" and not keys[name] <= live_keys(cluster, name)] == []
    cluster.sql("PAUSE ALL")  # The rows now come from the topics instead of the stores.
    assert {name: selected(cluster, name) for name in names} == results


def test_reader_needs_no_upgrade_and_the_upgrade_keeps_the_rows(release):
    names = ["by_price", "by_time", "gross", "hourly", "tenths"]
    with open_after(0, mode="r") as reader:
        before = {name: selected(reader, name) for name in names}
        assert all(before.values())
        assert ("run REBUILD tenths" in explained(reader, "tenths")) == (VERSIONS[release] <= 9)
        assert "REBUILD" not in explained(reader, "busy")
    with open_after(0, sync="off") as cluster:
        context = cluster.sql._context
        for name in names:
            position = cluster.consumer_group(name).offsets(), len(committed(cluster, name))
            assert context.catalogue.find(name).is_outdated
            upgraded(context, context.catalogue.find(name))
            inputs = {
                tp: at for tp, at in cluster.consumer_group(name).offsets().items() if "-" not in tp.topic
            }
            assert inputs.items() <= position[0].items() and len(committed(cluster, name)) == position[1]
            assert not context.catalogue.find(name).is_outdated
    with open_after(0, mode="r") as reader:
        assert {name: selected(reader, name) for name in names} == before


@pytest.mark.parametrize("release", ["a4b9e957", "f7d9e60a"], indirect=True)
def test_explain_names_rebuild_until_it_has_corrected_the_rows(cluster):
    assert selected(cluster, "tenths") == plain([("Oulu", 0.11 + 0.12)])
    cluster.sql(f"CREATE OR REPLACE {STATEMENTS['tenths']}")
    assert "run REBUILD tenths" in explained(cluster, "tenths")
    assert "ROUND took" in explained(cluster, "tenths")
    cluster.sql("REBUILD tenths")
    assert selected(cluster, "tenths") == plain([("Oulu", 0.24)])
    assert "REBUILD" not in explained(cluster, "tenths")


@pytest.mark.parametrize("release", ["6f77554a"], indirect=True)
def test_rebuild_makes_a_join_compare_uuids_by_value(cluster):
    assert "REBUILD repaired" in explained(cluster, "repaired")
    cluster.sql("SELECT * FROM repaired; REBUILD repaired WITH (allow_loss=true)")
    send_round(cluster, 2)
    assert selected(cluster, "repaired") == results_without_upgrade()["repaired"]


@pytest.mark.parametrize("release", ["6f77554a"], indirect=True)
def test_view_of_a_table_keeps_the_rows_of_other_writers(cluster):
    cluster.topic("overdue").write(b'{"wait":"PT1S"}', key=b"Lyon")
    cluster.sql("SELECT * FROM overdue")
    assert {key for _, key in live_keys(cluster, "overdue")} == {b"Lyon", b"Oulu"}


def test_unchanged_statements_replace_their_queries_before_they_have_run(release, cluster):
    names = [name for name in queries_of(cluster) if name not in ("cased", "located", "ranged")]
    send_round(cluster, 2)
    for name in names:
        assert cluster.sql(f"CREATE OR REPLACE {STATEMENTS[name]}").message.startswith("replaced"), name
    assert {name: selected(cluster, name) for name in names} == {
        name: expected(release, name) for name in names
    }


@pytest.mark.parametrize("release", ["c9a1507f"], indirect=True)
def test_explain_names_the_forms_of_keys_and_its_advice_removes_them(cluster):
    assert "DROP TABLE by_date DELETE TOPIC, and create it again" in explained(cluster, "by_date")
    assert selected(cluster, "by_date") and all(key[:1] == b'"' for _, key in live_keys(cluster, "by_date"))
    cluster.sql(f"DROP TABLE by_date DELETE TOPIC; CREATE {STATEMENTS['by_date']}")
    assert "DROP" not in explained(cluster, "by_date")
    assert selected(cluster, "by_date") and all(key[:1] == b"2" for _, key in live_keys(cluster, "by_date"))


@pytest.mark.parametrize("release", ["c9a1507f"], indirect=True)
def test_new_statement_cannot_use_a_form_that_only_a_stored_query_may_have(cluster):
    with pytest.raises(SqlError, match="RANGE over a DATE needs a unit"):
        cluster.sql(f"CREATE {STATEMENTS['ranged'].replace('ranged', 'other')}")


def test_first_queries_continue(tmp_path, monkeypatch):
    extract(FOLDER / "43d923f1" / "first-queries.zip", tmp_path)
    monkeypatch.chdir(tmp_path)
    with open_after(0, sync="off") as cluster:
        first_queries.click(cluster, 3)
        rows = [tuple(row) for name in first_queries.QUERIES for row in cluster.sql(f"SELECT * FROM {name}")]
    assert rows == [("/", 2, 4.0), ("/", 2, *HOUR), ("/", 5, HOUR[0], HOUR[0])]


@pytest.mark.parametrize(("release", "name"), [("c9a1507f", "held_weights"), ("6f77554a", "held_waits")])
def test_kill_at_each_commit_of_the_upgrade(release, name):
    states, status = [], 9
    while status:
        with scratch_directory() as scratch:
            extract(FOLDER / release / "query-rules.zip", scratch)
            command = [sys.executable, "-c", KILLED, str(len(states)), str(scratch), name]
            status = subprocess.run(command, cwd=FOLDER.parents[1], check=False).returncode
            assert status in (0, 9)
            with open_after(0, sync="off") as cluster:
                register_function(cluster, [])
                is_converted = b"converted:" in {
                    record.key for record in committed(cluster, f"{name}-stores")
                }
                states.append((is_converted, not cluster.sql._context.catalogue.find(name).is_outdated))
                send_round(cluster, 2)
                assert selected(cluster, name) == expected(release, name), len(states)
                cluster.sql(f"PAUSE {name}")
                assert selected(cluster, name) == expected(release, name), len(states)
    assert sorted(set(states)) == [(False, False), (True, False), (True, True)]
