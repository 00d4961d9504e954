"""A benchmark with a fault reports the longest pause, and the records that were lost or repeated."""

import sys
from threading import Event

import pytest

from streamlog import Streams
from streamlog.benchmarking import figures
from streamlog.benchmarking.faults import crash_input_leader, longest_pause, written_counts
from streamlog.cli import main
from streamlog.errors import BenchmarkError, ConfigError
from streamlog.testing import BenchmarkResult, benchmark_pipeline, wait_until

COPY = """
import os, sys, time
from confluent_kafka import Consumer, Producer
servers = {"bootstrap.servers": os.environ["KAFKA_BOOTSTRAP_SERVERS"]}
consumer, producer = Consumer({**servers, "group.id": "g", "auto.offset.reset": "earliest"}), Producer(servers)
consumer.subscribe(["input"])
while True:
    if (record := consumer.poll(0.1)) is not None and not record.error():
        while record.key().decode() in sys.argv[1:]:
            time.sleep(1)
        for _ in range({b"40": 0, b"41": 3}.get(record.key(), 1)):
            producer.produce("out", record.value(), record.key())
        producer.flush()
"""


@pytest.fixture(autouse=True)
def any_driver_delay(monkeypatch):
    monkeypatch.setattr(figures, "JITTER_SECONDS", 60)


def measure(pipeline, **options):
    load = {} if "rate" in options else {"backlog": 100}
    options = {"warmup": 10, "repeats": 1, "brokers": 3, "topic": "input", **load, **options}
    return benchmark_pipeline(pipeline, lambda n: {"n": n}, **options)


def copy(record):
    return record.value


async def copy_later(record):
    return record.value


def counting(**options):
    app = Streams(":memory:", "counts", **options)
    app.stream("input", value="json").group_by(lambda row: row["n"] % 3).count("n").to("out")
    return app


@pytest.mark.parametrize("load", [{}, {"rate": 200, "seconds": 0.5}], ids=["backlog", "rate"])
@pytest.mark.parametrize(
    ("pipeline", "options"),
    [
        (copy, {"output": "out"}),
        (copy_later, {"output": "out"}),
        (copy, {}),
        (copy_later, {}),
        (len, {"batches": True}),
        (copy, {"queue": True}),
        (counting, {}),
        ("SELECT n % 3 AS k, COUNT(*) AS c FROM input GROUP BY n % 3", {}),
    ],
    ids=["process", "aio_process", "run", "aio_run", "batches", "queue", "application", "sql"],
)
def test_crash_with_acks_all_loses_nothing(pipeline, options, load):
    clusters = []

    def fault(cluster):
        clusters.append(cluster)
        crash_input_leader(cluster, "input")

    result = measure(counting() if pipeline is counting else pipeline, fault=fault, **options, **load)
    (trial,) = result.trials
    assert (len(clusters), trial.records, trial.lost) == (1, 100, 0)
    assert trial.repeated == 0 or (callable(pipeline) and "output" not in options)
    assert trial.longest_pause_ms >= 0 and " ms, 0 lost, " in str(result)


def test_fault_is_called_in_each_trial_after_half_of_the_backlog():
    handled, seen, called = [], [], Event()

    def handle(record):
        if len(handled) == 10 + 90:
            assert called.wait(30)
        handled.append(record)

    def fault(cluster):
        seen.append(len(handled))
        called.set()

    def setup(cluster):
        handled.clear()
        called.clear()

    result = measure(handle, fault=fault, setup=setup, repeats=2, partitions=1, max_poll_records=10)
    assert len(seen) == 2 and all(60 <= count <= 100 for count in seen)
    assert [(trial.lost, trial.repeated) for trial in result.trials] == [(0, 0)] * 2
    assert "before the fault" not in str(result)


def lose_inputs(cluster):
    partition = cluster.topic("input")[0]
    leader = partition.leader
    cluster.network.partition({leader}, {0, 1, 2} - {leader})
    for _ in range(3):  # the producer has the earlier acknowledgements when it sends again
        end = partition.log_end_offset
        wait_until(lambda end=end: partition.log_end_offset > end)
    cluster.brokers[leader].crash()


@pytest.mark.parametrize("acks", [0, 1])
def test_lost_inputs_are_counted_and_not_awaited(acks):
    handled = []
    result = measure(lambda r: handled.append(r.value), rate=100, seconds=3, acks=acks, fault=lose_inputs)
    (trial,) = result.trials
    assert trial.lost == 310 - len(set(handled)) > 0 and trial.repeated == len(handled) - len(set(handled))
    assert trial.latency is not None


def test_lost_outputs_are_counted():
    is_waiting, is_isolated = Event(), Event()

    def copy_when_isolated(record):
        if record.offset == 90:
            is_waiting.set()
            assert is_isolated.wait(30)
        return record.value

    def fault(cluster):
        leader = cluster.topic("out")[0].leader
        assert is_waiting.wait(30)
        wait_until(lambda: cluster.topic("out")[0].high_watermark == 90)
        cluster.network.partition({leader}, {0, 1, 2} - {leader})
        is_isolated.set()
        wait_until(lambda: written_counts(cluster)["out"] == 91)  # its commit waits for the isolated broker
        cluster.brokers[leader].crash()

    options = {"output": "out", "exactly_once": False, "acks": 1, "max_poll_records": 1}
    (trial,) = measure(copy_when_isolated, fault=fault, partitions=1, **options).trials
    assert trial.lost == 1


def test_further_calls_of_a_handler_are_repeats():
    calls = []

    def handle(record):
        calls.append(record.value)
        if calls.count(b'{"n":70}') == 1 and record.value == b'{"n":70}':
            raise ValueError

    (trial,) = measure(handle, retries=1, fault=id).trials
    assert (trial.lost, trial.repeated, len(calls)) == (0, 1, 111)


def test_outputs_of_a_command_are_paired_after_a_failover():
    pytest.importorskip("confluent_kafka")

    def stop_leader(cluster):
        cluster.brokers[cluster.topic("input")[0].leader].stop()

    command = [sys.executable, "-c", COPY]
    result = measure(command, output="out", rate=50, seconds=1, fault=stop_leader, timeout=8)
    assert result.trials[0].lost == 1 and result.trials[0].repeated >= 2


def test_inputs_that_only_wait_after_a_fault_are_a_stall():
    pytest.importorskip("confluent_kafka")
    command = [sys.executable, "-c", COPY, "35"]
    with pytest.raises(BenchmarkError, match=r"stalled .* after the fault, 'input' still has"):
        measure(command, output="out", rate=50, seconds=0.6, fault=id, brokers=1, timeout=8)


def test_pause_is_the_longest_wait_of_a_partition_since_the_fault():
    finished = {0: 9.0, 1: 1.0, 2: 10.5, 3: 14.0, 4: 10.6, 5: 14.5}
    assert longest_pause([[0, 2, 4], [1, 3, 5]], finished, None, 10) == 4
    assert longest_pause([[0, 2, 4], [1, 3, 5]], finished, 1 / 4, 0) == 9  # 3 was due only at 12


def test_result_with_a_fault_is_saved_and_not_compared_with_one_without(tmp_path):
    result = measure(copy, fault=id, repeats=2, brokers=1)
    result.save(tmp_path / "result.json")
    assert BenchmarkResult.load(tmp_path / "result.json") == result
    plain = measure(copy, repeats=2, brokers=1)
    assert plain.trials[0].lost is None and "lost" not in str(plain)
    with pytest.raises(BenchmarkError, match="cannot compare fault=True"):
        result.compare(plain)


def test_bad_faults_are_reported():
    for fault in "crash", copy_later:
        with pytest.raises(ConfigError, match="invalid fault"):
            measure(copy, fault=fault)
    with pytest.raises(BenchmarkError, match="the fault failed: ZeroDivisionError"):
        measure(copy, fault=lambda cluster: 1 / 0)
    with pytest.raises(BenchmarkError):
        measure(copy, brokers=1, rate=50, seconds=2, timeout=2, fault=lambda c: c.brokers[0].crash())


def test_command_crashes_the_leader_of_its_input(tmp_path, capsys, monkeypatch):
    from streamlog.client.cluster.brokers import BrokerHandle

    program, crashed, crash = tmp_path / "program.py", [], BrokerHandle.crash
    program.write_text(
        "def handle(record): pass\n"
        "def setup(cluster): cluster.create_topic('first', 1); print('leader', cluster.create_topic('in')[0].leader)"
    )
    monkeypatch.setattr(BrokerHandle, "crash", lambda broker: crashed.append(broker.id) or crash(broker))
    words = ["perf", "pipeline", f"{program}:handle", "--from-file", str(program), "--crash-leader"]
    words += ["--topic", "in", "--setup", f"{program}:setup", "--backlog", "50", "--repeats", "1"]
    assert main(words) == 0
    out = capsys.readouterr().out
    assert f"leader {crashed[0]}\n" in out and "3 brokers" in out and "0 lost" in out
    assert main([*words, "--brokers", "1"]) == 2
    assert "another broker" in capsys.readouterr().err


@pytest.mark.parametrize(("seconds_each", "is_overloaded"), [(0, False), (0.04, True)])
def test_records_that_wait_for_the_outage_do_not_show_overload(seconds_each, is_overloaded):
    sent = [number / 50 for number in range(100)]
    times = [max(time + 0.3, number * seconds_each) for number, time in enumerate(sent)]
    finished = {number: time if time < 1 else time + 9 for number, time in enumerate(times)}
    assert figures.rate_figures_with_fault(50, sent, finished, 20).overloaded == is_overloaded


def test_retries_in_the_warm_up_are_not_repeated_by_the_fault():
    def handle(record):
        if record.value["n"] < 3:
            raise ValueError("not ready")

    options = {"retries": 2, "backoff": 0.001, "dead_letters": "dead", "value_deserializer": "json"}
    [trial] = measure(handle, fault=lambda cluster: None, **options).trials
    assert trial.repeated == 0
