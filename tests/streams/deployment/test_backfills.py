"""A rebuild counts late records on request, and later rebuilds keep those that were counted."""

import itertools
import random
from dataclasses import dataclass

import pytest
from msgspec.structs import replace

import streamlog
from streamlog import Streams, col, hopping, session, sliding, sum_, tumbling
from streamlog.errors import CommitFailedError, ConfigError, SqlError
from streamlog.streams.running.engine import Engine
from streamlog.streams.running.replay import ReplayEngine
from tests.streams.scenes import DAY, HOUR, KEYS, START, latest, warned, written


@dataclass
class Sale:
    shop: str
    n: int


WINDOWS = {
    "tumbling": lambda **options: tumbling("1d", **options),
    "calendar": lambda **options: tumbling("1d", timezone="Europe/Berlin", **options),
    "hopping": lambda **options: hopping("1d", "12h", **options),
    "session": lambda **options: session("1h", **options),
    "sliding": lambda **options: sliding("1h", **options),
}
DAYS = "TUMBLE(TABLE sales, DESCRIPTOR(rowtime), INTERVAL '1' DAY)"
SIMPLE = "SELECT %s, SUM(n) AS n FROM sales WINDOW %s, GRACE PERIOD {} DAYS) GROUP BY %s"
NESTED = (
    f"SELECT shop, window_start, window_end, SUM(n) AS n FROM {DAYS} GROUP BY shop, window_start, window_end"
)
GRACE = " GRACE PERIOD {} DAYS"
QUERIES = {
    "by_key": SIMPLE % ("key", "TUMBLING (SIZE 1 DAY", "key"),
    "moved": SIMPLE % ("shop", "TUMBLING (SIZE 1 DAY", "shop"),
    "final": SIMPLE % ("shop", "TUMBLING (SIZE 1 DAY", "shop") + " EMIT FINAL",
    "session": SIMPLE % ("key", "SESSION (1 HOUR", "key"),
    "nested": f"SELECT * FROM ({NESTED})" + GRACE,
    "nested_final": f"SELECT * FROM ({NESTED})" + GRACE + " EMIT FINAL",
    "regrouped": f"SELECT window_start, MAX(n) AS n FROM ({NESTED}) GROUP BY window_start" + GRACE,
    "top": f"""SELECT shop, window_start, n FROM (SELECT *, ROW_NUMBER() OVER (PARTITION BY window_start, window_end
        ORDER BY shop) AS place FROM ({NESTED})) WHERE place = 1"""
    + GRACE,
    "top_rows": f"""SELECT shop, window_start, n FROM (SELECT *, ROW_NUMBER() OVER (PARTITION BY window_start,
        window_end ORDER BY shop) AS place FROM {DAYS}) WHERE place = 1"""
    + GRACE,
    "joined": """SELECT a.n AS day, MAX(b.n) AS n FROM sales a JOIN sales b ON a.key = b.key
        AND b.rowtime BETWEEN a.rowtime AND a.rowtime + INTERVAL '1' HOUR GROUP BY a.n"""
    + GRACE,
}
LAST_DAY = 150
"""Its records close all other windows."""


class Pipeline:
    """Sales whose amount is the number of their day, so that each result shows which records it has."""

    is_exact = True
    """False if records are judged after a repartitioning or join, where a rebuild may include late ones."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.sales = cluster.declare_topic("sales", key=str, value=Sale, partitions=2, retention_ms=-1)

    def sell(self, *days):
        for day in days:
            for key in KEYS:
                self.sales.write(Sale(key.upper(), day), key=key, timestamp=START + day * DAY + HOUR)

    def load(self, *days):
        self.sell(*days)
        self.run()

    def check(self, counted, dropped=()):
        """Compare the days before 100, whose windows have closed."""
        days = {day for day in self.amounts() if day not in (100, LAST_DAY)}
        assert days - set(() if self.is_exact else dropped) == set(counted)


class Application(Pipeline):
    def __init__(self, cluster, windows="tumbling", route="by_key", emit="updates", **options):
        super().__init__(cluster)
        self._definition = WINDOWS[windows], route, emit, options
        self.is_exact = route == "by_key" or windows not in ("session", "sliding")

    def define(self, grace, store="totals"):
        windows, route, emit, options = self._definition
        self.store = store
        self.app = Streams(self.cluster, "app", **options)
        sales = self.app.stream(self.sales)
        groups = sales.group_by(col.shop) if route == "moved" else sales.group_by_key()
        groups.window(windows(grace=f"{grace}d")).aggregate(store, sum_(col.n)).emit(emit).to("out")

    def run(self):
        self.app.run(stop_at_end=True)

    def rebuild(self, **options):
        self.app.reset(self.store, publish=True, **options)

    def amounts(self):
        return latest(self.cluster, "out").values()


class Query(Pipeline):
    def __init__(self, cluster, name):
        super().__init__(cluster)
        self._name = name
        self.is_exact = name not in ("top_rows", "joined")

    def define(self, grace):
        query = QUERIES[self._name].format(grace)
        try:
            self.cluster.sql(f"CREATE OR REPLACE TABLE totals AS {query}")
        except SqlError:
            self.cluster.sql(f"CREATE OR REPLACE TABLE totals WITH (on_change='rebuild') AS {query}")

    def run(self):
        self.amounts()

    def rebuild(self, **options):
        self.cluster.sql("REBUILD totals" + "".join(f" WITH ({name}={options[name]})" for name in options))

    def amounts(self):
        return [row.n for row in self.cluster.sql("SELECT n FROM totals")]


PROGRAMS = [
    *itertools.product([Application], WINDOWS, ("by_key", "moved"), ("updates", "final")),
    *itertools.product([Query], QUERIES),
]
CELLS = [
    pytest.param(program, id="-".join(program[1:]), marks=[pytest.mark.long] if number % 3 else [])
    for number, program in enumerate(PROGRAMS)
]


@pytest.fixture(params=CELLS)
def pipeline(request, cluster):
    kind, *arguments = request.param
    return kind(cluster, *arguments)


@pytest.fixture(params=[(Application,), (Query, "moved")], ids=["python", "sql"])
def daily(request, cluster):
    kind, *arguments = request.param
    pipeline = kind(cluster, *arguments)
    pipeline.define(1)
    return pipeline


def test_late_records_are_counted_until_that_is_revoked(pipeline):
    pipeline.define(1)
    pipeline.load(90, 100)
    pipeline.load(30, 11)
    warned()
    pipeline.rebuild(include_late=True)
    pipeline.check([11, 30, 90])
    assert not warned()
    pipeline.load(40, LAST_DAY)
    pipeline.check([11, 30, 90], dropped=[40])
    pipeline.rebuild()
    pipeline.check([11, 30, 90], dropped=[40])
    pipeline.rebuild(include_late=False)
    pipeline.check([90], dropped=[11, 30, 40])


def test_rebuild_keeps_what_a_longer_grace_period_has_counted(pipeline):
    pipeline.define(30)
    pipeline.load(90, 100)
    pipeline.load(80, 11)
    pipeline.define(1)
    pipeline.run()
    pipeline.load(85, LAST_DAY)
    pipeline.rebuild()
    pipeline.check([80, 90], dropped=[11, 85])


@pytest.mark.parametrize(
    "name", ["session", "nested_final", pytest.param("top", marks=pytest.mark.long), "top_rows", "joined"]
)
def test_query_keeps_backfills_that_take_many_batches(cluster, name, monkeypatch):
    """In a single batch, no watermark advances, so steps after a repartitioning would accept everything anyway."""

    def open_with_small_batches(engine, *arguments):
        Engine.__init__(engine, *arguments)
        engine.program.options = replace(engine.program.options, commit_records=4)

    monkeypatch.setattr(ReplayEngine, "__init__", open_with_small_batches)
    pipeline = Query(cluster, name)
    pipeline.define(30)
    pipeline.load(90, 100, 100, 100, 100)
    pipeline.load(80, 11, LAST_DAY)
    pipeline.define(1)
    for options, days in (({}, {80}), ({"include_late": True}, {11, 80}), ({"include_late": False}, set())):
        pipeline.rebuild(**options)
        assert {11, 80}.intersection(pipeline.amounts()) == days


@pytest.mark.parametrize("windows", WINDOWS)
@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(1, 6))])
def test_rebuild_of_random_times_changes_nothing_after_a_shorter_grace(cluster, windows, seed):
    choices = random.Random(seed)
    pipeline = Application(cluster, windows, commit_records=choices.choice([7, 1000]))
    for phase, grace in enumerate((3, 1, 0)):
        pipeline.define(grace)
        for number in range(40):
            time_ms = START + (40 * phase + number) * HOUR - choices.randrange(5 * DAY)
            pipeline.sales.write(Sale("", 1), key=choices.choice("ad"), timestamp=time_ms)
        pipeline.run()
    before = latest(cluster, "out")
    pipeline.rebuild()
    assert latest(cluster, "out") == before


@pytest.mark.parametrize("route", ["by_key", "moved"])
def test_backfill_survives_failed_batches(cluster, route, monkeypatch):
    def fail_sometimes(engine, offsets):
        if next(batches) % 3 == 2:
            raise CommitFailedError("injected")
        Engine._write_batch(engine, offsets)

    batches = itertools.count()
    monkeypatch.setattr(ReplayEngine, "_write_batch", fail_sometimes)
    pipeline = Application(
        cluster, "tumbling", route, "final" if route == "moved" else "updates", commit_records=4
    )
    pipeline.define(1)
    pipeline.load(11, 100, 30, 90, 11)
    pipeline.rebuild(include_late=True)
    pipeline.check([22, 30, 90])


def test_unprocessed_records_are_counted(daily):
    daily.load(100)
    if isinstance(daily, Query):
        daily.cluster.sql("PAUSE totals")
    daily.sell(30, 11)
    daily.rebuild(include_late=True)
    daily.run()
    daily.check([11, 30])
    assert not warned()


def test_unprocessed_records_are_counted_by_an_edited_application(cluster):
    before = Application(cluster, "session")
    before.define(1)
    before.load(100)
    after = Application(cluster)
    after.define(1)
    after.sell(30)
    after.rebuild(include_late=True)
    after.check([30])
    assert not warned()


def test_records_that_an_earlier_query_has_not_processed_are_counted(cluster):
    pipeline = Query(cluster, "moved")
    query = QUERIES["moved"].format(1).replace("sales", "copy")
    cluster.sql(f"CREATE STREAM copy AS SELECT * FROM sales; CREATE TABLE totals AS {query}")
    pipeline.load(100)
    pipeline.sell(30, 11)
    pipeline.rebuild(include_late=True)
    pipeline.check([11, 30])
    pipeline.load(40)
    pipeline.rebuild()
    assert {11, 30} <= set(pipeline.amounts())


def test_each_grace_period_applies_up_to_its_offsets(daily):
    daily.load(100, 11)
    daily.rebuild(include_late=True)
    for grace, days in ((50, (60, 20)), (20, (85, 61)), (1, (99, 86))):
        daily.define(grace)
        daily.rebuild()
        daily.load(*days)
    daily.rebuild()
    daily.check([11, 60, 85, 99])
    daily.rebuild(include_late=False)
    daily.rebuild()
    daily.check([99])


@pytest.mark.parametrize("runs_first", [False, True])
def test_backfill_follows_a_renamed_store(cluster, runs_first):
    pipeline = Application(cluster)
    pipeline.define(1)
    pipeline.load(100, 11)
    pipeline.rebuild(include_late=True)
    pipeline.define(1, "renamed")
    if runs_first:
        pipeline.run()
    for _ in range(2):
        pipeline.rebuild()
        pipeline.check([11])


@pytest.mark.parametrize("route", ["by_key", "moved"])
@pytest.mark.parametrize("options", [{"commit_records": 5}, {"store": "disk"}], ids=["small_batches", "disk"])
def test_final_results_of_shuffled_days_are_written_once(cluster, route, options):
    pipeline = Application(cluster, "tumbling", route, "final", **options)
    days = random.Random(1).sample(range(1, 90), 12)
    pipeline.define(1)
    pipeline.load(*days, 100)
    pipeline.rebuild(include_late=True)
    pipeline.load(95, LAST_DAY)
    pipeline.rebuild()
    pipeline.run()
    assert sorted(n for _, n in written(cluster, "out")) == sorted([*days, 100] * len(KEYS))


@pytest.mark.parametrize("word", ["join", "left_join"])
@pytest.mark.parametrize("by_grace", [False, True])
def test_late_records_of_a_join_find_their_matches(cluster, word, by_grace):
    def define(grace):
        app = Streams(cluster, "app", commit_records=4)
        join = getattr(app.stream(pipeline.sales), word)
        pairs = join(app.stream(payments), lambda _, paid: paid or 0, within="2h", grace=grace, store="pairs")
        pairs.group_by_key().aggregate("paid", sum_(col))
        return app

    pipeline = Pipeline(cluster)
    payments = cluster.declare_topic("payments", key=str, value=int, partitions=2, retention_ms=-1)
    pipeline.sell(11, 30, 90, 100)
    for day in (100, 30, 11):
        for key in KEYS:
            payments.write(day, key=key, timestamp=START + day * DAY)
    if by_grace:
        define("100d").run(stop_at_end=True)
    else:
        define("1h").reset("paid", include_late=True)
    app = define("1h")
    for _ in range(2):
        app.reset("pairs")
        assert dict(app.store("paid").items()) == dict.fromkeys(KEYS, 141)


def test_lookups_stay_in_order_around_the_end_of_a_backfill(cluster):
    pipeline = Pipeline(cluster)
    prices = cluster.declare_topic(
        "prices", key=str, value=int, table=True, partitions=2, min_compaction_lag_ms="10000d"
    )
    app = Streams(cluster, "app")
    priced = app.stream(pipeline.sales).join(app.table(prices), lambda _, price: price)
    priced.group_by_key().window(tumbling("1d")).aggregate("totals", sum_(col)).to("out")
    for day in (1, 2, 3):
        prices.write(day, key="a", timestamp=START + day * DAY)
        pipeline.sell(day)
        app.run(stop_at_end=True)
        app.reset("totals", publish=True, include_late=day == 1 or None)
    assert sorted(latest(cluster, "out").values()) == [1, 2, 3]


def test_mirror_translates_the_end_of_a_backfill(cluster):
    source = Application(cluster)
    with cluster.producer(
        transactional_id="writer"
    ) as producer:  # the copy has no markers, so its offsets differ
        for key in KEYS * 3:
            with producer.transaction():
                producer.send(source.sales, Sale(key, 1), key=key, timestamp=START + 100 * DAY)
    source.define(1)
    source.sell(11)
    source.rebuild(include_late=True)
    source.load(40)
    with streamlog.open(":memory:") as other:
        streamlog.mirror(cluster, other)
        copy = Application(other)
        copy.define(1)
        copy.rebuild()
        copy.check([3, 11])


def test_backfill_after_partitions_were_added(daily):
    daily.load(100, 11)
    daily.rebuild(include_late=True)
    daily.sales.add_partitions(4)
    daily.load(LAST_DAY)
    daily.rebuild()
    daily.check([11])
    daily.load(30)
    daily.rebuild(include_late=True)
    daily.check([11, 30])


def test_invalid_options_are_rejected(cluster):
    query = Query(cluster, "moved")
    query.define(1)
    with pytest.raises(SqlError, match="invalid include_late='yes': expected true or false"):
        query.rebuild(include_late="'yes'")
    application = Application(cluster)
    application.define(1)
    with pytest.raises(ConfigError, match="expected True, False or None"):
        application.rebuild(include_late="no")
    with pytest.raises(ConfigError, match="needs the name of a store"):
        application.app.reset(include_late=True)


def daily_sums(sales):
    return sales.group_by_key().window(tumbling("1d")).aggregate("totals", sum_(col.n))


CHAINS = {
    "top": lambda sales: daily_sums(sales).top(2),
    "top_of_final": lambda sales: daily_sums(sales).emit("final").top(2),
    "regrouped": lambda sales: daily_sums(sales).group_by(col * 0).aggregate("all", sum_(col)),
    "regrouped_final": lambda sales: (
        daily_sums(sales).emit("final").group_by(col * 0).aggregate("all", sum_(col))
    ),
    "weeks": lambda sales: (
        daily_sums(sales)
        .emit("final")
        .to_stream()
        .group_by(col * 0)
        .window(tumbling("7d"))
        .aggregate("weeks", sum_(col))
    ),
}


@pytest.mark.parametrize("chain", CHAINS.values(), ids=CHAINS)
def test_later_steps_get_the_same_results_as_for_sorted_input(chain):
    def results(records, **options):
        with streamlog.open(":memory:") as cluster:
            pipeline = Pipeline(cluster)
            for day, key, amount in records:
                pipeline.sales.write(Sale(key, amount), key=key, timestamp=START + day * DAY)
            pipeline.sell(100, LAST_DAY)
            app = Streams(cluster, "app", commit_records=6)
            chain(app.stream(pipeline.sales)).to("out")
            app.run(stop_at_end=True)
            if options:
                app.reset("totals", publish=True, **options)
            return latest(cluster, "out")

    choices = random.Random(1)
    records = [(choices.randrange(0, 30, 5), choices.choice(KEYS), amount) for amount in range(1, 40)]
    assert results(records, include_late=True) == results(sorted(records))
