"""Commands and the pytest plugin show named warnings, and can silence them or make them errors."""

import subprocess
import sys

import pytest

import streamlog

TESTS = """
def test_first(streamlog_cluster):
    streamlog_cluster.consumer_group("g", ["missing"]).consumer().close()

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
    assert summary[3].endswith("[topic-missing]")


@pytest.mark.parametrize(
    ("before", "after", "is_printed"),
    [
        ([], [], True),
        (["--ignore-warnings", "partitions-added-with-lag"], ["--ignore-warnings", "topic-missing"], False),
        ([], ["--ignore-warnings=topic-missing,partitions-added-with-lag"], False),
    ],
)
def test_command_prints_a_warning_unless_it_is_ignored(tmp_path, before, after, is_printed):
    with streamlog.open(tmp_path / "streamlog-data") as cluster, cluster.producer() as producer:
        cluster.create_topic("prices", partitions=2)
        cluster.consumer_group("shop", ["prices"]).reset_offsets("earliest")
        producer.send("prices", b"1", key=b"tea")
    done = python(tmp_path, "streamlog", *before, "topics", "alter", "prices", "--partitions", "4", *after)
    assert done.returncode == 0
    assert done.stderr.endswith("[partitions-added-with-lag]\n") if is_printed else done.stderr == ""
