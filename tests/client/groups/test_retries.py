"""Retries, backoff and dead letters in `group.run` and `cluster.process`, blocking and with asyncio."""

import asyncio
import re
from collections import Counter
from datetime import timedelta

import pytest

import streamlog
import streamlog.aio
from streamlog import connectors
from streamlog.client.groups import pacing
from streamlog.client.groups.error_policy import ErrorPolicy
from streamlog.errors import (
    ConfigError,
    InvalidRecordError,
    InvalidTopicError,
    SchemaRegistryUnavailableError,
)

WAYS = ("run", "process", "process at least once", "aio run", "aio process")


@pytest.fixture
def path(tmp_path):
    with streamlog.open(tmp_path, sync="off") as cluster:
        cluster.create_topic("in")
        cluster.create_topic("out")
        with cluster.producer() as producer:
            for value in (b"1", b"2", b"3", b"4"):
                producer.send("in", value, key=b"k" + value, headers=[("trace", value)])
    return tmp_path


@pytest.fixture
def opened(path):
    with streamlog.open(path, sync="off") as cluster:
        yield cluster


def run(way, cluster, handler, **options):
    options = {"stop_at_end": True, "backoff": 0, **options}

    async def run_async():
        async with streamlog.aio.open(cluster.path, sync="off") as other:
            group = other.consumer_group("g", ["in"])
            if way == "aio run":
                return await group.run(handler, **options)
            return await other.process(group, handler, to="out", **options)

    if way.startswith("aio"):
        return asyncio.run(run_async())
    group = cluster.consumer_group("g", ["in"])
    if way == "run":
        return group.run(handler, **options)
    return cluster.process(group, handler, to="out", exactly_once=way == "process", **options)


def committed(cluster, topic):
    with cluster.consumer(isolation_level="read_committed", stop_at_end=True) as consumer:
        consumer.assign([(topic, 0)])
        consumer.seek((topic, 0), 0)
        return list(consumer)


def failing(times):
    """Return a handler that fails `times[value]` times for a value, and the list of its calls."""
    calls = []

    def handle(record):
        calls.append(record.value)
        if calls.count(record.value) <= times.get(record.value, 0):
            raise ValueError(f"attempt {calls.count(record.value)}")
        return b"done"

    return handle, calls


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("interval_ms", [0, 10**9])
def test_record_is_retried_in_order_and_then_becomes_a_dead_letter(opened, way, interval_ms, monkeypatch):
    monkeypatch.setattr(pacing, "INTERVAL_MS_MAX", interval_ms)
    handle, calls = failing({b"2": 2, b"3": 99})
    report = run(way, opened, handle, retries=2, dead_letters="dead")
    assert calls == [b"1", b"2", b"2", b"2", b"3", b"3", b"3", b"4"]
    assert (report.records, report.skipped) == (4, 1)
    assert opened.consumer_group("g").offsets() == {("in", 0): 4}
    (letter,) = committed(opened, "dead")
    headers = {name.removeprefix("__connect.errors."): value for name, value in letter.headers}
    assert (letter.key, letter.value) == (b"k3", b"3")
    assert int(headers.pop("timestamp")) <= int(headers.pop("time")) == letter.timestamp
    del headers["exception.stacktrace"]
    assert headers == {
        "attempts": b"3",
        "trace": b"3",
        "topic": b"in",
        "partition": b"0",
        "offset": b"2",
        "group": b"g",
        "exception.class.name": b"builtins.ValueError",
        "exception.message": b"attempt 3",
    }
    if "process" in way:
        assert [record.key for record in committed(opened, "out")] == [b"k1", b"k2", b"k4"]


@pytest.mark.parametrize("way", WAYS)
def test_last_error_is_raised_without_a_dead_letter_topic(opened, way):
    with pytest.raises(ValueError, match="attempt 2"):
        run(way, opened, failing({b"2": 99})[0], retries=1)
    assert opened.consumer_group("g").offsets() == {("in", 0): 1}


@pytest.mark.parametrize("way", WAYS)
def test_undeserializable_record_is_not_retried_and_letters_keep_their_bytes(opened, way):
    decoded = Counter()

    def decode(value):
        decoded[value] += 1
        return 6 // (int(value) - 1)

    handle, calls = failing({3: 99})
    run(way, opened, handle, retries=1, dead_letters="dead", value_deserializer=decode)
    assert calls == [6, 3, 3, 2]
    assert [letter.value for letter in committed(opened, "dead")] == [b"1", b"3"]


@pytest.mark.parametrize("way", WAYS)
def test_on_error_is_called_first_and_can_prevent_the_dead_letter(opened, way):
    def on_error(record, error):
        if record.value == b"3":
            raise KeyError("stop")

    with pytest.raises(KeyError):
        run(way, opened, failing({b"2": 9, b"3": 9})[0], on_error=on_error, dead_letters="dead")
    assert [letter.value for letter in committed(opened, "dead")] == [b"2"]
    assert opened.consumer_group("g").offsets() == {("in", 0): 2}


@pytest.mark.parametrize("way", ["run", "process"])
def test_stop_during_backoff_leaves_the_record_for_the_next_run(opened, way):
    def handle(record):
        if record.value == b"2":
            opened.consumer_group("g").stop()
            raise ValueError

    report = run(way, opened, handle, retries=5, backoff="1h", dead_letters="dead")
    assert (report.records, report.skipped) == (1, 0)
    assert opened.consumer_group("g").offsets() == {("in", 0): 1}
    assert committed(opened, "dead") == []


def test_stop_during_backoff_with_asyncio(path):
    async def main():
        async with streamlog.aio.open(path, sync="off") as cluster:
            group = cluster.consumer_group("g", ["in"])

            def handle(record):
                if record.value == b"2":
                    asyncio.get_running_loop().call_soon(group.stop)
                    raise ValueError

            await group.run(handle, retries=5, backoff="1h", dead_letters="dead")
            return await group.offsets()

    assert asyncio.run(main()) == {("in", 0): 1}


@pytest.mark.parametrize("way", ["run", "process"])
def test_largest_record_fits_in_a_dead_letter_and_can_be_resent(opened, way):
    large = bytes(1_048_400)
    with opened.producer() as producer:
        producer.send("in", large)
    handle, calls = failing({large: 1})
    run(way, opened, handle, dead_letters="dead")
    assert connectors.resend(opened, "dead").topics == {"in": 1}
    run(way, opened, handle, dead_letters="dead")
    assert calls.count(large) == 2


@pytest.mark.parametrize("way", WAYS)
def test_unavailable_registry_never_causes_a_dead_letter(opened, way, caplog):
    outages = [SchemaRegistryUnavailableError("the registry is down")]

    def decode(value):
        if outages:
            raise outages.pop()
        return value

    handle, calls = failing({})
    run(way, opened, handle, dead_letters="dead", value_deserializer=decode)
    assert calls == [b"1", b"2", b"3", b"4"]
    assert committed(opened, "dead") == [] and "waiting for the schema registry" in caplog.text


def test_pydantic_model_is_one_output(opened):
    pydantic = pytest.importorskip("pydantic")
    model = pydantic.create_model("Invoice", cents=(int, ...), paid=(bool, False))
    producer = {"value_serializer": lambda invoice: invoice.model_dump_json().encode()}
    run("process", opened, lambda record: model(cents=int(record.value)), producer=producer)
    assert committed(opened, "out")[0].value == b'{"cents":1,"paid":false}'


def test_output_that_the_broker_rejects_becomes_a_dead_letter(opened):
    opened.topic("out").alter_config({"cleanup.policy": "compact"})
    run("process", opened, lambda record: (None if record.value == b"2" else b"k", b"v"), dead_letters="dead")
    assert [letter.value for letter in committed(opened, "dead")] == [b"2"]
    assert len(committed(opened, "out")) == 3


@pytest.mark.parametrize("way", ["run", "process", "process at least once"])
def test_run_fails_without_committing_if_the_dead_letter_is_rejected(opened, way):
    opened.create_topic("dead", cleanup_policy="compact")
    with opened.producer() as producer:
        producer.send("in", b"no key")
    with pytest.raises(streamlog.StreamlogError) as raised:
        run(way, opened, failing({b"no key": 99})[0], dead_letters="dead")
    assert isinstance(raised.value, InvalidRecordError) or isinstance(
        raised.value.__cause__, InvalidRecordError
    )
    assert opened.consumer_group("g").offsets() == {("in", 0): 4}


@pytest.mark.parametrize("topics", [["in", "dead"], re.compile("in|dead")])
def test_group_must_not_read_its_own_dead_letters(opened, topics):
    with pytest.raises(ConfigError, match="its own dead letters"):
        opened.consumer_group("g", topics).run(print, dead_letters="dead")


@pytest.mark.parametrize(
    "options",
    [{"retries": -1}, {"retries": True}, {"backoff": -1}, {"backoff": float("nan")}, {"backoff": "soon"},
     {"dead_letters": 5}, {"dead_letters": "a b"}],
)  # fmt: skip
def test_invalid_arguments_are_rejected(opened, options):
    with pytest.raises((ConfigError, InvalidTopicError)):
        run("run", opened, print, **options)


@pytest.mark.parametrize(
    ("backoff", "delays_ms"),
    [(0.1, [100, 200, 400]), ("20s", [20_000, 40_000, 60_000]), (timedelta(minutes=2), [120_000] * 3)],
)
def test_backoff_doubles_up_to_a_minute(backoff, delays_ms):
    policy = ErrorPolicy("raise", 3, backoff)
    assert [policy.retry_delay_ms(OSError(), attempts) for attempts in (1, 2, 3, 4)] == [*delays_ms, None]
