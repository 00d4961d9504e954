"""`top`, `distinct`, `with_key=` and join conditions, compared with plain Python on seeded random input."""

import random
from collections import Counter
from dataclasses import dataclass
from decimal import Decimal
from unittest import mock

import pytest

from streamlog.errors import ConfigError
from streamlog.streams import Streams, col, session, tumbling
from streamlog.streams.running.engine import Engine
from streamlog.streams.steps.joins import stream_join
from streamlog.testing.topology import TopologyDriver
from tests.streams.driving import WAYS, drive, last_values

EVERY_WAY = pytest.mark.parametrize(("way", "partitions"), list(zip(WAYS, (1, 4, 1, 4, 1), strict=True)))


def bids(seed, count=60, deletes=0.0):
    """Return records in time order, with tied and missing prices."""
    rng = random.Random(seed)
    return [
        (
            "in",
            None
            if rng.random() < deletes
            else {"id": number, "item": rng.choice([1, 2, 3, None]), "price": rng.choice([None, *range(6)])},
            rng.choice("abcdefgh"),
            number * 100,
        )
        for number in range(count)
    ]


def largest(values, n, smallest=False):
    priced = [value for value in values if value["price"] is not None]
    return sorted(priced, key=lambda value: value["price"], reverse=not smallest)[:n]


def by_item(values, n, smallest=False):
    found = {
        str(item): largest([one for one in values if one["item"] == item], n, smallest)
        for item in (1, 2, 3, None)
    }
    return {item: some for item, some in found.items() if some}


@EVERY_WAY
def test_top_of_a_stream(way, partitions):
    def build(app):
        stream = app.stream("in", key="str", value="json")
        stream.group_by(col.item).top(3, by=col.price).to("items")
        stream.group_by_key().top(1, by=lambda bid: bid["price"], smallest=True).to("keys")
        stream.top(4, by=col.price).to("all")
        return ["items", "keys", "all"]

    script = bids(way, deletes=0.05)
    values = [value for _, value, _, _ in script if value]
    found = drive(build, script, way, {"in": partitions})
    assert last_values(found["items"]) == by_item(values, 3)
    assert last_values(found["all"]) == {"top": largest(values, 4)}
    own = {
        key: largest([value for _, value, other, _ in script if value and other == key], 1, True)
        for key in "abcdefgh"
    }
    assert last_values(found["keys"]) == {key: some for key, some in own.items() if some}


@EVERY_WAY
def test_top_of_a_table(way, partitions):
    def build(app):
        table = app.table("in", key="str", value="json")
        table.group_by(col.item).top(2, by=col.price).to("items")
        table.top(3, by=col.price).to("all")
        return ["items", "all"]

    script = bids(way, deletes=0.2)
    rows = dict(sorted(last_values((key, value) for _, value, key, _ in script).items()))
    found = drive(build, script, way, {"in": partitions})
    assert last_values(found["items"]) == by_item(rows.values(), 2)
    keys = {value["id"]: key for key, value in rows.items()}
    assert last_values(found["all"]) == {"top": [[keys[one["id"]], one] for one in largest(rows.values(), 3)]}


@EVERY_WAY
def test_top_in_windows(way, partitions):
    def build(app):
        stream = app.stream("in", key="str", value="json")
        stream.group_by(col.item).window(tumbling("2s")).top(2, by=col.id).to("items")
        stream.group_by_key().window(tumbling("2s")).count().top(2).to("busiest")
        return ["items", "busiest"]

    script, items, busiest = bids(way), {}, {}
    for start in (0, 2000, 4000):
        own = [(key, value) for _, value, key, time in script if start <= time < start + 2000]
        for item in {value["item"] for _, value in own}:
            key = f"{item}@{start}" if item else rf"\xff@{start}"
            items[key] = [value for _, value in reversed(own) if value["item"] == item][:2]
        counts = sorted(
            map(list, Counter(key for key, _ in own).items()), key=lambda pair: (-pair[1], pair[0])
        )
        busiest[f"top@{start}"] = counts[:2]
    found = drive(build, script, way, {"in": partitions})
    assert last_values(found["items"]) == items
    assert last_values(found["busiest"]) == busiest


@dataclass
class Offer:
    price: Decimal
    name: str


def test_top_keeps_types_and_can_be_queried():
    app = Streams(":memory:", "app")
    app.stream("in", key="str", value=Offer).group_by_key().top(2, by=col.price, store="best")
    app.table("rows", key="str", value=Offer).top(1, by=col.name, store="last")
    offers = [Offer(Decimal(price), name) for price, name in (("1.10", "ab"), ("3", "b"), ("2.5", "a"))]
    with TopologyDriver(app) as driver:
        for offer in offers:
            driver.send("in", offer, key="k")
            driver.send("rows", offer, key=offer.name)
            driver.restart()
        assert dict(driver.store("best")) == {"k": offers[1:]}
        assert dict(driver.store("last")) == {"top": [("b", offers[1])]}


@pytest.mark.parametrize("way", ["one by one", "all at once"])
@pytest.mark.parametrize("source", ["stream", "table"])
def test_stream_is_joined_with_the_top_at_its_time(way, source):
    def build(app):
        best = getattr(app, source)("in", key="str", value="json").group_by(lambda _: "k").top(1)
        app.stream("asks", value="json").join(best).to("out")
        return ["out"]

    script = [
        ("in", 1, "a", 1),
        ("asks", 0, "k", 2),
        ("in", 5, "b", 3),
        ("asks", 0, "k", 4),
        ("in", 9, "c", 5),
    ]
    assert drive(build, script, way)["out"] == [("k", [0, [1]]), ("k", [0, [5]])]


def test_value_that_cannot_be_compared_is_skipped_by_the_error_policy():
    def build(app):
        app.stream("in", key="str", value="json").top(2, by=col.price).to("out")
        return ["out"]

    script = [("in", value, "a", 1) for value in ({"price": [1]}, {}, {"price": {}}, {"price": [2]})]
    found = drive(build, script, "all at once", on_error="skip")
    assert last_values(found["out"]) == {"top": [{"price": [2]}, {"price": [1]}]}


@EVERY_WAY
def test_distinct(way, partitions):
    def build(app):
        stream = app.stream("in", key="str", value="json")
        stream.distinct(col.price, within="700ms").to("prices")
        stream.map(lambda bid: "long " * 10 + str(bid["item"])).distinct(within="forever").to("items")
        return ["prices", "items"]

    script, first_ms, prices = bids(way), {}, []
    for _, value, key, time in script:
        if value["price"] is None or time > first_ms.get(value["price"], -1000) + 700:
            first_ms[value["price"]] = time
            prices.append((key, value))
    found = drive(build, script, way, {"in": partitions})
    assert sorted(found["prices"], key=lambda pair: pair[1]["id"]) == prices
    assert sorted(found["items"]) == sorted(
        {(key, "long " * 10 + str(value["item"])) for _, value, key, _ in script}
    )


@pytest.mark.parametrize("partitions", [1, 3])
def test_distinct_keeps_records_as_they_are_and_frees_its_state(partitions):
    app = Streams(":memory:", "app")
    app.stream("in", value="json").distinct(col.id, within="1s", store="seen").to("out")
    with TopologyDriver(app, {"in": partitions}) as driver:
        for _ in range(2):
            driver.send("in", b'{"id":  1}', key="k", timestamp=7, headers=[("trace", b"x")])
        assert [(one.key, one.value, one.timestamp, one.headers) for one in driver.records("out")] == [
            (b"k", b'{"id":  1}', 7, (("trace", b"x"),))
        ]
        driver.restart()
        driver.advance("10s")
        driver.send("in", {"id": 2}, key="k", timestamp=5_000)
        driver.advance("10s")
        assert len(driver.store("seen")) == 1


def test_steps_can_see_the_key():
    async def tagged(key, value):
        return f"{key}={value}"

    async def twice(key, value):
        yield key
        yield value

    def build(app):
        stream = app.stream("in", key="json", value="json")
        stream.map(tagged, with_key=True, concurrency=2).to("mapped")
        stream.filter(lambda key, value: key == value, with_key=True).to("equal")
        stream.flat_map(twice, with_key=True).to("flat")
        stream.rekey(lambda key, value: key + value, with_key=True).peek(
            lambda *pair: seen.append(pair), with_key=True
        )
        counts = stream.group_by_key().window(tumbling("1s")).count()
        counts.filter(lambda key, n: key > 1, with_key=True).map(lambda key, n: key * n, with_key=True).to(
            "counts"
        )
        return ["mapped", "equal", "flat", "counts"]

    seen = []
    assert drive(build, [("in", 1, 1, 0), ("in", 5, 2, 0)]) == {
        "mapped": [(1, "1=1"), (2, "2=5")],
        "equal": [(1, 1)],
        "flat": [(1, 1), (1, 1), (2, 2), (2, 5)],
        "counts": [("2@0", 2)],
    }
    assert seen == [(2, 1), (7, 5)]


@EVERY_WAY
def test_joins_with_a_condition_and_without_a_time_limit(way, partitions):
    def is_less(left, right):
        return left % 5 < right % 5

    def build(app):
        left, right = (app.stream(topic, key="str", value="json") for topic in "LR")
        left.outer_join(right, within="30ms", grace="20ms", where=is_less, store="near").to("near")
        left.join(right, within="forever", where=is_less, store="all").to("all")
        return ["near", "all"]

    rng = random.Random(way)
    script = [(rng.choice("LR"), n, rng.choice("abc"), 100 + n * 10 - rng.randrange(20)) for n in range(50)]
    lefts, rights = ([record[1:] for record in script if record[0] == topic] for topic in "LR")
    pairs = [(a, b) for a in lefts for b in rights if a[1] == b[1] and is_less(a[0], b[0])]
    near = [(a[0], b[0]) for a, b in pairs if abs(a[2] - b[2]) <= 30]
    near += [(a[0], None) for a in lefts if all(a[0] != pair[0] for pair in near)]
    near += [(None, b[0]) for b in rights if all(b[0] != pair[1] for pair in near)]
    found = drive(
        build,
        [*script, *(("L", 4, f"end{n}", 10_000) for n in range(12))],
        way,
        dict.fromkeys("LR", partitions),
    )
    assert Counter(tuple(pair) for _, pair in found["all"]) == Counter((a[0], b[0]) for a, b in pairs)
    assert Counter(tuple(pair) for _, pair in found["near"]) == Counter(near)


@pytest.mark.parametrize("word", ["join", "outer_join"])
def test_join_results_do_not_depend_on_the_chunks_of_a_batch(monkeypatch, word):
    def build(app):
        left, right = (app.stream(topic, key="str", value="json") for topic in "LR")
        getattr(left, word)(right, within="30ms").to("out")
        return ["out"]

    rng = random.Random(1)
    script = [(rng.choice("LLR"), n, rng.choice("abc"), 100 + n * 10 - rng.randrange(60)) for n in range(80)]
    expected = drive(build, script, "all at once")
    monkeypatch.setattr(stream_join, "CHUNK_RECORDS", 3)
    monkeypatch.setattr(stream_join, "PAIRS_MAX", 2)
    assert drive(build, script, "all at once") == expected


@pytest.mark.parametrize("store", ["memory", "disk"])
def test_aborted_transaction_leaves_no_trace(store):
    def run(failures):
        app = Streams(":memory:", "app", store=store)
        stream = app.stream("in", key="str", value="json")
        stream.top(3, by=col.price).to("top")
        stream.to_table().top(2, by=col.price).to("rows")
        stream.distinct(col.price, within="500ms").to("distinct")
        stream.left_join(stream, within="300ms", where=lambda one, other: one["id"] < other["id"]).to("pairs")
        with TopologyDriver(app) as driver:
            for number, (topic, value, key, time) in enumerate(bids(1, 20)):
                driver.send(topic, value, key=key, timestamp=time, run=False)
                if number in failures:  # the results and changelogs have been sent when this fails
                    with (
                        mock.patch.object(Engine, "_with_progress", side_effect=OSError),
                        pytest.raises(OSError),
                    ):
                        driver.run()
                driver.run()
            return [driver.read(topic) for topic in ("top", "rows", "distinct", "pairs")]

    assert run(failures={0, 7, 8, 15}) == run(failures=())


def test_table_row_that_fails_the_condition_is_no_match():
    def build(app):
        stream, table = app.stream("in", value="json"), app.table("limits", value="json")
        stream.left_join(table, where=lambda amount, limit: amount <= limit).to("out")
        return ["out"]

    script = [("limits", 5, "a", 0), ("in", 3, "a", 1), ("in", 7, "a", 2), ("in", 1, "b", 3)]
    assert drive(build, script, "all at once")["out"] == [("a", [3, 5]), ("a", [7, None]), ("b", [1, None])]


@pytest.mark.parametrize(
    ("build", "message"),
    [
        (lambda stream: stream.top(0), "number of values"),
        (lambda stream: stream.top(3, by="price"), "did you mean `col.price`"),
        (lambda stream: stream.group_by_key().window(session("1s")).count().top(1), "own windows"),
        (lambda stream: stream.distinct(), "within='forever'"),
        (lambda stream: stream.map(lambda key, value: key), "with_key=True"),
        (lambda stream: stream.map(col.price, with_key=True), "function of the key and the value"),
        (lambda stream: stream.left_join(stream, within="forever"), "never emit an unmatched"),
        (lambda stream: stream.join(stream, within="1s", where=col.price), "function of both values"),
    ],
)
def test_invalid_arguments(build, message):
    with pytest.raises(ConfigError, match=message):
        build(Streams(":memory:", "app").stream("in", value="json"))
