"""Benchmarks of async handlers, job queues and SQL, and the limits on their input."""

import asyncio
import time
from functools import partial
from math import inf

import pytest

from streamlog.benchmarking import figures, inputs
from streamlog.errors import BenchmarkError, ConfigError
from streamlog.testing import benchmark_pipeline

measure = partial(benchmark_pipeline, backlog=10, warmup=2, repeats=1)
ORDERS = [{"customer": f"c{number % 5}", "total": number} for number in range(12)]


@pytest.fixture(autouse=True)
def patient(monkeypatch):
    monkeypatch.setattr(figures, "JITTER_SECONDS", inf)


@pytest.mark.parametrize("options", [{}, {"output": "out"}, {"queue": True}], ids=str)
@pytest.mark.parametrize("is_wrapped", [False, True])
def test_async_handler_runs_in_one_event_loop(options, is_wrapped):
    loops, totals = set(), []

    async def handle(record):
        loops.add(asyncio.get_running_loop())
        totals.append(record.value["total"])
        await asyncio.sleep(0.01)

    handler = (lambda record: handle(record)) if is_wrapped else handle
    result = measure(handler, ORDERS, repeats=2, on_error="skip", value_deserializer="json", **options)
    assert 0 < result.records_per_second <= 100
    assert (len(loops), sorted(totals)) == (1, sorted([*range(12)] * 2))
    assert loops.pop().is_closed()


@pytest.mark.parametrize("load", [{}, {"backlog": None, "rate": 100, "seconds": 0.1}], ids=str)
def test_job_is_finished_only_after_its_retry(load):
    attempts = []

    def handle(job):
        attempts.append(job.delivery_count)
        if job.value == b"11" and job.delivery_count == 1:
            raise ValueError("try again")

    result = measure(handle, range(12), queue=True, workers=3, backoff=0.2, delivery_count_limit=3, **load)
    assert sorted(attempts) == [1] * 12 + [2]
    assert result.p99_ms >= 195 if load else result.records_per_second <= 52
    assert not any("idle" in note for note in result.notes)


@pytest.mark.parametrize("kind", ["blocking", "async", "wrapped"])
def test_batch_handler_gets_lists(kind):
    sizes = []

    def count(records):
        sizes.append(len(records))

    async def insert(records):
        count(records)

    handler = {"blocking": count, "async": insert, "wrapped": lambda records: insert(records)}[kind]
    measure(handler, ORDERS, batches=True, max_poll_records=4)
    assert (sum(sizes), max(sizes)) == (12, 4)


@pytest.mark.parametrize("options", [{"output": "out"}, {"queue": True}], ids=str)
def test_batches_are_only_for_consumer_groups(options):
    with pytest.raises(ConfigError, match="batches=True needs"):
        measure(print, ORDERS, batches=True, **options)


def test_idle_workers_are_reported():
    note = "there are 3 workers but only 2 partitions, so the others were idle; pass partitions=3"
    assert note in measure(print, ORDERS, workers=3).notes
    assert not any("workers" in note for note in measure(print, ORDERS, workers=2).notes)


def slow_function(cluster):
    cluster.sql.function(lambda total: time.sleep(0.01) or total, name="slow_total", returns="INT")


@pytest.mark.parametrize(
    "script",
    [
        "SELECT customer, SUM(slow_total(total)) AS total FROM orders GROUP BY customer",
        "CREATE STREAM orders (total INT); SELECT slow_total(total) AS total FROM orders EMIT CHANGES;",
        """CREATE STREAM sales (customer STRING, total INT) WITH (kafka_topic='orders');
        CREATE STREAM copies AS SELECT * FROM sales PARTITION BY customer;
        CREATE STREAM slowed AS SELECT slow_total(total) AS total FROM copies""",
    ],
    ids=["undeclared", "push", "chain"],
)
def test_sql_is_measured_up_to_its_last_query(script):
    result = measure(script, ORDERS, setup=slow_function)
    assert 0 < result.records_per_second <= 200  # the two partitions could be processed concurrently
    assert result.trials[0].steps


def test_sql_reports_the_values_that_it_cannot_read():
    script = "CREATE STREAM orders (total INT); CREATE STREAM copies AS SELECT * FROM orders"
    assert any("skipped 1 record" in note for note in measure(script, [*ORDERS[:6], b"{"]).notes)


@pytest.mark.parametrize(
    ("pipeline", "options", "message"),
    [
        ("python app.py", {}, "a command is a list"),
        ("CREATE STREAM orders (total INT)", {}, "needs a CREATE ... AS SELECT"),
        ("SELECT * FROM a JOIN b ON a.id = b.id", {}, "the queries read 'a', 'b'"),
        ("CREATE STREAM a (id INT); SELECT * FROM a", {"topic": "b"}, "no query reads the topic 'b'"),
        (print, {"queue": True, "output": "out"}, "queue=True needs a handler, and no output"),
    ],
)
def test_mistakes_are_explained(pipeline, options, message):
    with pytest.raises(ConfigError, match=message):
        measure(pipeline, ORDERS, **options)


def test_list_is_repeated_or_rejected_if_empty():
    seen = []
    result = measure(seen.append, [("a", "one"), b"two"])
    assert {(record.key, record.value) for record in seen} == {(b"a", b"one"), (None, b"two")}
    assert "the list has only 2 records, so the input was repeated" in result.notes
    with pytest.raises(BenchmarkError, match="the list has no records"):
        measure(print, [])


def test_backlog_is_limited_in_bytes(monkeypatch):
    monkeypatch.setattr(inputs, "BYTES_MAX", 1 << 20)
    created = []
    result = measure(id, lambda number: created.append(number) or bytes(1 << 16), backlog=None)
    assert result.settings.backlog == result.trials[0].records == 16
    assert len(created) == 2 + 16 + 1
    assert "only 16 of 10,000 records were sent, to stay within 1 MiB" in result.notes
