"""Commands and the pytest plugin show named warnings, and can silence them or make them errors."""

import subprocess
import sys

import pytest

import streamlog

TESTS = """
def test_first(streamlog_cluster):
    topic = streamlog_cluster.create_topic("t")
    group = streamlog_cluster.consumer_group("g", [topic])
    group.reset_offsets()
    topic.write(b"missed")
    topic.write(b"read")
    topic[0].delete_records(1)
    group.run(id, stop_at_end=True)

def test_second(streamlog_cluster):
    test_first(streamlog_cluster)

def test_clean(streamlog_cluster):
    pass
"""


def python(directory, *words):
    return subprocess.run(
        [sys.executable, "-m", *words], cwd=directory, capture_output=True, text=True, timeout=120
    )


@pytest.mark.parametrize(
    ("flags", "outcome"), [([], "3 passed"), (["--streamlog-strict", "-n", "1"], "2 failed, 1 passed")]
)
def test_plugin_lists_each_test_that_causes_a_warning(tmp_path, flags, outcome):
    (tmp_path / "test_shop.py").write_text(TESTS)
    output = python(tmp_path, "pytest", "-q", "-p", "pytest_streamlog", *flags).stdout
    assert output.splitlines()[-1].startswith(outcome)
    summary = output.rpartition("= streamlog warnings =")[2].splitlines()
    assert summary[1:3] == ["test_shop.py::test_first", "test_shop.py::test_second"]
    assert summary[3].endswith("[records-missed]")


@pytest.mark.parametrize(
    ("before", "after", "is_printed"),
    [
        ([], [], True),
        (["--ignore-warnings", "records-missed"], ["--ignore-warnings", "failed-jobs-kept"], False),
        ([], ["--ignore-warnings=failed-jobs-kept,records-missed"], False),
    ],
)
def test_command_prints_a_warning_unless_it_is_ignored(tmp_path, before, after, is_printed):
    with streamlog.open(tmp_path / "streamlog-data") as cluster, cluster.producer() as producer:
        cluster.create_topic("prices", partitions=2)
        cluster.consumer_group("shop", ["prices"]).reset_offsets("earliest")
        for value in b"1", b"2":
            producer.send("prices", value, partition=1).result()
        cluster.topic("prices")[1].delete_records(1)
    done = python(tmp_path, "streamlog", *before, "consume", "prices", "--group", "shop", *after)
    assert done.returncode == 0
    assert done.stderr.endswith("[records-missed]\n") if is_printed else done.stderr == ""
