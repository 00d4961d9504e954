"""`Retry(counts=False)` in queues and groups."""

import logging
import re
from datetime import UTC, datetime, timedelta, timezone

import pytest

import streamlog
from streamlog import Retry
from streamlog.client.services.internals import runtime_of
from streamlog.errors import ConfigError
from streamlog.testing import Simulation, read_records
from tests.client.groups.runners import opened, run, send
from tests.support.backend_kinds import KINDS, cluster_of_kind, skip_without_kafka_queues

COUNTS = [False, False, True, False, False, True]
"""With one retry, the record is given up at the last of these."""


def failing(calls, note=lambda record: record):
    def handle(record):
        calls.append(note(record))
        raise Retry(after="20ms", counts=COUNTS[len(calls) - 1])

    return handle


@pytest.mark.parametrize("kind", KINDS)
def test_job_keeps_its_attempt_and_its_delay(kind, tmp_path):
    if kind == "kafka":
        skip_without_kafka_queues()
    with cluster_of_kind(kind, tmp_path) as cluster:
        tasks = cluster.declare_topic("tasks", value=int, partitions=2)
        tasks.write(1)
        jobs = cluster.share_group("work", [tasks], dead_letters="dead", delivery_count_limit=2)
        calls = []
        clock = runtime_of(cluster).clock
        jobs.run(failing(calls, lambda job: (job.delivery_count, clock.wall_ms())), stop_at_end=True)
        assert [count for count, _ in calls] == [1, 1, 1, 2, 2, 2]
        assert calls[2][1] - calls[0][1] >= 40
        assert [job.attempts for job in jobs.failed()] == [2]


@pytest.mark.parametrize("way", ["run", "process", "aio run", "aio process", "batches"])
def test_record_keeps_its_attempt(way):
    with opened() as cluster:
        send(cluster, 1, [1])
        calls = []
        options = {"retries": 1, "dead_letters": "dead"}
        if way == "batches":
            cluster.consumer_group("g", "orders").run_batches(failing(calls), stop_at_end=True, **options)
        else:
            run(way, cluster, failing(calls), **options)
        [letter] = read_records(cluster, "dead")
        assert len(calls) == len(COUNTS)
        assert ("__connect.errors.attempts", b"2") in letter.headers


def delays_in(caplog):
    return [float(seconds) for seconds in re.findall(r"(?:retried in|postponed for) (\S+) s", caplog.text)]


@pytest.mark.parametrize("way", [*KINDS, "run", "process", "aio run", "aio process", "batches"])
def test_uncounted_retries_back_off_without_lengthening_counted_ones(way, tmp_path, caplog):
    caplog.set_level(logging.INFO, "streamlog.consumer")
    counts = [False, False, False, True, False, True, False]

    def handle(record):
        if counts:
            raise Retry("too many requests", counts=counts.pop(0))

    options = {"retries": 2, "backoff": "2ms", "max_backoff": "100ms"}
    if way == "kafka":
        skip_without_kafka_queues()
    with cluster_of_kind(way, tmp_path) if way in KINDS else opened() as cluster:
        cluster.create_topic("orders", partitions=2, exist_ok=True)
        send(cluster, 1, [1])
        if way in KINDS:
            cluster.share_group("work", ["orders"]).run(handle, stop_at_end=True, **options)
        elif way == "batches":
            cluster.consumer_group("g", "orders").run_batches(handle, stop_at_end=True, **options)
        else:
            run(way, cluster, handle, **options)
    assert delays_in(caplog) == [0.002, 0.004, 0.008, 0.002, 0.032, 0.004, 0.1]
    levels = [record.levelname for record in caplog.records if "too many requests" in record.getMessage()]
    assert (levels.count("INFO"), levels.count("WARNING"), caplog.text.count("failed")) == (5, 2, 2)


def test_backoff_of_a_job_continues_after_a_restart(tmp_path, caplog):
    caplog.set_level(logging.INFO, "streamlog.consumer")

    def handle(job):
        jobs.stop()
        raise Retry(counts=False)

    for number in range(3):
        with streamlog.open(tmp_path, sync="off") as cluster:
            tasks = cluster.declare_topic("tasks", value=int, partitions=2)
            if not number:
                tasks.write(1)
            jobs = cluster.share_group("work", [tasks])
            jobs.run(handle, backoff="1ms")
    assert delays_in(caplog) == [0.001, 0.002, 0.004]


NOW = datetime(2031, 11, 6, 8, 49, tzinfo=UTC)


@pytest.mark.parametrize("reader", ["share_group", "consumer_group"])
@pytest.mark.parametrize(
    ("after", "seconds"),
    [
        ("7", 7),
        (" 1.5 ", 1.5),
        (".25", 0.25),
        ("-3", 0),
        ("2s", 2),
        ("Thu, 06 Nov 2031 08:49:37 GMT", 37),
        ("Thursday, 06-Nov-31 08:49:37 GMT", 37),
        ("Thu Nov  6 08:49:37 2031", 37),
        ("Sun, 06 Nov 1994 08:49:37 GMT", 0),
        ((NOW + timedelta(seconds=9)).astimezone(timezone(timedelta(hours=2))), 9),
    ],
)
def test_after_takes_any_retry_after_header(reader, after, seconds):
    simulation = Simulation()
    simulation.clock.set_wall_ms(round(1000 * NOW.timestamp()))
    calls_ms = []

    def handle(record):
        calls_ms.append(simulation.clock.wall_ms())
        if len(calls_ms) == 1:
            raise Retry(after=after, counts=False)

    with opened(simulation) as cluster:
        send(cluster, 1, [1])
        getattr(cluster, reader)("work", ["orders"]).run(handle, stop_at_end=True)
    assert calls_ms[1] - calls_ms[0] == pytest.approx(1000 * seconds, abs=100)


@pytest.mark.parametrize("after", ["", "soon", "nan", "1e3", "1,5", "9" * 30, datetime(2031, 1, 1), True])
def test_invalid_after_is_rejected(after):
    with pytest.raises(ConfigError, match=r"seconds|time zone"):
        Retry(after=after)


def test_counts_must_be_a_bool():
    with pytest.raises(ConfigError, match="counts"):
        Retry(counts="no")
