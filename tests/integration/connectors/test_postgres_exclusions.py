"""A captured column stays excluded, whatever a migration does to its name."""

import json
from contextlib import closing

import pytest

from streamlog import connectors
from streamlog.client.services.flow_registry import latest_values
from streamlog.errors import ConnectorError
from tests.connectors.conftest import cluster, values
from tests.integration.connectors.postgres_database import Tables, catch_up, copy, server, tables
from tests.support.waiting import until

__all__ = ["cluster", "server", "tables"]

SECRET = "swordfish"
WRITE = "UPDATE t SET n = n + 1"
MIGRATIONS = {  # The statements, and the columns that must be copied afterwards.
    "renamed": (["ALTER TABLE t RENAME password TO hash"], "id note n"),
    "renamed twice": (
        ["ALTER TABLE t RENAME password TO a", WRITE, "ALTER TABLE t RENAME a TO b"],
        "id note n",
    ),
    "renamed and dropped": (
        ["ALTER TABLE t RENAME password TO a", WRITE, "ALTER TABLE t DROP a, ADD password TEXT"],
        "id note n",
    ),
    "name reused": (["ALTER TABLE t RENAME password TO old; ALTER TABLE t ADD password TEXT"], "id note n"),
    "shifted": (
        [
            "ALTER TABLE t DROP note; ALTER TABLE t RENAME password TO a",
            WRITE,
            "ALTER TABLE t RENAME a TO note",
        ],
        "id n",
    ),
    "neighbor renamed": (["ALTER TABLE t RENAME note TO x; ALTER TABLE t RENAME password TO note"], "id x n"),
    "rewritten": (
        ["ALTER TABLE t RENAME password TO a; ALTER TABLE t ALTER a TYPE VARCHAR(9), ADD b INT"],
        "id note n b",
    ),
}


@pytest.fixture
def people(tables: Tables) -> Tables:
    tables.run(
        "CREATE TABLE t (id INT PRIMARY KEY, gone INT, note TEXT, password TEXT, n INT); ALTER TABLE t DROP gone",
        f"INSERT INTO t VALUES (1, 'x', '{SECRET}', 0)",
    )
    return tables


def last_row(cluster, topic="t") -> dict:
    """Return the newest row, after checking that the secret is stored nowhere."""
    stored = [value for name in cluster.topics for value in values(cluster, name)]
    assert not any(SECRET.encode() in (value or b"") for value in (*stored, *latest_values(cluster).values()))
    return json.loads(values(cluster, topic)[-1])


@pytest.mark.parametrize("is_running", [False, True])
@pytest.mark.parametrize("migration", MIGRATIONS)
def test_column_stays_excluded_in_changes_and_new_snapshots(cluster, people, migration, is_running):
    statements, columns = MIGRATIONS[migration]
    copy(cluster, people.url, "t", exclude="password")
    with connectors.Worker(cluster) as worker:
        if is_running:
            worker.source("from-t", connectors.postgres(people.url, "t", exclude="password"), to="t")
            people.run(WRITE)
            until(lambda: worker.copied)
        people.run(*statements, "UPDATE t SET n = 100")
        if is_running:
            until(lambda: last_row(cluster)["n"] == 100)
    copy(cluster, people.url, "t", exclude="password")
    assert list(last_row(cluster)) == columns.split() and last_row(cluster)["n"] == 100
    cluster.connectors.reset("from-t", url=people.url)
    assert copy(cluster, people.url, "t", exclude="password")
    assert list(last_row(cluster)) == columns.split()


@pytest.mark.parametrize("migration", MIGRATIONS)
def test_running_capture_that_lags_behind_a_whole_migration(people, migration):
    statements, columns = MIGRATIONS[migration]
    source = connectors.postgres(people.url, "t", exclude="password")
    with closing(source(catch_up(source, None)[1])) as batches:
        next(batches)
        people.run(*statements, "UPDATE t SET n = 100")
        rows = []
        while not rows or rows[-1]["n"] != 100:
            rows += [json.loads(record.value) for record in next(batches)[0]]
    assert SECRET not in str(rows) and list(rows[-1]) == columns.split()


READDED = f"ALTER TABLE t ADD password TEXT; UPDATE t SET password = '{SECRET}'"
RENAMED = "ALTER TABLE t RENAME password TO hash"


@pytest.mark.parametrize("is_running", [False, True])
def test_capture_stops_if_a_new_column_may_replace_an_excluded_one(cluster, people, is_running):
    copy(cluster, people.url, "t", exclude="password")
    migration = f"ALTER TABLE t DROP password, ADD password TEXT; {RENAMED}; UPDATE t SET hash = '{SECRET}'"
    if is_running:
        with connectors.Worker(cluster) as worker, pytest.raises(ConnectorError, match="gained 'hash'"):
            worker.source("from-t", connectors.postgres(people.url, "t", exclude="password"), to="t")
            people.run(WRITE)
            until(lambda: worker.copied)
            people.run(migration)
            worker.run(stop_at_end=True)
    else:
        people.run(migration)
    with pytest.raises(ConnectorError, match="lost the excluded column 'password' and gained 'hash'"):
        copy(cluster, people.url, "t", exclude="password")
    assert len(copy(cluster, people.url, "t", exclude=["password", "hash"])) == 1
    assert list(last_row(cluster)) == ["id", "note", "n"]
    [row] = copy(cluster, people.url, "t", exclude="password")
    assert json.loads(row.value)["hash"] == SECRET


@pytest.mark.parametrize(
    ("statements", "columns"),
    [
        ([READDED, RENAMED], "id note n"),
        ([f"{WRITE}; {READDED}; {RENAMED}"], "id note n"),
        ([READDED, f"{RENAMED}; ALTER TABLE t ADD password TEXT"], "id note n"),
        ([WRITE, "ALTER TABLE t ADD b TEXT"], "id note n b"),
    ],
)
def test_column_that_is_added_after_the_excluded_one_was_seen_to_be_dropped(
    cluster, people, statements, columns
):
    copy(cluster, people.url, "t", exclude="password")
    people.run("ALTER TABLE t DROP password")
    copy(cluster, people.url, "t", exclude="password")
    people.run(*statements, "UPDATE t SET n = 100")
    copy(cluster, people.url, "t", exclude="password")
    assert list(last_row(cluster)) == columns.split()


@pytest.mark.parametrize("has_numbers", [True, False])
def test_position_alone_keeps_the_exclusion(people, has_numbers):
    source = connectors.postgres(people.url, "t", exclude="t.password")
    _, position = catch_up(source, None)
    if not has_numbers:  # as 0.4.0 stored it
        del position["excluded"]
    people.run("ALTER TABLE t RENAME password TO hash")
    for number in (1, 2):
        people.run(WRITE)
        records, position = catch_up(connectors.postgres(people.url, "t", exclude="t.password"), position)
        assert json.loads(records[-1].value) == {"id": 1, "note": "x", "n": number}
        assert not any(b"hash" in value for _, value in records[-1].headers)


def test_column_is_copied_once_its_name_leaves_the_list(cluster, people):
    copy(cluster, people.url, "t", exclude=["note", "password"])
    people.run("ALTER TABLE t RENAME note TO remark; ALTER TABLE t RENAME password TO hash", WRITE)
    copy(cluster, people.url, "t", exclude="hash")
    assert last_row(cluster) == {"id": 1, "remark": "x", "n": 1}


def test_large_value_is_not_fetched_from_a_column_that_took_its_name(people):
    people.run("ALTER TABLE t ALTER note SET STORAGE EXTERNAL", "UPDATE t SET note = repeat('x', 9000)")
    source = connectors.postgres(people.url, "t", exclude="password")
    _, position = catch_up(source, None)
    people.run(WRITE, "ALTER TABLE t DROP note; ALTER TABLE t RENAME password TO note")
    [record], _ = catch_up(source, position)
    assert json.loads(record.value) == {"id": 1, "n": 1}


def test_capture_stops_if_an_excluded_column_becomes_the_key(people):
    source = connectors.postgres(people.url, "t", exclude="password")
    with closing(source(catch_up(source, None)[1])) as batches:
        next(batches)
        people.run(
            "ALTER TABLE t RENAME password TO a",
            "ALTER TABLE t DROP CONSTRAINT t_pkey, ADD PRIMARY KEY (a)",
            WRITE,
        )
        with pytest.raises(ConnectorError, match="cannot exclude the column 'a'"):
            while not next(batches)[0]:
                pass
