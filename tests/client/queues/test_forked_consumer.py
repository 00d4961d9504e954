"""A forked child leaves the jobs of an inherited consumer to its parent."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.posix("fork")

PROGRAM = """
import os, sys, streamlog
with streamlog.connect(sys.argv[1]) as cluster:
    topic = cluster.declare_topic("jobs", value=str, partitions=2)
    topic.write("resize")
    with cluster.share_group("workers", topic).consumer(stop_at_end=True) as consumer:
        for job in {jobs}:
            if (child := os.fork()) == 0:
                sys.exit(3)
            print(job.value, job.delivery_count, os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]), flush=True)
            consumer.acknowledge(job)
"""


@pytest.mark.parametrize("jobs", ["consumer", "consumer.poll(60)"])
def test_child_that_exits_during_a_job_reports_no_release(tmp_path, jobs):
    command = [
        sys.executable,
        "-W",
        "ignore::DeprecationWarning",
        "-c",
        PROGRAM.format(jobs=jobs),
        tmp_path / "data",
    ]
    found = subprocess.run(command, capture_output=True, text=True, timeout=120)
    assert (found.returncode, found.stdout, found.stderr) == (0, "resize 1 3\n", "")
