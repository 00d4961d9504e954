"""`process`, timers and `batches`: declaration order, headers, async functions and failures."""

import asyncio

import msgspec
import pytest

from streamlog import Record, Streams, aggregate_with
from streamlog.errors import ConfigError, StreamProcessingError
from streamlog.testing import TopologyDriver
from tests.streams.driving import WAYS, drive


def seen(record, state):
    state[record.key] = record.timestamp


def add_timer(app):
    @app.every("10s", store="last-seen")
    def silent(now_ms, state):
        for sensor in state:
            if now_ms - state[sensor] > 15_000:
                yield sensor, "silent"

    silent.to("alarms")


def add_process(app):
    app.stream("readings", key="str").process(seen, store="last-seen")


@pytest.mark.parametrize("partitions", [1, 3])
@pytest.mark.parametrize("order", [(add_timer, add_process), (add_process, add_timer)])
def test_timer_shares_the_store_of_a_process_declared_in_either_order(cluster, order, partitions):
    app = Streams(cluster, "app")
    app.stream("others", value="json").map(str).to(
        "texts"
    )  # the parent of a timer until a process declares its store
    for add in order:
        add(app)
    with TopologyDriver(app, {"readings": partitions}) as driver:
        driver.send("readings", b"1", key="roof", timestamp=0)
        driver.send("readings", b"1", key="cellar", timestamp=12_000)
        driver.advance("10s")
        assert driver.read("alarms") == []
        driver.advance("10s")
        assert driver.read("alarms") == [("roof", "silent")]


def test_timer_can_have_its_own_store(cluster):
    app = Streams(cluster, "app")
    app.stream("readings")

    @app.every("10s", store="ticks")
    def tick(now_ms, state):
        state["n"] = state.get("n", 0) + 1
        return "n", state["n"]

    tick.to("ticks")
    with TopologyDriver(app) as driver:
        driver.send("readings", b"")
        for _ in range(3):
            driver.advance("10s")
        assert driver.read("ticks") == [("n", 1), ("n", 2), ("n", 3)] and driver.store("ticks")["n"] == 3


def test_a_timer_cannot_feed_its_own_store(cluster):
    app = Streams(cluster, "app")
    app.stream("readings")
    ticks = app.every("10s", store="ticks")(lambda now_ms, state: now_ms)
    with pytest.raises(ConfigError, match=r"use another store name"):
        ticks.merge(ticks).process(seen, store="ticks")


def ticking(cluster, fails_at_ms, **options):
    """Return an application whose timer fails once, and a list of the times of its calls."""
    app, called = Streams(cluster, "app", **options), []
    app.stream("in")

    @app.every("10s")
    def tick(now_ms):
        called.append(now_ms)
        if now_ms == fails_at_ms and called.count(now_ms) == 1:
            raise ValueError("once")
        return now_ms

    tick.to("ticks")
    return app, called


def test_tick_is_repeated_after_its_batch_fails(cluster):
    app, called = ticking(cluster, fails_at_ms=20_000)
    with TopologyDriver(app) as driver:
        driver.advance("10s")
        with pytest.raises(StreamProcessingError, match=r"timer tick failed at 20000 ms, in partition 0"):
            driver.advance("10s")
        driver.advance("15s")
        assert [value for _, value in driver.read("ticks")] == [10_000, 20_000, 30_000]
    assert called == [10_000, 20_000, 20_000, 30_000]


def test_failed_first_tick_is_repeated(cluster):
    app, _ = ticking(cluster, fails_at_ms=10_000)
    with TopologyDriver(app) as driver:
        with pytest.raises(StreamProcessingError):
            driver.advance("10s")
        driver.advance("1s")
        assert [value for _, value in driver.read("ticks")] == [10_000]


@pytest.mark.parametrize("time", ["wall", "stream"])
def test_timer_fires_only_for_the_last_intervals_of_a_long_gap(cluster, time):
    """The computer was suspended, or a record from 1970 precedes a current one."""
    app, called = Streams(cluster, "app"), []
    app.stream("in")
    app.every("10s", time=time)(called.append)
    with TopologyDriver(app) as driver:
        driver.send("in", b"", timestamp=0)
        driver.advance("10000d")
        driver.send("in", b"", timestamp=10_000 * 86_400_000)
        assert called == list(range(10_000 * 86_400_000 - 9_990_000, 10_000 * 86_400_000 + 1, 10_000))


def test_timers_follow_on_error(cluster):
    judged = []
    app, called = ticking(
        cluster, 10_000, on_error=lambda record, error: judged.append((record.timestamp, str(error)))
    )
    with TopologyDriver(app) as driver:
        driver.advance("20s")
        assert [value for _, value in driver.read("ticks")] == [20_000]
    assert called == [10_000, 20_000]
    assert judged == [(10_000, "once")]


def halved(cluster, **options):
    app = Streams(cluster, "app", **options)
    app.stream("in", value="json").batches(lambda batch: [12 // value for value in batch.records]).to("out")
    return app


def test_the_error_of_a_batch_names_the_record(cluster):
    with TopologyDriver(halved(cluster)) as driver:
        for value in (1, 2, 0, 3):
            driver.send("in", value, run=False)
        with pytest.raises(
            StreamProcessingError, match=r"record 2 of in-0 failed in batches.*ZeroDivisionError"
        ):
            driver.run()


def test_batches_skips_only_the_records_that_fail(cluster):
    with TopologyDriver(halved(cluster, on_error="skip", dead_letters="bad")) as driver:
        for value in (0, 1, 2, 0, 3, 0):
            driver.send("in", value, run=False)
        driver.run()
        assert [value for _, value in driver.read("out")] == [12, 6, 4]
        assert len(driver.read("bad")) == 3


@pytest.mark.parametrize("remembered", ["ab", "a"], ids=["changed last", "changed before"])
def test_expired_value_stays_expired_after_a_restart(remembered):
    def once(record, state):
        if record.value not in state:
            if record.value in remembered:
                state.put(record.value, 1, ttl="10s")
            return record.value

    def build(app):
        app.stream("in", value="str").process(once, store="seen").to("out")
        return ("out",)

    script = [("in", value, b"k", at_ms) for value, at_ms in [("a", 0), ("b", 20_000), ("a", 5_000)]]
    for way in WAYS[::4]:
        for seed in range(4):
            assert [value for _, value in drive(build, script, way, seed=seed)["out"]] == ["a", "b", "a"], way


def test_wall_clock_does_not_expire_values(cluster):
    """A TTL is in stream time, even for a timer that uses the wall clock."""
    app = Streams(cluster, "app")

    def seen(record, state):
        state.put(record.key, record.timestamp, ttl="1m")

    app.stream("in", key="str").process(seen, store="seen")

    @app.every("10s", store="seen")
    def known(now_ms, state):
        state["looked"] = 1
        return ("known", sorted(state))

    known.to("out")
    with TopologyDriver(app) as driver:
        driver.send("in", b"x", key="a", timestamp=1_000)
        driver.advance("1h")
        driver.send("in", b"x", key="b", timestamp=2_000)
        driver.advance("10s")
        assert driver.read("out")[-1] == ("known", ["a", "b", "looked"])


TRACE = (("trace", b"1"),)


@pytest.mark.parametrize(
    ("function", "expected"),
    [
        (lambda record: record.headers[0][1], TRACE),
        (lambda record: [("other", b"x")], TRACE),
        (lambda record: record, TRACE),
        (lambda record: Record(value=b"x"), TRACE),
        (lambda record: Record(value=b"x", headers={"own": b"2"}), (("own", b"2"),)),
        (lambda record: Record(value=b"x", headers=[]), ()),
        (lambda record: msgspec.structs.replace(record, headers=()), ()),
    ],
)
def test_process_outputs_keep_the_input_headers_unless_they_have_their_own(cluster, function, expected):
    cluster.create_topic("in")
    cluster.producer().send("in", b"x", key=b"k", headers=TRACE).result()
    app = Streams(cluster, "app")
    app.stream("in").process(function).to("out")
    app.run(stop_at_end=True)
    assert [tuple(record.headers) for record in cluster.topic("out")[0].read()] == [expected]


def test_invalid_output_headers_are_an_error_of_the_record(cluster):
    app = Streams(cluster, "app")
    app.stream("in").process(lambda record: Record(value=b"x", headers=[("name", 5)])).to("out")
    with (
        TopologyDriver(app) as driver,
        pytest.raises(StreamProcessingError, match=r"record 0 of in-0.*header"),
    ):
        driver.send("in", b"x")


def test_process_accepts_the_output_of_a_timer(cluster):
    app = Streams(cluster, "app")
    app.stream("in")
    app.every("10s")(lambda now_ms: now_ms).process(lambda record: record.value + 1).to("out")
    with TopologyDriver(app) as driver:
        driver.advance("10s")
        assert driver.read("out") == [(None, 10_001)]


def test_async_functions_are_awaited(cluster):
    async def total(record, state):
        await asyncio.sleep(0)
        state["total"] = state.get("total", 0) + record.value
        return state["total"]

    async def report(now_ms, state):
        yield "total", state["total"]

    async def doubled(batch):
        return [2 * value for value in batch.records]

    async def add(result, value):
        return result + value

    app = Streams(cluster, "app")
    numbers = app.stream("in", key="str", value="json")
    numbers.process(total, store="total").to("totals")
    app.every("10s", store="total")(report).to("reports")
    numbers.batches(doubled).to("doubled")
    numbers.group_by_key().reduce(add, "reduced")
    numbers.group_by_key().aggregate("folded", aggregate_with(int, add))
    with TopologyDriver(app) as driver:
        driver.send("in", 2, key="k")
        driver.send("in", 3, key="k")
        driver.advance("10s")
        assert driver.read("totals") == [("k", 2), ("k", 5)]
        assert driver.read("reports") == [("total", 5)]
        assert driver.read("doubled") == [("k", 4), ("k", 6)]
        assert driver.store("reduced")["k"] == driver.store("folded")["k"] == 5
