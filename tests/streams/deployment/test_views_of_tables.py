"""Views of current rows can be rebuilt after compaction, and an edit leaves no row in them for ever."""

import random
from collections import Counter
from dataclasses import dataclass
from uuid import UUID

import pytest

from streamlog import Streams, col, sum_
from streamlog.errors import SqlError, TopologyChangedError
from streamlog.testing import read_records
from tests.streams.scenes import expire, latest, warned, written

IDS = range(12)


@dataclass
class Entry:
    id: int
    project: int
    hours: int


@dataclass
class Rate:
    price: int


class Office:
    """Two tables, and a model of the entries. Every key has the rate 1."""

    def __init__(self, cluster, key=int):
        self.cluster = cluster
        self.key = (lambda number: UUID(int=number)) if key is UUID else key
        options = {"key": key, "table": True, "partitions": 2}
        self.entries = cluster.declare_topic("entries", value=Entry, **options)
        self.rates = cluster.declare_topic("rates", value=Rate, **options)
        self.rows = {}
        self._random = random.Random(1)
        for price in (2, 1):
            for number in IDS:
                self.rates.write(Rate(price), key=self.key(number))

    def write(self, number, hours):
        self.rows.pop(number, None)
        if hours is not None:
            self.rows[number] = Entry(number, number % 3, hours)
        self.entries.write(self.rows.get(number), key=self.key(number))

    def fill(self):
        for number in IDS:
            self.write(number, number + 1)

    def work(self):
        for _ in range(24):
            self.write(self._random.choice(IDS), self._random.choice([None, *range(1, 10)]))

    def compact(self):
        self.cluster.clean()
        assert len(read_records(self.cluster, "entries")) < sum(
            part.high_watermark for part in self.entries.partitions
        )

    def selected(self, least):
        return {row.id: row.hours for row in self.rows.values() if row.hours > least}

    def totals(self, least):
        totals = Counter()
        for number, hours in self.selected(least).items():
            totals[number % 3] += hours
        return dict(totals)

    def define(self, query, least, options=""):
        if "below" in query:
            self.cluster.sql(
                "CREATE TABLE IF NOT EXISTS below AS SELECT key, id, project, hours FROM entries"
            )
        if "plain" in query:
            self.cluster.sql("""CREATE TABLE IF NOT EXISTS plain (k INT PRIMARY KEY, id INT, project INT, hours INT)
                WITH (kafka_topic='entries');
                CREATE TABLE IF NOT EXISTS prices (k INT PRIMARY KEY, price INT) WITH (kafka_topic='rates')""")
        self.cluster.sql(f"CREATE OR REPLACE TABLE result {options} AS {query.format(least)}")

    def result(self):
        return {row.id: row.hours for row in self.cluster.sql("SELECT id, hours FROM result") if row.hours}

    def app(self, build, least, name="app"):
        app = Streams(self.cluster, name)
        build(app, app.table(self.entries), self.rates, least).to("out")
        return app

    def output(self):
        return {int(key): hours for key, hours in latest(self.cluster, "out").items() if hours}


FILTERS = {
    "filter": "SELECT key, id, hours FROM entries WHERE hours > {}",
    "subquery": "SELECT * FROM (SELECT key, id, hours + 0 AS hours FROM entries) WHERE hours > {}",
    "view": "SELECT id, hours FROM below WHERE hours > {}",
    "having": "SELECT id, SUM(hours) AS hours FROM entries GROUP BY id HAVING SUM(hours) > {}",
    "join": "SELECT e.key, id, hours FROM entries e JOIN rates r ON e.key = r.key WHERE hours * price > {}",
    "union": """SELECT id, hours FROM entries WHERE hours > {0} AND project = 0
        UNION ALL SELECT id, hours FROM entries WHERE hours > {0} AND project > 0""",
    "rank": """SELECT id, hours FROM (SELECT id, hours, ROW_NUMBER() OVER (PARTITION BY id ORDER BY hours) AS n
        FROM entries) WHERE n = 1 AND hours > {}""",
    "simple_filter": "SELECT k, id, hours FROM plain WHERE hours > {}",
    "simple_having": "SELECT id, SUM(hours) AS hours FROM plain GROUP BY id HAVING SUM(hours) > {}",
    "simple_join": "SELECT e.k, id, hours FROM plain e JOIN prices r ON e.k = r.k WHERE hours * price > {}",
    "simple_foreign": "SELECT e.k, id, hours FROM plain e JOIN prices r ON e.project = r.k WHERE hours > {}",
}
SUM = "SELECT project AS id, SUM(hours) AS hours FROM %s WHERE hours > {} GROUP BY project"
SUMS = {f"sum_of_{source}": SUM % source for source in ("entries", "below", "plain")}
NEED_A_REBUILD = {"join", "union"}
"""Their conditions are part of their state."""


def hours_of(entry, rate):
    return entry.hours * rate.price


TABLES = {
    "filter": lambda app, entries, rates, least: entries.filter(col.hours > least).map(col.hours),
    "map": lambda app, entries, rates, least: entries.map(col.hours).filter(col > least),
    "aggregate": lambda app, entries, rates, least: (
        entries.group_by(col.id).aggregate("sums", sum_(col.hours)).filter(col > least)
    ),
    "join": lambda app, entries, rates, least: entries.join(app.table(rates), hours_of).filter(col > least),
    "foreign": lambda app, entries, rates, least: entries.join(
        app.table(rates), hours_of, on=col.project
    ).filter(col > least),
}


@pytest.fixture
def office(cluster):
    return Office(cluster)


@pytest.mark.parametrize("name", [*FILTERS, *SUMS])
def test_query_is_rebuilt_after_compaction(office, name):
    query = (FILTERS | SUMS)[name]
    expected = office.totals if name in SUMS else office.selected
    office.define(query, 0)
    for _ in range(2):
        office.work()
        assert office.result() == expected(0)
    office.compact()
    office.define(query, 3, "WITH (on_change='rebuild')")
    assert office.result() == expected(3)
    office.cluster.sql("PAUSE result")
    office.work()
    office.compact()
    office.cluster.sql("REBUILD result; RESUME result")
    assert office.result() == expected(3)
    assert not warned()


@pytest.mark.parametrize("name", TABLES)
def test_application_is_rebuilt_after_compaction(office, name):
    office.work()
    office.app(TABLES[name], 0).run(stop_at_end=True)
    office.work()
    office.compact()
    app = office.app(TABLES[name], 3)
    app.reset("entries", publish=True)
    app.run(stop_at_end=True)
    assert office.output() == office.selected(3)


LOOKUP = "FROM visits v JOIN entries FOR SYSTEM_TIME AS OF v.rowtime AS e ON v.key = e.key"
HISTORIES = {
    "changes": "SELECT id, MAX(hours) AS hours FROM changes GROUP BY id",
    "changes_and_rows": """SELECT c.id, MAX(c.hours) AS hours FROM (SELECT id, hours FROM changes
        UNION ALL SELECT id, hours FROM entries) c GROUP BY c.id""",
    "lookup": f"SELECT id, SUM(hours) AS hours {LOOKUP} GROUP BY id",
}
CHANGES = "CREATE STREAM changes (id INT, hours INT) WITH (kafka_topic='entries')"


@pytest.mark.parametrize("name", HISTORIES)
def test_query_that_needs_earlier_versions_is_not_rebuilt(office, cluster, name):
    office.fill()
    cluster.declare_topic("visits", key=int, value=Rate, partitions=2).write(Rate(1), key=1)
    cluster.sql(CHANGES)
    office.define(HISTORIES[name], 0)
    office.work()
    before = office.result()
    office.compact()
    with pytest.raises(SqlError, match="compaction may have removed records of 'entries'"):
        cluster.sql("REBUILD result")
    assert office.result() == before


def test_view_of_a_trimmed_table_is_not_rebuilt(office, cluster):
    office.fill()
    office.define(SUMS["sum_of_entries"], 0)
    office.result()
    office.entries.alter_config(cleanup_policy="compact,delete")
    expire(cluster, "entries")
    with pytest.raises(SqlError, match="have been deleted"):
        cluster.sql("REBUILD result")


def test_transaction_markers_are_not_missing_records(office, cluster):
    with cluster.producer(transactional_id="writer") as producer:
        for number in IDS:
            with producer.transaction():
                producer.send(office.entries, Entry(number, 0, 1), key=number)
    cluster.sql(CHANGES)
    office.define(HISTORIES["changes"], 0)
    app = Streams(cluster, "app")
    app.stream(office.entries).group_by_key().aggregate("sums", sum_(col.hours))
    app.run(stop_at_end=True)
    office.result()
    cluster.clean()
    cluster.sql("REBUILD result")
    app.reset("sums")
    assert office.result() == dict(app.store("sums").items()) == dict.fromkeys(IDS, 1)
    office.fill()
    office.fill()
    office.compact()
    with pytest.raises(TopologyChangedError, match="compaction"):
        app.reset("sums")


@pytest.mark.parametrize("is_behind", [False, True])
def test_lookup_selects_another_column_if_its_rows_remain(office, cluster, is_behind):
    office.entries.alter_config(max_compaction_lag_ms=1)
    visits = cluster.declare_topic("visits", key=int, value=Rate, partitions=2)
    create = "CREATE OR REPLACE STREAM seen AS SELECT v.key, {} FROM visits v JOIN entries e ON v.key = e.key"
    office.work()
    office.fill()
    cluster.sql(f"{create.format('id')}; SELECT * FROM seen; PAUSE seen")
    visits.write(Rate(1), key=4)
    if is_behind:
        office.fill()
    office.compact()
    if is_behind:
        with pytest.raises(SqlError, match="compaction"):
            cluster.sql(create.format("id, hours"))
    else:
        cluster.sql(create.format("id, hours"))
        assert [row.hours for row in cluster.sql("SELECT * FROM seen")] == [5]


def change_excluded_rows(office):
    """Update or delete each row that has at most 6 hours, and leave it below that."""
    for number in range(6):
        office.write(number, None if number % 2 else number + 2)


@pytest.mark.parametrize(
    ("name", "key"), [*((name, int) for name in FILTERS), ("filter", str), ("filter", UUID)]
)
def test_row_leaves_a_narrowed_query(cluster, name, key):
    office = Office(cluster, key)
    office.fill()
    office.define(FILTERS[name], 2)
    assert office.result() == office.selected(2)
    if name in NEED_A_REBUILD:
        with pytest.raises(SqlError, match="incompatible"):
            office.define(FILTERS[name], 6, "WITH (on_change='accept')")
        return
    for least in (4, 6, 6):
        office.define(FILTERS[name], least, "WITH (on_change='accept')")
    change_excluded_rows(office)
    assert office.result() == office.selected(6)
    assert len(latest(cluster, "result")) == 6


@pytest.mark.parametrize("name", ["filter", "subquery", "having", "rank", "view"])
def test_edited_view_of_declared_tables_or_views_equals_its_select(office, name):
    office.work()
    office.fill()
    for least in (2, 6, 4):
        office.define(FILTERS[name], least)
        assert office.result() == office.selected(least)
        office.compact()
    if name == "filter":
        office.define(FILTERS[name] + " AND project < 9", 7)
        assert office.result() == office.selected(7)
    assert not warned()


@pytest.mark.parametrize(
    ("name", "remedy"),
    [("simple_filter", "option"), ("simple_having", "option"), ("simple_join", "statement")],
)
def test_rebuild_after_the_edit(office, cluster, name, remedy):
    office.fill()
    for least in (2, 6, 6):
        office.define(FILTERS[name], least, "WITH (on_change='accept')")
        office.result()
    assert len(latest(cluster, "result")) == 10
    with_option = f"CREATE OR REPLACE TABLE result WITH (on_change='rebuild') AS {FILTERS[name].format(6)}"
    cluster.sql(with_option if remedy == "option" else "REBUILD result")
    assert office.result() == office.selected(6)
    assert len(latest(cluster, "result")) == 6
    assert cluster.sql(with_option).message.startswith("replaced")


def test_edited_view_of_a_view_keeps_its_semantics(office, cluster):
    office.fill()
    query = "SELECT project AS id, COUNT(*) AS hours FROM below GROUP BY project HAVING COUNT(*) <> {}"
    for excluded in (9, 4):
        office.define(query, excluded)
        assert len(office.result()) == 3 * (excluded == 9)
    for number in IDS[::3]:
        office.write(number, None)
    rows = cluster.sql("SELECT id, hours FROM result")
    assert (list(map(tuple, rows)), list(rows.warnings), warned()) == ([], [], {})


def test_edited_view_of_a_trimmed_table_keeps_its_rows(office, cluster):
    office.fill()
    office.define(FILTERS["filter"], 2)
    office.result()
    office.entries.alter_config(cleanup_policy="compact,delete")
    expire(cluster, "entries")
    for options in ("WITH (on_change='accept')", "WITH (on_change='rebuild')"):
        office.define(FILTERS["filter"], 6, options)
        assert office.result() == office.selected(2)
    office.define(FILTERS["filter"], 6, "WITH (on_change='rebuild', allow_loss=true)")
    assert not office.result()


@pytest.mark.parametrize("options", ["key_format='JSON'", "kafka_topic='typed'"])
def test_row_leaves_a_query_that_converts_its_keys(cluster, options):
    office = Office(cluster, str)
    cluster.declare_topic("typed", key=str, value=Entry, table=True, partitions=2)
    office.fill()
    for least in (2, 6):
        office.define(
            "SELECT key, id, project, hours FROM entries WHERE hours > {}",
            least,
            f"WITH ({options}, on_change='accept')",
        )
    change_excluded_rows(office)
    assert office.result() == office.selected(6)


def test_row_leaves_a_query_that_filters_by_another_column(office):
    office.fill()
    office.define(FILTERS["filter"], 2)
    office.result()
    office.define(FILTERS["filter"] + " AND project < 9", 6, "WITH (on_change='accept')")
    change_excluded_rows(office)
    assert office.result() == office.selected(6)


@pytest.mark.parametrize("name", TABLES)
@pytest.mark.parametrize("rebuilds", [False, pytest.param(True, marks=pytest.mark.long)])
def test_row_leaves_a_narrowed_output_with_one_tombstone(office, name, rebuilds):
    office.fill()
    office.app(TABLES[name], 2).run(stop_at_end=True)
    app = office.app(TABLES[name], 6)
    if rebuilds:
        app.reset("entries")
    app.run(stop_at_end=True)
    for _ in range(2):
        change_excluded_rows(office)
        change_excluded_rows(office)
        office.app(TABLES[name], 6).run(stop_at_end=True)
    assert office.output() == office.selected(6)
    assert sorted(key for key, value in written(office.cluster, "out") if value is None) == list("2345")


def test_row_leaves_when_a_left_join_becomes_an_inner_join(office):
    def build(app, entries, rates, word):
        return getattr(entries, word)(app.table(rates), lambda entry, rate: entry.hours)

    office.write(1, 1)
    office.write(99, 1)
    office.app(build, "left_join").run(stop_at_end=True)
    office.write(99, 2)
    office.app(build, "join").run(stop_at_end=True)
    assert office.output() == {1: 1}


def test_edit_deletes_no_rows_of_another_application(office):
    def build(app, entries, rates, condition):
        return entries.filter(condition).map(col.hours)

    for condition in (col.id < 6, col.id <= 5):
        office.fill()
        office.app(build, col.id >= 6, "other").run(stop_at_end=True)
        office.app(build, condition).run(stop_at_end=True)
    assert office.output() == office.selected(0)
