"""Periodic and cancelled jobs while three worker processes are killed with SIGKILL."""

import random
import subprocess
import sys
import time

import pytest

import streamlog
from tests.acceptance.shared_directory import PROGRESS_SECONDS_MAX, ROOT
from tests.client.scheduling.jobs import enqueued
from tests.support.waiting import until

pytestmark = pytest.mark.storm

EVERY_US = 100_000
WORKER = """
import os, sys, msgspec, streamlog
from streamlog.client.scheduling import transfer

def numbered(self, due, now_us, choose=transfer.Transfer.choose):
    '''Make each occurrence carry its due time, so that the test can tell them apart.'''
    return [
        job._replace(job=msgspec.structs.replace(job.job, key=b"%d" % job.entry.due_us)) if job.job else job
        for job in choose(self, due, now_us)
    ]

transfer.Transfer.choose = numbered
ran = os.open(sys.argv[2], os.O_WRONLY | os.O_APPEND)
with streamlog.open(sys.argv[1], shared=True) as cluster:
    jobs = cluster.share_group("g", ["jobs"], delivery_count_limit=1000)
    jobs.schedule("jobs", b"tick", id="tick", every="100ms")
    print(flush=True)
    jobs.run(lambda job: os.write(ran, job.value + b"\\n"), workers=2)
"""


@pytest.mark.parametrize("kills", [4, pytest.param(40, marks=pytest.mark.long)])
def test_occurrences_are_enqueued_once_and_cancelled_jobs_never_run(tmp_path, kills):
    path, ran, chance = tmp_path / "data", tmp_path / "ran", random.Random()
    ran.touch()
    with streamlog.open(path) as cluster:
        cluster.create_topic("jobs", 2)
    workers, was_cancelled = [], {}

    def start():
        command = [sys.executable, "-c", WORKER, path, ran]
        workers.append(subprocess.Popen(command, stdout=subprocess.PIPE, cwd=ROOT))
        assert workers[-1].stdout.readline()

    def race(jobs, count):
        """Cancel jobs at about the time at which they are due."""
        for _ in range(count):
            name = str(len(was_cancelled))
            jobs.schedule("jobs", name.encode(), id=name, delay=0)
            time.sleep(chance.uniform(0, 0.12))
            was_cancelled[name] = jobs.cancel(name)

    try:
        for _ in range(3):  # the first one owns the directory
            start()
        with streamlog.open(path, shared=True) as cluster:
            jobs = cluster.share_group("g", ["jobs"])
            for _ in range(kills):
                race(jobs, 5)
                victim = workers.pop(chance.randrange(3))
                victim.kill()
                victim.communicate()
                race(jobs, 5)
                start()
            until(
                lambda: len(set(was_cancelled.values())) == 2 or race(jobs, 1), seconds=PROGRESS_SECONDS_MAX
            )
            ticks = ran.read_text().count("tick")
            until(lambda: ran.read_text().count("tick") > ticks + 1, seconds=PROGRESS_SECONDS_MAX)
            assert jobs.cancel("tick")
            until(lambda: jobs.status().oldest_age is None, seconds=PROGRESS_SECONDS_MAX)
            records = enqueued(cluster)
    finally:
        for worker in workers:
            worker.kill()
            worker.communicate()
    occurrences = [int(record.key) for record in records if record.value == b"tick"]
    assert len(occurrences) == len(set(occurrences)) > 1
    assert len({due_us % EVERY_US for due_us in occurrences}) == 1  # no declaration has shifted them
    expected = sorted(name for name, result in was_cancelled.items() if not result)
    assert sorted(record.value.decode() for record in records if record.value != b"tick") == expected
    assert sorted(set(ran.read_text().split()) - {"tick"}) == expected
