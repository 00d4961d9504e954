"""A resent dead letter reaches only the branch that failed."""

import pytest

from streamlog import Streams, col, count, max_
from streamlog.connectors import resend
from streamlog.testing import read_records
from tests.streams.scenes import KEYS, send, written

REPEATS = "results of the resent record"


def strict(fare):
    return int(fare["cents"])


def lenient(fare):
    return int(fare["cents"].rstrip("c"))


def one(fare):
    return 1


@pytest.fixture(autouse=True)
def fares(cluster):
    send(cluster, "fares", [(KEYS[n % 4], {"cents": "5c" if n in (2, 5) else "5"}) for n in range(8)])


def run(cluster, build, parse):
    app = Streams(cluster, "taxi", dead_letters="dead")
    build(app, app.stream("fares", key="str", value="json"), parse)
    app.run(stop_at_end=True)
    return app


def retry(cluster, build, parse=lenient):
    """Resend the letters, and return the number of records in each output."""
    resend(cluster, cluster.topic("dead"))
    run(cluster, build, parse)
    return {topic: len(written(cluster, topic)) for topic in "xyz" if topic in cluster.topics}


def fork(app, fares, parse):
    fares.map(one).to("x")
    fares.map(parse).to("y")


SHAPES = {
    "fork": fork,
    "after a repartitioning": lambda app, s, f: fork(app, s.repartition(3), f),
    "before a repartitioning": lambda app, s, f: (s.repartition(3).to("x"), s.map(f).repartition(2).to("y")),
    "both fail": lambda app, s, f: (s.map(f).to("x"), s.map(f).to("y")),
    "before the fork": lambda app, s, f: fork(app, s.map(f), one),
    "one output": lambda app, s, f: (s.map(one).to("x"), s.map(f).to("x")),
    "merged": lambda app, s, f: s.map(f).merge(s.map(one)).to("x"),
    "event time": lambda app, s, f: (s.to("x"), app.stream("fares", value="json", timestamp=f).to("y")),
    "whole batch": lambda app, s, f: (s.to("x"), s.batches(lambda batch: [*map(f, batch.records)]).to("y")),
}


@pytest.mark.parametrize("shape", SHAPES)
def test_each_branch_gets_each_record_once_even_if_a_retry_fails(cluster, shape, caplog):
    run(cluster, SHAPES[shape], strict)
    assert sum(retry(cluster, SHAPES[shape], strict).values()) < 16
    assert retry(cluster, SHAPES[shape]) in ({"x": 8, "y": 8}, {"x": 16})
    assert REPEATS not in caplog.text and not any(record.headers for record in read_records(cluster, "x"))


@pytest.mark.parametrize(
    ("edited", "expected", "is_reported"),
    [
        (lambda app, s, f: (s.filter(one).map(f).map(abs).to("y"), s.to("x")), {"x": 8, "y": 8}, False),
        (lambda app, s, f: (s.to("x"), s.map(f).to("z")), {"x": 8, "y": 6, "z": 2}, False),
        (lambda app, s, f: (s.to("z"), fork(app, s, f)), {"x": 8, "y": 8, "z": 0}, False),
        (lambda app, s, f: s.to("x"), {"x": 10, "y": 6}, True),
    ],
    ids=["reordered", "output renamed", "branch added", "branch removed"],
)
def test_branch_is_found_after_edits(cluster, edited, expected, is_reported, caplog):
    run(cluster, fork, strict)
    assert (retry(cluster, edited), REPEATS in caplog.text) == (expected, is_reported)


@pytest.mark.parametrize(("step", "expected"), [("map(lenient)", (8, False)), ("map(other)", (9, True))])
def test_letter_of_an_earlier_release_is_matched_by_its_step(cluster, step, expected, caplog):
    run(cluster, fork, lenient)
    about = {"topic": "fares", "partition": "0", "offset": "0", "group": "taxi", "step": step}
    with cluster.producer() as producer:
        headers = [(f"__streams.errors.{name}", text.encode()) for name, text in about.items()]
        producer.send("dead", b'{"cents": "5c"}', key=b"d", headers=headers)
    assert (retry(cluster, fork), REPEATS in caplog.text) == ({"x": expected[0], "y": 9}, expected[1])


def test_step_that_cannot_be_bypassed_is_reported(cluster, caplog):
    def build(app, fares, parse):
        fares.flat_map(lambda fare: [fare, {"cents": "1"}]).map(parse).to("x")

    run(cluster, build, strict)
    retry(cluster, build)
    assert "passes through flat_map" in caplog.text


@pytest.mark.parametrize("shape", ["after the store", "flat_map"])
def test_record_that_would_count_twice_returns_to_the_dead_letters(cluster, shape):
    def build(app, fares, parse):
        if shape == "flat_map":
            fares = fares.flat_map(lambda fare: [fare, {"cents": "1"}]).filter(lambda fare: parse(fare))
        totals = fares.group_by_key().aggregate("n", n=count(), cents=max_(col.cents))
        (totals if shape == "flat_map" else totals.to_stream().filter(parse)).to("x")

    before = dict(run(cluster, build, strict).store("n").items())
    letters = len(read_records(cluster, "dead"))
    resend(cluster, "dead")
    app = run(cluster, build, lenient)
    assert app.store("n") == before
    returned = read_records(cluster, "dead")
    assert (
        len(returned) == 2 * letters
        and sum("would count twice" in str(each.headers) for each in returned) == letters
    )
    app.reset("n")
    assert sum(row["n"] for row in app.store("n").values()) == (16 if shape == "flat_map" else 8)


def test_only_the_failed_side_of_a_union_gets_the_record(cluster):
    cluster.sql("CREATE STREAM fares (id STRING KEY, cents STRING)")
    suffixes = [""]
    cluster.sql.function(lambda text: int(text.rstrip(suffixes[-1])), name="parse_cents", returns="INT")
    cluster.sql("""CREATE STREAM x WITH (dead_letters='dead') AS
        SELECT 1 AS n FROM fares UNION ALL SELECT parse_cents(cents) AS n FROM fares""")
    assert cluster.sql("SELECT SUM(n) FROM x")[0][0] < 48
    suffixes.append("c")
    resend(cluster, "dead")
    assert cluster.sql("SELECT SUM(n) FROM x")[0][0] == 48
