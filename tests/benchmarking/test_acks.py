"""The `acks` with which a benchmark writes its input and the pipeline's outputs."""

from collections import defaultdict
from math import inf

import pytest

from streamlog import Streams
from streamlog.benchmarking import figures
from streamlog.client.producing.producer import Producer
from streamlog.errors import BenchmarkError, ConfigError
from streamlog.testing import BenchmarkResult, benchmark_pipeline, wait_until

ALL = -1


def measure(pipeline, **options):
    options = {"backlog": 50, "warmup": 10, "repeats": 1, "brokers": 3, **options}
    return benchmark_pipeline(pipeline, lambda n: {"n": n}, **options)


def copy(record):
    return record.value


async def copy_later(record):
    return record.value


def counting(**options):
    app = Streams(":memory:", "counts", **options)
    app.stream("input", value="json").group_by(lambda row: row["n"] % 3).count("n").to("out")
    return app


@pytest.fixture
def acks_of(monkeypatch):
    """Return the `acks` of the producers that have written to each topic."""
    seen = defaultdict(set)

    def watch(method):
        def watched(producer, topic, *arguments, **options):
            seen[getattr(topic, "name", topic)].add(producer.config.acks)
            return method(producer, topic, *arguments, **options)

        return watched

    for name in "send", "send_many", "send_columns":
        monkeypatch.setattr(Producer, name, watch(getattr(Producer, name)))
    return seen


@pytest.mark.parametrize("acks", [0, 1])
@pytest.mark.parametrize("exactly_once", [False, True])
@pytest.mark.parametrize("kind", ["handler", "async handler", "application"])
def test_acks_applies_to_outputs_that_are_not_transactional(kind, exactly_once, acks, acks_of):
    if kind == "application":
        result = measure(counting(exactly_once=exactly_once), acks=acks)
        assert [found for topic, found in acks_of.items() if topic.endswith("changelog")] == [{ALL}]
    else:
        handler = copy if kind == "handler" else copy_later
        result = measure(handler, output="out", exactly_once=exactly_once, acks=acks)
    assert acks_of["out"] == {ALL if exactly_once else acks}
    assert result.acks == str(acks) and f"3 replicas, acks={acks}" in str(result)
    scope = (
        "only to the input, because the outputs are transactional" if exactly_once else "to the input and the"
    )
    assert f"note: acks={acks} applies {scope}" in str(result)


@pytest.mark.parametrize(("acks", "number"), [("all", ALL), (-1, ALL), (1, 1), ("0", 0)])
def test_acks_applies_to_the_input(acks, number, acks_of, monkeypatch):
    monkeypatch.setattr(figures, "JITTER_SECONDS", inf)  # the driver may be late on a busy machine
    result = measure(bool, backlog=None, rate=10, seconds=1, acks=acks)
    assert acks_of["input"] == {number}
    assert any("applies only to the input" in note for note in result.notes) == (number != ALL)
    assert not any("backlog" in note for note in result.notes)


def test_report_says_that_a_backlog_is_transactional():
    assert "a backlog is released by a transaction with acks=all" in str(measure(bool, acks=1))


@pytest.mark.parametrize("kind", ["sql", "queue"])
def test_other_pipelines_run_with_a_weaker_acks(kind):
    result = measure("SELECT n FROM input", acks=0) if kind == "sql" else measure(bool, queue=True, acks=0)
    assert "acks=0 applies only to the input" in str(result)


@pytest.mark.parametrize("producer", [{"acks": 0}, {"config": {"acks": 0}}])
def test_acks_of_the_handlers_producer_is_obeyed(producer, acks_of):
    result = measure(copy, output="out", exactly_once=False, producer=producer, acks=1)
    assert acks_of["out"] == {0}
    assert "the option producer sets the acks of the output" in str(result)


def test_last_stage_is_awaited_although_its_input_is_not_replicated_yet():
    def slow_down_replication(cluster):
        """Give the topic two brokers of its own, so that the delay does not hold up commits as well."""
        cluster.create_topic("input")
        cluster.create_topic("out")
        cluster.consumer_group("first", ["input"]).reset_offsets("earliest")
        replicas = cluster.add_broker().id, cluster.add_broker().id
        between = cluster.create_topic("between")
        cluster.reassign(between, {0: replicas, 1: replicas})
        wait_until(lambda: all(partition.replicas == replicas for partition in between))
        cluster.network.delay(*replicas, ms=300)

    finished = []
    first, second = Streams(":memory:", "first", exactly_once=False), Streams(":memory:", "second")
    first.stream("input", value="json").to("between")
    second.stream("between", value="json").map(lambda row: finished.append(row["n"]) or row).to("out")
    result = measure([first, second], acks=1, setup=slow_down_replication)
    assert set(finished) == set(range(60))
    assert "except the transactional outputs of 'second'" in str(result)
    assert "still in the pipeline" not in str(result)


def test_only_results_with_equal_acks_are_compared(tmp_path):
    path = tmp_path / "baseline.json"
    weak = measure(bool, acks=1, brokers=1)
    weak.save(path)
    assert BenchmarkResult.load(path) == weak
    with pytest.raises(BenchmarkError, match="acks='all' with the baseline's acks='1'"):
        measure(bool, brokers=1).compare(path)


@pytest.mark.parametrize("acks", [2, "leader", True, None])
def test_invalid_acks_is_rejected(acks):
    with pytest.raises(ConfigError, match="acks"):
        measure(bool, acks=acks)
