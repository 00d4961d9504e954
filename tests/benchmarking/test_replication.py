"""Benchmarks on several brokers."""

import json

import pytest

from streamlog import Streams
from streamlog.errors import BenchmarkError, ConfigError
from streamlog.testing import BenchmarkResult, benchmark_pipeline


def measure(pipeline=bool, **options):
    return benchmark_pipeline(pipeline, lambda n: {"n": n}, backlog=50, warmup=10, repeats=1, **options)


@pytest.mark.parametrize("kind", ["handler", "process", "queue", "streams", "sql"])
def test_each_pipeline_runs_on_three_brokers(kind, tmp_path):
    app = Streams(tmp_path, "counts")
    app.stream("input", value="json").group_by(lambda row: row["n"] % 3).count("n").to("out")
    pipelines = {"streams": app, "sql": "SELECT n FROM input"}
    options = {"process": {"output": "out"}, "queue": {"queue": True}}
    result = measure(pipelines.get(kind, lambda record: record.value), brokers=3, **options.get(kind, {}))
    assert "3 brokers, 3 replicas, acks=all" in str(result)


def test_report_has_the_replicas_that_setup_chose():
    def setup(cluster):
        cluster.create_topic("input", replication_factor=2)

    with pytest.raises(BenchmarkError, match="pass brokers=3"):
        measure(setup=setup)
    assert measure(setup=setup, brokers=3).replicas == 2
    with pytest.raises(ConfigError):
        measure(brokers=0)


def test_baseline_without_brokers_has_one(tmp_path):
    path = tmp_path / "baseline.json"
    result = measure()
    result.save(path)
    saved = json.loads(path.read_text())
    del saved["replicas"], saved["acks"], saved["settings"]["brokers"], saved["settings"]["acks"]
    path.write_text(json.dumps(saved))
    assert BenchmarkResult.load(path) == result
