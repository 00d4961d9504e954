"""State is the same after a restart as before it, in both kinds of store and for every supported type."""

import random
from collections import Counter
from datetime import datetime
from decimal import Decimal

import msgspec
import pytest

import streamlog
from streamlog import Streams
from streamlog.errors import StreamProcessingError
from streamlog.streams import (
    aggregate_with,
    average,
    col,
    collect,
    count,
    last,
    max_,
    session,
    sum_,
    tumbling,
)
from streamlog.streams.deployment.manifest import MANIFEST, write_recorded
from streamlog.streams.steps import aggregates
from streamlog.streams.steps.aggregates import partial_codec
from streamlog.streams.tasks import checkpoint
from streamlog.streams.tasks.large_values import PREFIX
from streamlog.testing import TopologyDriver
from tests.streams.driving import drive, last_values, small_limits
from tests.streams.values import MAKERS, Payment, described

FOREVER = "1h"


def summary(values):
    """Describe values with their types, in any order. The prefix keeps the result from being valid JSON."""
    return "=" + " ".join(sorted(map(described, values)))


def appended(values, value):
    values.append(value)
    return values


def remember(record, state):
    """Collect a key's values in place, and fail for every fifth record after changing the state."""
    values = state[record.key] = state.get(record.key, [])
    values.append(record.value)
    if record.value[0] % 5 == 0:
        raise ValueError
    return summary(values)


def newer(one, other):
    return one if one[0] > other[0] else other


def both(left, right):
    return left, right


def collected(group):
    return group.aggregate("s", aggregate_with(list, appended, merge=list.__add__))


# Each operator has a program and an oracle. The program gets two streams of (number, value) pairs. The oracle
# gets one key's pairs from each of them, and returns what the key's last output summarizes, or None.
OPERATORS = {
    "process": (
        lambda a, b: a.process(remember, store="s"),
        lambda a, b: [pair for pair in a if pair[0] % 5] or None,
    ),
    "aggregate_with": (lambda a, b: collected(a.group_by_key()).map(summary), lambda a, b: a or None),
    "reduce": (
        lambda a, b: a.group_by_key().reduce(newer, "s").map(summary),
        lambda a, b: a[-1] if a else None,
    ),
    "several": (
        lambda a, b: (
            a.group_by_key()
            .aggregate("s", all=collect(), total=sum_(lambda pair: Decimal(pair[0])))
            .map(lambda row: summary([*row["all"], row["total"]]))
        ),
        lambda a, b: [*a, Decimal(sum(pair[0] for pair in a))] if a else None,
    ),
    "tumbling": (
        lambda a, b: (
            collected(a.group_by_key().window(tumbling(FOREVER)))
            .to_stream(windows=True)
            .map(lambda window: summary(window.value))
        ),
        lambda a, b: a or None,
    ),
    "session": (
        lambda a, b: (
            collected(a.group_by_key().window(session(FOREVER)))
            .to_stream(windows=True)
            .filter(lambda window: window.value is not None)
            .map(lambda window: summary(window.value))
        ),
        lambda a, b: a or None,
    ),
    "table join": (
        lambda a, b: (
            a.group_by_key()
            .reduce(newer, "left")
            .map(tuple)
            .join(b.group_by_key().reduce(newer, "right").to_stream().to_table("table"), both)
            .map(summary)
        ),
        lambda a, b: (a[-1], b[-1]) if a and b else None,
    ),
    "stream join": (
        lambda a, b: collected(a.join(b, both, within=FOREVER, store="join").group_by_key()).map(summary),
        lambda a, b: [(left, right) for left in a for right in b] or None,
    ),
}


@pytest.mark.parametrize("seed", range(4 * len(OPERATORS)))
def test_random_program_with_random_restarts_matches_its_oracle(cluster, seed):
    rng = random.Random(seed)
    program, oracle = list(OPERATORS.values())[seed % len(OPERATORS)]
    store = ("memory", "disk")[seed // len(OPERATORS) % 2]
    makers = rng.sample(list(MAKERS.values()), 6)
    rekeys, partitions = rng.random() < 0.5, rng.choice([1, 2])

    def pair(number):
        return number, makers[number % len(makers)](number)

    def source(topic):
        stream = app.stream(topic, key="str", value="json").map(pair)
        return stream.rekey(lambda pair: f"r{pair[0] % 3}") if rekeys else stream

    app = Streams(cluster, "app", store=store, on_error="skip", commit_records=rng.choice([2, 1000]))
    program(source("a"), source("b")).to("out")
    inputs = {}
    with (
        small_limits(checkpoints=rng.random() < 0.5),
        TopologyDriver(app, dict.fromkeys("ab", partitions)) as driver,
    ):
        for number in range(1, 19):
            topic, key = rng.choice("aab"), rng.choice("xy")
            driver.send(topic, number, key=key, timestamp=number, run=rng.random() < 0.3)
            if rng.random() < 0.2:
                driver.restart()
            own = inputs.setdefault(f"r{number % 3}" if rekeys else key, {"a": [], "b": []})
            own[topic].append(pair(number))
        driver.advance("1m")
        found = last_values(driver.read("out"))
    expected = {key: oracle(own["a"], own["b"]) for key, own in inputs.items()}
    assert found == {key: summary(values) for key, values in expected.items() if values is not None}


@pytest.mark.parametrize("partitions", [1, 2])
def test_foreign_key_join_keeps_types(partitions):
    def build(app):
        orders = app.table("orders", value="json").map(lambda owner: (owner, Decimal("1.10")))
        users = app.table("users", value="json").map(lambda number: {number})
        orders.join(users, both, on=lambda order: order[0]).map(summary).to("out")
        return ("out",)

    script = [("orders", "ann", "k", 1), *(("users", number, "ann", number) for number in range(2, 12))]
    found = drive(build, script, "restarts", dict.fromkeys(("orders", "users"), partitions))
    assert last_values(found["out"]) == {"k": summary([("ann", Decimal("1.10")), {11}])}


@pytest.mark.parametrize("partitions", [1, 2])
def test_outputs_have_no_type_tags(cluster, partitions):
    app = Streams(cluster, "app")
    payments = app.stream("in", value=Payment)
    totals = payments.group_by(lambda payment: "k").aggregate("total", sum_(col.paid_amount))
    totals.to("totals")
    totals.filter(lambda total: True).to_stream().repartition(2, "again").map(str).to("strings")
    payments.map(lambda payment: ("a", {1: 2})).repartition(2, "plain").to("pairs")
    payments.map(col.paid_amount).to_table("table").to("table")
    payments.group_by_key().aggregate("keys", last(lambda payment: {(1, 2): 3})).map(len).to("lengths")
    with TopologyDriver(app, {"in": partitions}) as driver:
        driver.send("in", Payment(Decimal("1.10")), key="k")
        topics = ("totals", "strings", "pairs", "table", "lengths")
        found = [record.value for topic in topics for record in driver.records(topic)]
    assert found == [b'"1.10"', b"1.10", b'["a",{"1":2}]', b'"1.10"', b"1"]


def test_counts_are_read_correctly_after_repartitioning():
    def build(app):
        counts = app.stream("in", value="json").group_by_key().count("n")
        counts.to_stream().repartition(2).map(col + 1).to("out")
        return ("out",)

    assert drive(build, [("in", 1, "k", 0)])["out"] == [("k", 2)]


@pytest.mark.parametrize(
    "step",
    [
        lambda stream: stream.group_by_key().aggregate("s", last()),
        lambda stream: stream.group_by(lambda value: "all").aggregate("s", collect()),
        lambda stream: stream.group_by_key().window(session("1m")).aggregate("s", last()),
        lambda stream: stream.to_table("s"),
        lambda stream: stream.join(stream, within="1m"),
    ],
    ids=["aggregate", "partials", "session", "table", "join"],
)
def test_unsupported_value_is_an_error_of_its_record(cluster, step):
    app = Streams(cluster, "app")
    step(app.stream("in", value="json").map(lambda number: number or object()))
    with TopologyDriver(app, {"in": 2}) as driver:
        for number in (1, 0, 2):
            driver.send("in", number, key=str(number), partition=0, run=False)
        with pytest.raises(StreamProcessingError, match=r"record 1 of in-0.*type object is not supported"):
            driver.run()


def test_decimals_and_times_that_were_stored_as_strings_resume(cluster):
    class Sale(msgspec.Struct):
        price: Decimal
        at: datetime

    def run(price, day):
        value = msgspec.json.encode(Sale(Decimal(price), datetime(2026, 1, day)))
        cluster.producer().send("in", value, key=b"k").result()
        app = Streams(cluster, "app")
        sales = app.stream("in", value=Sale).group_by_key()
        sales.aggregate("s", n=count(), total=sum_(col.price), mean=average(col.price), at=max_(col.at))
        app.run(stop_at_end=True)
        return app.store("s")["k"]

    cluster.create_topic("in")
    run("1.10", 9)
    write_recorded(cluster, "app", {MANIFEST: None})  # those releases wrote none
    cluster.producer().send(
        "app-s-changelog", b'[1,"1.10",["1.10",1],"2026-01-09T00:00:00"]', key=b"k"
    ).result()
    assert run("2.20", 3) == {
        "n": 2,
        "total": Decimal("3.30"),
        "mean": Decimal("1.65"),
        "at": datetime(2026, 1, 9),
    }


@pytest.mark.parametrize("checkpoints", [False, True])
@pytest.mark.parametrize("store", ["memory", "disk"])
def test_state_may_exceed_the_record_size_limit(store, checkpoints, monkeypatch):
    if checkpoints:
        monkeypatch.setattr(checkpoint, "LEAST_RECORDS", 1)

    def run(*sizes):
        with cluster.producer() as producer:
            producer.send_many("in", [(b"k", b"%d" % size) for size in sizes])
        app = Streams(cluster, "app", store=store)
        strings = app.stream("in", key="str", value="json").map(lambda size: "x" * size or None)
        strings.to_table("latest")
        strings.group_by_key().aggregate("all", collect())
        app.run(stop_at_end=True)
        return len(app.store("latest").get("k", "")), list(map(len, app.store("all")["k"]))

    with streamlog.open(":memory:", message_max_bytes=10_000) as cluster:
        cluster.create_topic("in")
        assert run(1_200_000) == run() == (1_200_000, [1_200_000])
        assert run(20_000) == run() == (20_000, [1_200_000, 20_000])
        assert run(0) == run() == (0, [1_200_000, 20_000])
        with cluster.consumer(stop_at_end=True) as consumer:
            consumer.assign([("app-latest-changelog", 0)])
            consumer.seek_to_beginning()
            latest = {record.key: record.value for record in consumer}
        assert any(key.startswith(PREFIX) for key in latest) and not any(latest.values())


def test_large_partials_are_repartitioned_in_pieces(cluster, monkeypatch):
    monkeypatch.setattr(partial_codec, "PARTIAL_BYTES_MAX", 1_000)
    names = [f"visitor-{number % 700:020}" for number in range(1_000)]
    cluster.create_topic("visits", partitions=2)
    with cluster.producer(value_serializer="json") as producer:
        producer.send_many("visits", [(None, {"day": "monday", "name": name}) for name in names])
    cluster.sql("CREATE STREAM visits (day STRING, name STRING)")
    sizes, pieces = [], partial_codec.PartialCodec.pieces

    def measured(self, partial):
        found = pieces(self, partial)
        sizes.extend(len(msgspec.msgpack.encode(piece)) for piece in found)
        return found

    monkeypatch.setattr(partial_codec.PartialCodec, "pieces", measured)
    cluster.sql(
        "CREATE TABLE names AS SELECT day, HISTOGRAM(name) AS h, COUNT(*) AS n FROM visits GROUP BY day"
    )
    assert [tuple(row) for row in cluster.sql("SELECT h, n FROM names")] == [(Counter(names), 1_000)]
    assert 0 < max(sizes) <= 1_000


def test_repartitioned_list_is_joined_once_per_batch(cluster, monkeypatch):
    joins, join = [], aggregates.Aggregates.updated
    monkeypatch.setattr(aggregates.Aggregates, "updated", lambda *given: joins.append(1) or join(*given))
    app = Streams(cluster, "app")
    app.stream("in", value="json").group_by(lambda number: "all").aggregate("s", collect())
    with TopologyDriver(app, {"in": 2}) as driver:
        for number in range(200):
            driver.send("in", number, timestamp=number, partition=0, run=False)
        driver.advance("1m")
        assert driver.store("s")["all"] == list(range(200))
    assert len(joins) < 100
