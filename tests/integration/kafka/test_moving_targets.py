"""Moving to the clusters that teams have: replicated, older, or not set up for share groups."""

import os
import socket
import subprocess
import sys
from contextlib import closing, contextmanager
from http.client import HTTPConnection

import pytest

import streamlog
from benchmarks import jars
from benchmarks.harness import UnavailableError
from benchmarks.kafka_brokers import ARTIFACT, kafka_brokers, restart_brokers
from streamlog import Streams
from streamlog.client.services.internals import backend_of
from streamlog.errors import StreamlogError
from tests.integration.moved_shop import predicted_mirror, remaining_jobs, send, values

SECONDS = 120
SMALL = {
    "group.initial.rebalance.delay.ms": 0,
    "offsets.topic.num.partitions": 3,
    "share.coordinator.state.topic.num.partitions": 3,
    "transaction.state.log.num.partitions": 3,
}
WEB = """
import os, streamlog
cluster = streamlog.connect(os.environ["LOGS"], shared=True)
orders = cluster.declare_topic("orders", key=str, value=int, partitions=3)
cluster.create_topic("mails", partitions=3, exist_ok=True)
cluster.share_group("postman", "mails")
producer = cluster.producer()

def app(environ, start_response):
    number = int(environ["PATH_INFO"][1:])
    orders.write(number, key=f"customer-{number % 6}")
    producer.send("mails", b"%d" % number, partition=number % 3).result()
    start_response("200 OK", [])
    return []
"""


@contextmanager
def brokers(folder, count, options, version=jars.KAFKA_VERSION):
    """Yield the URL and the processes of a new cluster."""
    pytest.importorskip("confluent_kafka", reason="needs the extra `kafka`")
    if not jars.are_fetched(ARTIFACT, version) and "CI" not in os.environ:
        pytest.skip(f"fetch the jars with `python -m benchmarks.kafka_brokers {version}`")
    processes = []
    try:
        with kafka_brokers(folder, count, SMALL | options, processes, version) as servers:
            yield f"kafka://{servers}", processes
    except UnavailableError as error:
        pytest.skip(str(error))


@contextmanager
def web_server(folder, url):
    """Run the application under `gunicorn --preload`, and yield a function that places orders."""

    def order(numbers):
        for number in numbers:
            with closing(HTTPConnection(*listening.getsockname(), timeout=SECONDS)) as connection:
                connection.request("POST", f"/{number}")
                assert connection.getresponse().status == 200

    (folder / "web.py").write_text(WEB)
    with socket.create_server(("127.0.0.1", 0)) as listening:
        command = f"gunicorn web:app --preload -w 2 -t 0 --graceful-timeout {2 * SECONDS} -b fd://{listening.fileno()}"
        with subprocess.Popen(
            [sys.executable, "-m", *command.split()],
            cwd=folder,
            env={**os.environ, "LOGS": url, "HOME": str(folder)},
            pass_fds=[listening.fileno()],
            stderr=subprocess.PIPE,
            text=True,
        ) as server:
            try:
                yield order
            finally:
                server.terminate()
                print(log := server.communicate(timeout=SECONDS)[1])
    assert server.returncode == 0 and log.count("Worker exiting") == 2 and "SIGSEGV" not in log


def work(url, mailed):
    """Run the queue and the pipeline to their end, and return the number of orders of each customer."""
    with streamlog.connect(url, shared=True) as cluster:
        cluster.share_group("postman", "mails").run(
            lambda job: mailed.append(int(job.value)), stop_at_end=True
        )
        app = Streams(cluster, "usage")
        app.stream("orders", key="str", value="json").group_by_key().count("n").to("counts")
        app.run(stop_at_end=True)
        return [int(count) for count in dict(values(cluster, "counts")).values()]


@pytest.mark.posix("fork")
def test_preloaded_application_moves_to_three_brokers_and_outlives_one(tmp_path):
    pytest.importorskip("gunicorn")
    home, mailed = str(tmp_path / "data"), []
    with web_server(tmp_path, home) as order:
        order(range(6))
        assert work(home, mailed) == [1] * 6
        order(range(6, 12))
    with brokers(tmp_path, 3, {"default.replication.factor": 3, "min.insync.replicas": 2}) as (
        url,
        processes,
    ):
        with streamlog.connect(url) as target:
            assert predicted_mirror(home, target).left_behind == ()
            assert {len(topic.partitions[0].replicas) for topic in backend_of(target).topics.values()} == {3}
            assert {target.topic(name).config["min.insync.replicas"] for name in target.topics} == {"2"}
        with web_server(tmp_path, url) as order:
            order(range(12, 18))
            processes[0].terminate()
            order(range(18, 24))
            processes[0].wait(SECONDS)
            order(range(24, 30))
        assert work(url, mailed) == [5] * 6
        assert sorted(mailed) == list(range(30))
        with streamlog.connect(url) as target:
            assert sorted(int(value) for _, value in values(target, "orders")) == list(range(30))
            topics = backend_of(target).topics.values()
            assert {partition.leader for topic in topics for partition in topic.partitions} == {2, 3}


@pytest.fixture
def source():
    with streamlog.open(":memory:", sync="off") as cluster:
        send(cluster, "jobs", range(4))
        cluster.share_group("jobs", "jobs", record_lock_duration_ms=300_000, delivery_count_limit=20)
        cluster.create_topic("small", config={"segment.bytes": 1_000})  # Kafka 4 needs 1 MiB
        cluster.event_store("accounts")
        cluster.schemas.register("small-value", '"string"')
        app = Streams(cluster, "app")
        app.stream("jobs", key="str").group_by_key().count("n").to("counts")
        app.run(stop_at_end=True)
        yield cluster


@pytest.mark.parametrize("version", ["3.9.1", "4.1.2"])
def test_dry_run_predicts_an_older_kafka(source, tmp_path, version):
    with brokers(tmp_path, 1, {}, version) as (url, _), streamlog.connect(url) as target:
        report = streamlog.mirror(source, target, dry_run=True)
        with pytest.raises(StreamlogError, match=r"is not moved: .*need Apache Kafka 4\.4"):
            streamlog.mirror(source, target)
        assert report.moved == ("application 'app'", "the schemas of 1 subject")
        events, *options, queue = report.left_behind
        assert events.startswith("event store") and queue.endswith("need Apache Kafka 4.4")
        assert ["segment.bytes" in note for note in options] == ([] if version < "4" else [True])
        with pytest.raises(StreamlogError, match=r"need Apache Kafka 4\.4"):
            target.share_group("jobs", "jobs")


def test_dry_run_names_the_settings_that_make_a_queue_move(source, tmp_path):
    factor = "share.coordinator.state.topic.replication.factor"
    with brokers(tmp_path, 1, {factor: 3}) as (url, processes):

        def notes_with(settings):
            if settings:
                with (tmp_path / "kafka-1.properties").open("a") as properties:
                    properties.writelines(f"{name}={value}\n" for name, value in settings.items())
                restart_brokers(url.removeprefix("kafka://"), processes)
            with streamlog.connect(url) as target:
                report = streamlog.mirror(source, target, dry_run=True)
                if any(item.startswith("queue") for item in report.moved):
                    predicted_mirror(source, target)
                return [note for note in report.left_behind if note.startswith("queue")]

        [note] = notes_with({})
        assert f"set {factor} " in note
        limits = {
            "group.share.max.delivery.count.limit": 21,
            "group.share.max.record.lock.duration.ms": 300_000,
        }
        assert all(name in note for name, note in zip(limits, notes_with({factor: 1}), strict=True))
        assert notes_with(limits) == []
        with streamlog.connect(url) as target:
            assert len(remaining_jobs(target, "jobs")) == 4
