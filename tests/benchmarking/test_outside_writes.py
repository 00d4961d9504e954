"""A benchmark reports writes to the application's own clusters."""

from __future__ import annotations

import pytest

import streamlog
from streamlog.testing import benchmark_pipeline, wait_until
from tests.support.backend_kinds import KINDS, cluster_of_kind
from tests.support.named_warnings import warnings_as_errors

NAME = "benchmark-writes-real-topic"


def declare(cluster):
    return cluster.declare_topic("receipts", value=str, partitions=2)


def measure(handler, **options):
    return benchmark_pipeline(handler, str, backlog=10, warmup=1, repeats=1, **options)


@pytest.mark.parametrize("kind", KINDS)
def test_warns_at_the_first_write(kind, tmp_path, caplog):
    with cluster_of_kind(kind, tmp_path) as cluster:
        receipts = declare(cluster)
        receipts.write("real")

        def confirm(record):
            receipts.write("made up")
            wait_until(lambda: NAME in caplog.text)

        assert "topic 'receipts'" in measure(confirm).notes[0]


@pytest.mark.parametrize("shared", [False, True])
def test_handler_that_opens_the_directory_itself(tmp_path, shared):
    def confirm(record):
        if record.value == b"5":
            with streamlog.open(tmp_path, shared=shared) as cluster, cluster.producer() as producer:
                producer.send(declare(cluster), "made up")

    with warnings_as_errors(NAME):
        measure(confirm)


def test_temporary_clusters_cause_no_warning(tmp_path, streamlog_path):
    with streamlog.open(tmp_path) as real, streamlog.open(":memory:") as memory, warnings_as_errors():
        declare(real).write("real")
        topics = [declare(memory), declare(streamlog.open(streamlog_path, shared=True))]
        measure(
            lambda _: [topic.write("a") for topic in topics],
            setup=lambda trial: topics.append(declare(trial)),
        )
        measure(lambda _: "a", output=declare(real))
        assert [record.value for record in declare(real).read()] == ["real"]
