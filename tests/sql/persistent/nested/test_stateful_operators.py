"""Rankings, window functions and general joins match DuckDB, however their input is batched and partitioned."""

import random
from collections import Counter
from contextlib import contextmanager
from datetime import UTC, date, datetime
from decimal import Decimal
from math import fsum
from statistics import mode, variance
from unittest import mock
from zlib import crc32

import pytest
from msgspec.structs import replace

import streamlog
from streamlog.errors import SqlError
from streamlog.sql.columns import moving_frames
from streamlog.sql.functions import accumulators
from streamlog.sql.functions.types import BIGINT, DATE, DECIMAL, TIMESTAMP, UNKNOWN
from streamlog.sql.persistent.catalogue.entries import Catalogue
from streamlog.sql.persistent.common.flows import schema_of
from streamlog.sql.persistent.nested import joins, over_functions
from streamlog.sql.persistent.nested.stored_rows import RowFormat
from streamlog.sql.persistent.planner import Planner
from streamlog.sql.pull import range_index
from streamlog.streams.steps import group_rows
from streamlog.streams.steps.joins import changelog_join, searched_keys
from streamlog.testing.topology import TopologyDriver
from tests.streams.driving import small_limits

COLUMNS = "id BIGINT, k BIGINT, v BIGINT, s STRING, ts BIGINT"
DISORDER_MS = 30
END_MS = 100_000
WAYS = {
    "small batches": {"partitions": 1, "batch": 0.6, "restarts": 0.1},
    "one batch": {"partitions": 1, "batch": 0},
    "partitions on disk": {"partitions": 4, "batch": 0.08, "restarts": 0.5, "on_disk": True},
}
IN_ANY_WAY = pytest.mark.parametrize(
    "way", [None, *(pytest.param(way, marks=pytest.mark.long) for way in WAYS)]
)
"""The default suite runs each query in one way, which depends on its text."""


class Run:
    """A persistent query over the streams `a` and `b` and the tables `t` and `u`, whose batches the test chooses."""

    def __init__(self, cluster, driver):
        self.cluster, self.driver = cluster, driver

    def send(self, topic, key, row, run=True, partition=None):
        value = row and dict(zip(("id", "k", "v", "s", "ts"), row, strict=True))
        self.driver.send(topic, value, key=key, timestamp=row[-1] if row else 0, run=run, partition=partition)

    def result(self):
        with self.cluster.producer() as producer:
            for record in self.driver.records("result"):
                producer.send("result", record.value, key=record.key)
        return Counter(map(comparable, self.cluster.sql("SELECT * FROM result")))

    @property
    def state_size(self):
        return sum(
            len(store) for task in self.driver._engine.tasks.values() for store in task.stores.values()
        )

    @property
    def late(self):
        return self.driver._engine.faults.late


def comparable(row):
    return tuple(
        round(one, 6) if isinstance(one, float) else tuple(one) if isinstance(one, list) else one
        for one in row
    )


@contextmanager
def running(kind, query, partitions=1, on_disk=False):
    with streamlog.open(":memory:", sync="off") as cluster, small_limits(checkpoints=on_disk):
        for name in "ab":
            cluster.sql(f"CREATE STREAM {name} ({COLUMNS}, WATERMARK FOR ts AS ts - {DISORDER_MS})")
        for name in "tu":
            cluster.sql(f"CREATE TABLE {name} (name STRING PRIMARY KEY, {COLUMNS})")
        cluster.sql(f"CREATE {kind} result AS {query}")
        catalogue = Catalogue(cluster)
        app = Planner(cluster, catalogue).application(catalogue.find("result"))
        app.program.options = replace(app.program.options, on_disk=on_disk)
        # With a timeout, a partition that the test has not written to yet holds the watermark back.
        app.program.options = replace(app.program.options, idle_timeout_ms=1000)
        with TopologyDriver(app, dict.fromkeys("abtu", partitions)) as driver:
            run = Run(cluster, driver)
            run.topics = sorted(node.topic for node in app.program.topology.nodes if node.topic)
            yield run


@contextmanager
def indexing_from(count):
    """Make joins index the keys that have more than `count` rows."""
    with (
        mock.patch.object(changelog_join, "SCANNED_ROWS_MAX", count),
        mock.patch.object(searched_keys, "SCANNED_ROWS_MAX", count),
        mock.patch.object(range_index, "FEW_ROWS", 1),
    ):
        yield


def check(kind, query, way, reference=None, count=70):
    duckdb = pytest.importorskip("duckdb")
    way = way or list(WAYS)[crc32(query.encode()) % len(WAYS)]
    rng, options = random.Random(f"{query} {way}"), WAYS[way]
    rows = {topic: {} for topic in "abtu"}
    with (
        mock.patch.object(group_rows, "FEW_CHANGES", 2),
        mock.patch.object(moving_frames, "NARROW_ROWS", 2),
        indexing_from(2),
        running(kind, query, options["partitions"], options.get("on_disk", False)) as run,
    ):
        for id in range(count):
            topic, time = (
                rng.choice(run.topics),
                100 + id // 2 * 10 - 10 * rng.randrange(DISORDER_MS // 10 + 1),
            )
            row = (
                id,
                rng.choice([None, 1, 2, 2]),
                rng.choice([None, *range(5)]),
                rng.choice([None, "", "x", "x|%y"]),
                time,
            )
            key = str(id if topic in "ab" else rng.randrange(12))
            rows[topic][key] = row = None if topic in "tu" and rng.random() < 0.2 else row
            run.send(topic, key, row, run=False)
            if rng.random() < options["batch"]:
                run.driver.run()
                if rng.random() < options.get("restarts", 0):
                    run.driver.restart()
        for topic in {"a", "b"}.intersection(run.topics) if kind == "STREAM" else ():
            for partition in range(options["partitions"]):  # these close all windows
                run.send(topic, None, (-1, -1, -1, None, END_MS), run=False, partition=partition)
        run.driver.run()
        run.driver.advance("2s")
        found = run.result()
        assert run.late == 0
    with duckdb.connect(config={"threads": 1}) as database:
        for topic, by_key in rows.items():
            database.execute(f"CREATE TABLE {topic} ({COLUMNS})")
            if present := [row for row in by_key.values() if row]:
                database.execute(
                    f"INSERT INTO {topic} VALUES {', '.join(map(repr, present)).replace('None', 'NULL')}"
                )
        expected = Counter(map(comparable, database.execute(reference or query).fetchall()))
    assert Counter({row: n for row, n in found.items() if -1 not in row}) == expected != Counter()


def ranked(source, call, limit, columns="id, v, n"):
    return f"SELECT {columns} FROM (SELECT *, {call} AS n FROM {source}) WHERE n <= {limit}"


RANKINGS = [
    ("ROW_NUMBER() OVER (PARTITION BY k ORDER BY v DESC, id)", 3, "id, k, n"),
    ("ROW_NUMBER() OVER (PARTITION BY s ORDER BY ts DESC, id DESC)", 1, "id, s"),
    ("ROW_NUMBER() OVER (ORDER BY s DESC NULLS FIRST, id)", 4, "id"),
    ("RANK() OVER (PARTITION BY k, s ORDER BY v)", 2, "id, n"),
    ("DENSE_RANK() OVER (PARTITION BY k + 1 ORDER BY v DESC)", 2, "id, n"),
]


@IN_ANY_WAY
@pytest.mark.parametrize("source", "at")
@pytest.mark.parametrize(("call", "limit", "columns"), RANKINGS)
def test_top_n(call, limit, columns, source, way):
    check("TABLE", ranked(source, call, limit, columns), way)


def calls(window, *functions):
    parts = [(one, "") if isinstance(one, str) else one for one in functions]
    return ", ".join(
        f"{call} OVER ({window} {frame}) AS c{number}" for number, (call, frame) in enumerate(parts)
    )


CAUSAL = [
    calls(
        "PARTITION BY k ORDER BY ts, id",
        "ROW_NUMBER()",
        "LAG(v, 2, 9)",
        ("AVG(v)", "ROWS BETWEEN 3 PRECEDING AND CURRENT ROW"),
        ("SUM(v)", "ROWS BETWEEN UNBOUNDED PRECEDING AND 2 PRECEDING"),
        ("FIRST_VALUE(s)", "ROWS UNBOUNDED PRECEDING"),
        ("LAST_VALUE(v)", "ROWS BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING"),
    ),
    calls(
        "PARTITION BY k ORDER BY ts",
        "RANK()",
        "DENSE_RANK()",
        "COUNT(*)",
        "MAX(s)",
        ("COUNT(v)", "RANGE 20 PRECEDING"),
        "COUNT(DISTINCT v)",
        "MEDIAN(v)",
        ("COUNT(DISTINCT s)", "RANGE 40 PRECEDING"),
    ),
    calls(
        "ORDER BY ts",
        ("SUM(v)", "RANGE 40 PRECEDING"),
        ("MIN(id)", "RANGE BETWEEN 50 PRECEDING AND 10 PRECEDING"),
    ),
]
OTHERS = [
    calls(
        "PARTITION BY s ORDER BY v DESC, id",
        "LEAD(id)",
        ("SUM(v)", "ROWS BETWEEN 2 PRECEDING AND 1 FOLLOWING"),
    ),
    calls("PARTITION BY k ORDER BY id DESC", ("COUNT(v)", "ROWS BETWEEN 3 PRECEDING AND 2 PRECEDING")),
    calls("ORDER BY v", "PERCENT_RANK()", ("SUM(id)", "RANGE BETWEEN 1 PRECEDING AND 1 FOLLOWING")),
    calls("PARTITION BY k", "COUNT(*)", "MAX(v)"),
]


@IN_ANY_WAY
@pytest.mark.parametrize("columns", CAUSAL)
def test_window_functions_in_event_time_order(columns, way):
    check("STREAM", f"SELECT id, {columns} FROM a", way)


@IN_ANY_WAY
@pytest.mark.parametrize(("source", "columns"), [*(("t", one) for one in CAUSAL + OTHERS), ("a", OTHERS[0])])
def test_window_functions_that_are_updated(source, columns, way):
    check("TABLE", f"SELECT id, {columns} FROM {source}", way)


T, U = "(SELECT * FROM t)", "(SELECT * FROM u)"
NEAR = "x.k = y.k AND y.ts BETWEEN x.ts - 20 AND x.ts + 10 AND x.v <> y.v"
UNTIL = "x.k = y.k AND y.ts BETWEEN x.ts AND x.ts + x.v * 10"


@IN_ANY_WAY
@pytest.mark.parametrize(
    ("kind", "sources"),
    [
        ("STREAM", "a x JOIN b y ON x.k = y.k AND x.s = y.s"),
        ("STREAM", f"a x FULL JOIN b y ON {NEAR}"),
        ("STREAM", "a x LEFT JOIN b y ON x.k = y.k AND y.ts BETWEEN x.ts + 20 AND x.ts + 50"),
        ("STREAM", "a x RIGHT JOIN a y ON y.ts BETWEEN x.ts + 10 AND x.ts + 20 AND x.v > y.v"),
        ("STREAM", f"a x JOIN b y ON {UNTIL}"),
        ("STREAM", "a x JOIN a y ON ABS(x.v - y.k) < 2"),
        ("TABLE", f"a x LEFT JOIN b y ON {UNTIL}"),
        ("TABLE", "a x FULL JOIN b y ON x.s = y.s AND x.v < y.v"),
        ("TABLE", f"{T} x FULL JOIN {U} y ON x.k = y.k AND x.v <= y.v"),
        ("TABLE", f"{T} x LEFT JOIN {T} y ON x.v = y.k"),
        ("TABLE", f"a x RIGHT JOIN {U} y ON x.v > y.v + 1"),
    ],
)
def test_joins(kind, sources, way):
    check(kind, f"SELECT x.id AS one, y.id AS other, y.s FROM {sources}", way)


def scattered(run, count, batch, value=lambda id: id * 37 % 211):
    """Send rows of one key to each input in small batches, restart once, and return the result."""
    for id in range(count):
        for topic in run.topics:
            run.send(topic, str(id), (id, 1, value(id), None, 100 + id), run=False)
        if id % batch == batch - 1:
            run.driver.run()
        if id == count // 2:
            run.driver.restart()
    run.driver.run()
    run.driver.advance("2s")
    return run.result()


@pytest.mark.parametrize("retention", ["", pytest.param("RETENTION 40 MILLISECONDS", marks=pytest.mark.long)])
@pytest.mark.parametrize(("kind", "join"), [("STREAM", "JOIN"), ("TABLE", "FULL JOIN")])
def test_range_join_tests_only_pairs_in_the_range(kind, join, retention, monkeypatch):
    query = f"SELECT x.id, y.id AS other FROM a x {join} b y ON y.v BETWEEN x.v AND x.v + 3 {retention}"
    results, pairs, pairwise = [], [], joins._pairwise

    def counting(name, loop):
        return pairwise(name, lambda lefts, rights: pairs.append(len(lefts)) or loop(lefts, rights))

    monkeypatch.setattr(joins, "_pairwise", counting)
    for scanned in (2, 1_000):
        with indexing_from(scanned), running(kind, query, partitions=2) as run:
            results.append((scattered(run, 150, 15), sum(pairs)))
        pairs.clear()
    (indexed, few), (plain, many) = results
    assert indexed == plain and few < 8 * len(plain) < many


def test_running_mode_counts_each_value_once():
    query = "SELECT id, MODE(NULLIF(v, 0)) OVER (ORDER BY ts ROWS UNBOUNDED PRECEDING) AS v FROM a"
    values = [id * id % 23 for id in range(100)]
    with (
        mock.patch.object(
            accumulators.Mode, "join", autospec=True, side_effect=accumulators.Mode.join
        ) as join,
        running("STREAM", query, partitions=2) as run,
    ):
        found = scattered(run, 100, 20, values.__getitem__)
    assert join.call_count < 20
    assert len(found) >= 100 - DISORDER_MS
    assert all(v == (mode(filter(None, values[: id + 1])) if id else None) for id, v in found)


def test_wide_float_frames_of_a_table_are_exact():
    query = "SELECT id, SUM(CAST(v AS DOUBLE)) OVER (ORDER BY id ROWS 40 PRECEDING) AS total FROM t"
    values = [{3: 10**17, 9: -(10**17)}.get(id, id) for id in range(80)]
    with running("TABLE", query, partitions=2) as run:
        found = scattered(run, 80, 30, values.__getitem__)
    sums = [fsum(values[max(0, id - 40) : id + 1]) for id in range(80)]
    assert found == Counter(enumerate(sums))


@pytest.mark.parametrize(
    ("call", "expected"),
    [
        ("VARIANCE(", lambda frame: variance(frame) if frame[1:] else None),
        ("SUM(DISTINCT ", lambda frame: fsum(set(frame))),
        ("AVG(DISTINCT ", lambda frame: fsum(set(frame)) / len(set(frame))),
    ],
)
def test_wide_frames_of_a_table_are_not_read_for_each_row(call, expected, monkeypatch):
    widths, added = [], over_functions.FrameFunction._added
    monkeypatch.setattr(over_functions, "WIDE_ROWS", 10)
    monkeypatch.setattr(
        over_functions.FrameFunction, "_added", lambda *given: widths.append(len(given[2])) or added(*given)
    )
    moving = f"SELECT id, {call}CAST(v AS DOUBLE) / 7) OVER (ORDER BY id ROWS 40 PRECEDING) AS x FROM t"
    # A retraction that differs from the emitted row would leave a second group for its ID.
    with running("TABLE", f"SELECT id, x FROM ({moving}) GROUP BY id, x", partitions=2) as run:
        found = scattered(run, 80, 30, lambda id: id % 23)
    frames = [[id % 23 / 7 for id in range(max(0, last - 40), last + 1)] for last in range(80)]
    assert [x for _, x in sorted(found.elements())] == pytest.approx(list(map(expected, frames)), abs=1e-6)
    assert max(widths, default=0) < 10


@IN_ANY_WAY
@pytest.mark.parametrize(
    ("kind", "query"),
    [
        ("STREAM", "SELECT DISTINCT k, s FROM a"),
        ("TABLE", "SELECT DISTINCT v FROM (SELECT * FROM t)"),
        # An aggregate over the result shows whether each change has the exact previous row.
        ("TABLE", f"SELECT n, SUM(id), COUNT(*) FROM ({ranked('t', *RANKINGS[3])}) GROUP BY n"),
        ("TABLE", f"SELECT n, SUM(id), COUNT(*) FROM ({ranked('a', *RANKINGS[0])}) GROUP BY n"),
        ("TABLE", f"SELECT c1, SUM(c0), COUNT(*) FROM (SELECT {OTHERS[0]} FROM t) GROUP BY c1"),
        ("TABLE", f"SELECT y.v, SUM(x.id), COUNT(*) FROM {T} x FULL JOIN {U} y ON x.k = y.k GROUP BY y.v"),
        ("TABLE", f"SELECT y.v, SUM(x.id), COUNT(*) FROM a x LEFT JOIN b y ON {UNTIL} GROUP BY y.v"),
    ],
)
def test_distinct_and_retractions(kind, query, way):
    check(kind, query, way)


WINDOWS = "TABLE(TUMBLE(TABLE a, DESCRIPTOR(ts), INTERVAL '100' MILLISECONDS))"
PER_WINDOW = "ROW_NUMBER() OVER (PARTITION BY {}, k ORDER BY v DESC, id)"


@IN_ANY_WAY
@pytest.mark.parametrize(("kind", "emit"), [("TABLE", ""), ("STREAM", " EMIT FINAL")])
def test_top_n_per_window(kind, emit, way):
    query = ranked(WINDOWS, PER_WINDOW.format("window_start, window_end"), 2) + emit
    check(kind, query, way, ranked("a", PER_WINDOW.format("ts // 100"), 2))


@IN_ANY_WAY
def test_first_row_by_event_time_is_final(way):
    query = ranked("a", "ROW_NUMBER() OVER (PARTITION BY k, v ORDER BY ts)", 1, "k, v, ts")
    check("STREAM", f"{query} EMIT FINAL", way, query)


@pytest.mark.parametrize(
    ("kind", "query"),
    [
        ("STREAM", f"SELECT x.id FROM a x JOIN b y ON {NEAR}"),
        ("STREAM", f"SELECT x.id FROM a x JOIN b y ON {UNTIL}"),
        ("TABLE", f"SELECT x.id FROM a x LEFT JOIN b y ON {UNTIL}"),
        ("TABLE", ranked(WINDOWS, PER_WINDOW.format("window_end"), 2)),
        ("STREAM", f"SELECT DISTINCT window_end, id FROM {WINDOWS}"),
        ("STREAM", "SELECT SUM(v) OVER (PARTITION BY id ORDER BY ts RANGE 50 PRECEDING) AS total FROM a"),
    ],
)
def test_state_is_freed_and_late_rows_are_reported(kind, query):
    with running(kind, query) as run:
        for id in range(20):
            for topic in run.topics:
                run.send(topic, None, (id, 1, id % 3, "", id * 100), run=False)
            run.driver.run()
            if id == 10:
                run.driver.restart()
        assert 0 < run.state_size <= 6
        before = run.result()
        run.send("a", None, (99, 1, 0, "", 100))
        assert (run.late, run.result()) == (1, before)


@pytest.mark.parametrize(
    ("kind", "query", "expected"),
    [
        ("STREAM", "SELECT x.id, y.id AS other FROM a x JOIN a y ON x.k = y.k AND x.id < y.id", [(1, 2)]),
        ("STREAM", "SELECT DISTINCT k FROM a", [(1,), (2,), (1,), (3,)]),
        (
            "STREAM",
            "SELECT ROW_NUMBER() OVER (PARTITION BY k ORDER BY ts, id) AS n FROM a",
            [(1,), (2,), (1,), (1,)],
        ),
        ("TABLE", ranked("a", "ROW_NUMBER() OVER (PARTITION BY k ORDER BY id)", 1, "id"), [(3,), (4,), (5,)]),
    ],
)
def test_retention_limits_other_state(kind, query, expected):
    with running(kind, f"{query} RETENTION 1 SECOND") as run:
        for id, k, time in [(1, 1, 0), (2, 1, 900), (3, 2, 3_000), (4, 1, 3_001), (5, 3, 3_100)]:
            run.send("a", None, (id, k, 0, "", time))
            run.driver.restart()
        assert run.result() == Counter(expected)


@pytest.mark.parametrize("call", ["LAG(v, k)", "NTILE(0)", "TOPK(v, k)"])
def test_arguments_that_must_be_constant(call):
    with (
        pytest.raises(SqlError, match="this argument of"),
        running("TABLE", f"SELECT {call} OVER (ORDER BY v) FROM a"),
    ):
        pass


@pytest.mark.parametrize(
    "values",
    [
        (1, Decimal("1.50"), date(2026, 1, 2), datetime(2026, 1, 2, 3, 4, 5, 6), b"\x00"),
        (None, None, None, None, float("inf")),
        (2**70, None, None, None, None),
        (1, 0, "2026-01-02", None, None),
        (1, None, None, datetime(2026, 1, 2, tzinfo=UTC), None),
        (1, None, None, None, {"a": [Decimal("1"), None]}),
    ],
)
def test_stored_rows_keep_their_types(values):
    schema = schema_of(dict(zip("abcde", (BIGINT, DECIMAL, DATE, TIMESTAMP, UNKNOWN), strict=True)))
    rows = [schema.type(*values), None, schema.type(*[None] * 5)]
    assert repr(RowFormat(schema).decode(RowFormat(schema).encode(rows))) == repr(rows)
