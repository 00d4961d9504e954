"""A pull query sees all or none of each `transact`, by whichever route it reads its sources."""

from contextvars import Context
from dataclasses import dataclass
from itertools import count

import pytest

import streamlog
from streamlog.client.topics.moments import Moment
from streamlog.client.topics.table_replica import replica_of
from streamlog.sql.columns import table_copy
from tests.support.sharing import guest_of


@dataclass
class Row:
    number: int
    kind: str = "a"


class Shop:
    """Two tables and a topic of events, which each `change` alters alike."""

    def __init__(self, cluster, **options):
        self.cluster, self._numbers = cluster, count(1)
        options |= {"key": int, "value": Row, "partitions": 2}
        self.tables = [
            cluster.declare_topic(name, table=True, min_cleanable_dirty_ratio=0, **options) for name in "ab"
        ]
        self.events = cluster.declare_topic("events", **options)
        self.change()

    def change(self):
        """Replace the rows 0 and 4, which are in different partitions, and move a third row to a new key."""
        number = next(self._numbers)

        def write(transaction):
            for table in self.tables:
                for key in 0, 4, 100 + number:
                    transaction.write(table, Row(number), key=key)
                transaction.write(table, None, key=99 + number)
            for key in 0, 4:
                transaction.write(self.events, Row(number), key=key)

        Context().run(self.cluster.transact, write)
        return number


@pytest.fixture(params=["exclusive", "guest"])
def cluster(request, tmp_path):
    options = {"sync": "off", "log_cleaner_backoff_ms": "1d"}
    with (
        guest_of(tmp_path, **options)
        if request.param == "guest"
        else streamlog.open(tmp_path, **options) as opened
    ):
        yield opened


def disturb_reads(monkeypatch, disturb):
    """Call a function after each moment is fixed, and before anything is read at it."""
    fix = Moment._fix
    monkeypatch.setattr(Moment, "_fix", lambda moment, topic: (fix(moment, topic), disturb()))


# Each column is the number of the last change that the query sees.
QUERIES = {
    "scans": "SELECT (SELECT SUM(number) / 3 FROM a), (SELECT MAX(key) - 100 FROM b), (SELECT COUNT(*) / 2 FROM events)",
    "join": "SELECT MIN(a.number), MAX(b.number), MAX(b.key) - 100 FROM a JOIN b ON a.key = b.key",
    "keys": "SELECT (SELECT number FROM a WHERE key = 0), (SELECT MAX(number) FROM events WHERE key = 4)",
    "key_list": "SELECT MIN(number), MAX(number) FROM a WHERE key IN (0, 4)",
    "field": "SELECT (SELECT SUM(number) / 3 FROM a WHERE kind = 'a'), (SELECT MAX(key) - 100 FROM b WHERE kind = 'a')",
    "events": "SELECT COUNT(*) / 2, MAX(number) FROM events",
}


@pytest.mark.parametrize("text", QUERIES.values(), ids=QUERIES)
@pytest.mark.parametrize("route", ["copy", "index", "scan"])
def test_later_changes_are_not_seen(cluster, text, route, monkeypatch):
    def change_twice():
        numbers.append(shop.change() - 1)
        shop.change()
        for table in shop.tables:
            table.get(0)  # another thread takes the copy past the moment

    monkeypatch.setenv("STREAMLOG_TABLE_MEMORY_MB", "0" if route == "scan" else "512")
    monkeypatch.setattr(table_copy, "FEW_FRACTION", 1)
    shop, numbers = Shop(cluster, index=route == "index"), []
    disturb_reads(monkeypatch, change_twice)
    for _ in range(3):
        [row] = cluster.sql(text)
        assert set(row) == {numbers[-1]}
    assert len(numbers) == 3
    assert [sorted(row.number for _, row in table.items()) for table in shop.tables] == [[7] * 3] * 2
    assert not replica_of(cluster, "a").earlier


@pytest.mark.parametrize("text", QUERIES.values(), ids=QUERIES)
@pytest.mark.parametrize("route", ["copy", "index"])
def test_query_ends_although_compaction_passes_each_moment(cluster, text, route, monkeypatch):
    def change_and_compact():
        numbers.append(shop.change() - 1)
        cluster.clean()

    shop, numbers = Shop(cluster, index=route == "index"), []
    disturb_reads(monkeypatch, change_and_compact)
    for _ in range(2):
        [row] = cluster.sql(text)
        assert set(row) == {numbers[-1]}
    assert len(numbers) <= 6


def test_moment_in_memory_moves_if_compaction_passes_it_while_it_is_loaded(cluster, monkeypatch):
    def read_offsets(moment):
        original(moment)
        if next(calls) < 2:
            shop.change()
            cluster.clean()

    shop, original, calls = Shop(cluster), Moment._read_offsets, count()
    monkeypatch.setattr(Moment, "_read_offsets", read_offsets)
    with Moment(cluster, ["b", "events"], loads=True) as moment:
        for name in "ab":
            rows = {
                key: value
                for part in moment.loaded(name)
                for key, value in zip(part.keys, part.values, strict=True)
            }
            assert {value for value in rows.values() if value} == {b'{"number":3,"kind":"a"}'}
        assert sum(view.high_watermark for view in moment.of("events").views) == 6


def test_view_has_caught_up_and_is_not_ahead(cluster, monkeypatch):
    def change_and_catch_up():
        if not numbers:
            numbers.append(shop.change() - 1)
            Context().run(cluster.sql, "SELECT * FROM totals")

    shop, numbers = Shop(cluster), []
    cluster.sql("CREATE TABLE totals AS SELECT kind, MAX(number) AS number FROM events GROUP BY kind")
    shop.change()
    disturb_reads(monkeypatch, change_and_catch_up)
    assert list(
        map(tuple, cluster.sql("SELECT (SELECT MAX(number) FROM a), (SELECT number FROM totals)"))
    ) == [(2, 2)]


def test_functions_see_the_current_rows_and_no_snapshot_is_open(tmp_path):
    def changed_number(number):
        current = shop.change()
        assert cluster.sql("SELECT MAX(number) FROM a")[0][0] == shop.tables[0].get(0).number == current
        assert all(environment.oldest_reader() is None for environment in cluster._backend.environments)
        return number

    with streamlog.open(tmp_path, sync="off") as cluster:
        shop = Shop(cluster)
        cluster.sql.function(changed_number, returns="BIGINT")
        text = "SELECT (SELECT MAX(CHANGED_NUMBER(number)) FROM a), (SELECT MAX(number) FROM b)"
        assert list(map(tuple, cluster.sql(text))) == [(1, 1)]
