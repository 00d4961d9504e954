"""A benchmark cannot write to the application's own clusters."""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

import streamlog
import streamlog.aio
from streamlog.errors import BenchmarkError
from streamlog.testing import benchmark_pipeline
from tests.support.backend_kinds import KINDS, cluster_of_kind, committed

REJECTED = "must not write made-up records to topic"


def declare(cluster):
    return cluster.declare_topic("receipts", key=str, value=str, table=True, partitions=2)


def measure(handler, **options):
    return benchmark_pipeline(handler, str, backlog=10, warmup=1, repeats=1, **options)


def in_new_thread(call):
    with ThreadPoolExecutor(1) as pool:
        pool.submit(call).result()


def caught(call):
    with suppress(Exception):
        call()


WRITES = {
    "write": lambda topic, producer: topic.write("a", key="k"),
    "send": lambda topic, producer: producer.send("receipts", b"a", key=b"k"),
    "send with headers": lambda topic, producer: producer.send(topic, "a", key="k", headers={"h": "1"}),
    "send_many": lambda topic, producer: producer.send_many(topic, [("k", "a")]),
    "send_columns": lambda topic, producer: producer.send_columns("receipts", [b"a"], [b"k"]),
    "new thread": lambda topic, producer: in_new_thread(lambda: topic.write("a", key="k")),
    "caught": lambda topic, producer: caught(lambda: topic.write("a", key="k")),
    "update": lambda topic, producer: topic.update("k", lambda value: value + "a"),
}


@pytest.mark.parametrize("kind", KINDS)
def test_first_write_fails_the_benchmark_and_is_not_stored(kind, tmp_path):
    with cluster_of_kind(kind, tmp_path) as cluster, cluster.producer() as producer:
        receipts = declare(cluster)
        for number, (name, write) in enumerate(WRITES.items()):
            if (kind, name) == ("kafka", "update"):
                continue
            receipts.write("real", key="k")
            producer.send("receipts", b"real", key=b"k").result()
            with pytest.raises(BenchmarkError, match=f"{REJECTED} 'receipts'"):
                measure(lambda _, write=write: write(receipts, producer) and None, on_error="skip")
            producer.flush()
            assert [record.value for record in committed(cluster, "receipts")] == [b"real"] * (2 * number + 2)


def test_event_stores_and_scheduled_jobs_are_guarded(tmp_path):
    with streamlog.open(tmp_path, sync="off") as cluster:
        events = cluster.event_store("events", partitions=2)
        jobs = cluster.share_group("jobs", [cluster.declare_topic("mail", value=str, partitions=2)])
        events.append(b"k", [b"real"])
        jobs.schedule("mail", b"real", delay="1h")
        for write in (
            lambda _: events.append(b"k", [b"a"]),
            lambda _: jobs.schedule("mail", b"a", delay="1h"),
        ):
            with pytest.raises(BenchmarkError, match=REJECTED):
                measure(write)
        assert (len(committed(cluster, "events")), len(list(jobs.scheduled()))) == (1, 1)


@pytest.mark.parametrize("shared", [False, True])
def test_handler_that_opens_the_directory_itself(tmp_path, shared):
    def confirm(record):
        with streamlog.open(tmp_path, shared=shared) as cluster, cluster.producer() as producer:
            producer.send(declare(cluster), "made up", key="k")

    with streamlog.open(tmp_path) as cluster:
        declare(cluster)
    with pytest.raises(BenchmarkError, match=REJECTED):
        measure(confirm)
    with streamlog.open(tmp_path) as cluster:
        assert not committed(cluster, "receipts")


def test_async_handler(tmp_path):
    async def confirm(record):
        async with streamlog.aio.open(tmp_path, sync="off") as cluster:
            await (await declare(cluster)).write("made up", key="k")

    with streamlog.open(tmp_path, sync="off") as cluster:
        declare(cluster).write("real", key="k")
        with pytest.raises(BenchmarkError, match=REJECTED):
            measure(confirm)
        assert [record.value for record in committed(cluster, "receipts")] == [b"real"]


def test_thread_that_was_already_running_may_write(tmp_path):
    with streamlog.open(tmp_path, sync="off") as cluster:
        receipts, started, written = declare(cluster), threading.Event(), threading.Event()
        service = threading.Thread(
            target=lambda: (started.wait(60), receipts.write("real", key="k"), written.set())
        )
        service.start()
        measure(lambda _: started.set() or written.wait(60))
        service.join()
        assert receipts.get("k") == "real"


def test_temporary_clusters_and_the_advice_of_the_error_work(tmp_path, streamlog_path):
    with streamlog.open(tmp_path) as real, streamlog.open(":memory:") as memory:
        declare(real).write("real", key="k")
        with cluster_of_kind("kafka", ":memory:") as remote:
            topics = [declare(memory), declare(streamlog.open(streamlog_path, shared=True)), declare(remote)]
            measure(
                lambda _: [topic.write("a", key="k") for topic in topics],
                setup=lambda trial: topics.append(declare(trial)),
            )
        measure(lambda _: "a", output=real.declare_topic("results", value=str, partitions=2))
        assert [record.value for record in declare(real).read()] == ["real"]
        assert not committed(real, "results")
