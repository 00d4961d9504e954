"""Scheduled jobs with movers in several processes, or on several connections."""

import os
import subprocess
import sys

import pytest

import streamlog
from streamlog.client.scheduling.schedule import schedule_of
from streamlog.client.services.locks import lock_holder
from streamlog.core.share.schedule_topic import schedule_name
from tests.client.scheduling.jobs import WAIT_MS, numbers
from tests.support.waiting import until

pytestmark = pytest.mark.long

MOVER = """
import sys, streamlog
from streamlog.client.scheduling import schedule, transfer
transfer.JOBS_MAX = 1
schedule.schedule_of(streamlog.open(sys.argv[1], shared=True), "g").start()
print(flush=True)
sys.stdin.read()
"""


def test_killed_movers_neither_lose_nor_repeat_jobs(tmp_path):
    children = {}
    try:
        for _ in range(5):  # the first one owns the directory
            child = subprocess.Popen(
                [sys.executable, "-c", MOVER, tmp_path], stdin=subprocess.PIPE, stdout=subprocess.PIPE
            )
            children[child.pid] = child
            child.stdout.readline()
        with streamlog.open(tmp_path, shared=True) as cluster:
            cluster.create_topic("jobs", 2)
            schedule = schedule_of(cluster, "g")
            for start in range(0, 500, 100):
                for number in range(start, start + 100):
                    schedule.add("jobs", b"%d" % number, delay=0)
                until(lambda: schedule.status().count < 100, seconds=60)
                victim = children[lock_holder(tmp_path, schedule_name("g")).pid]
                victim.kill()
                victim.wait()
            schedule.start()
            schedule.move_due(WAIT_MS)
            assert numbers(cluster) == list(range(500))
    finally:
        for child in children.values():
            child.kill()
            child.communicate()


@pytest.mark.filterwarnings("ignore::DeprecationWarning")
def test_forked_child_has_its_own_schedule(tmp_path):
    with streamlog.open(tmp_path, shared=True) as cluster:
        cluster.create_topic("jobs", 2)
        inherited = schedule_of(cluster, "g")
        stop = inherited.start()
        inherited.add("jobs", b"1", delay=0)
        inherited.move_due(WAIT_MS)
        if not (child := os.fork()):
            try:
                stop()
                schedule = schedule_of(cluster, "g")
                schedule.start()
                schedule.add("jobs", b"2", delay=0)
                schedule.move_due(WAIT_MS)
                os._exit(schedule is inherited)
            finally:
                os._exit(2)
        assert os.waitpid(child, 0)[1] == 0
        assert numbers(cluster) == [1, 2]


def check_takeover(url):
    with streamlog.connect(url) as first, streamlog.connect(url) as second:
        first.create_topic("jobs", 2)
        one, other = schedule_of(first, "g"), schedule_of(second, "g")
        stop = one.start()
        other.add("jobs", b"9", delay="1h")
        for number, change in enumerate((other.start, stop, bool)):
            other.add("jobs", b"%d" % number, delay=0)
            other.move_due(WAIT_MS)
            assert numbers(second) == list(range(number + 1))
            change()
        assert (first.topics, first.groups, one.status().count) == (["jobs"], [], 1)
        one.delete()
        assert other.status().count == 0


def test_movers_take_over_through_the_kafka_protocol():
    pytest.importorskip("confluent_kafka")
    with streamlog.open(":memory:") as cluster:
        check_takeover(f"kafka://127.0.0.1:{cluster.listen().port}")
