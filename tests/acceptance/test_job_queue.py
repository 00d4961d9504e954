"""A share group loses and repeats no finished job while its worker processes are killed with SIGKILL."""

import random
import signal
import subprocess
import sys
import time

import pytest

import streamlog
from streamlog.testing import read_records
from streamlog.testing.queue_checkers import JobsFinishOnce, ScheduledOnce
from tests.acceptance.queue_worker import DEAD_LETTERS, DELIVERY_LIMIT, JOBS, is_drained, queue_of
from tests.acceptance.shared_directory import PROGRESS_SECONDS_MAX, ROOT
from tests.support.waiting import until

pytestmark = pytest.mark.storm


class Trial:
    """A directory with a queue, and the processes that work on it."""

    def __init__(self, place):
        self.place, self.path, self.started = place, place / "data", []
        (place / "notes").touch()

    def enqueue(self, jobs):
        with streamlog.open(self.path) as cluster, cluster.producer() as producer:
            queue_of(cluster)
            for number, job in enumerate(jobs):
                producer.send(JOBS, job, partition=number % 2)

    def start(self, role, mode="shared"):
        command = [sys.executable, "-m", "tests.acceptance.queue_worker", role, str(self.place), mode]
        self.started.append(subprocess.Popen(command, stdin=subprocess.PIPE, cwd=ROOT))
        return self.started[-1]

    def notes(self, event, process=None):
        """Return the job and the time of each event of one kind, without the lines that a kill truncated."""
        lines = (self.place / "notes").read_bytes().splitlines()
        return [
            (job, int(at))
            for pid, kind, job, at in (line[:-1].split() for line in lines if line.endswith(b";"))
            if kind == event.encode() and (process is None or int(pid) == process.pid)
        ]

    def jobs(self, event):
        return [job for job, _ in self.notes(event)]

    def wait_for(self, event, process, count=1):
        def has_happened():
            assert process.poll() is None, "a worker ended by itself"
            return len(self.notes(event, process)) >= count or time.sleep(0.02)

        until(has_happened, f"a worker has not reported {event!r}", PROGRESS_SECONDS_MAX / 20)
        return process

    def check(self):
        """Compare the notes with the topics, and return the dead jobs."""
        with streamlog.open(self.path) as cluster:
            assert is_drained(queue_of(cluster))
            jobs, letters = read_records(cluster, JOBS), read_records(cluster, DEAD_LETTERS)
        with streamlog.open(self.path, mode="r") as cluster:
            assert cluster.verify().is_sound
        assert set(self.jobs("sent")) <= {job.value for job in jobs}
        finishing, schedule = JobsFinishOnce(), ScheduledOnce()
        for job, at in self.notes("accepted"):
            finishing.on_accepted(job, at)
        for job, at in self.notes("delivered"):
            finishing.on_delivered(job, at)
        for job in self.jobs("handled"):
            finishing.on_handled(job)
        for job, due_ms in self.notes("scheduling"):
            schedule.on_scheduling(job, due_ms)
        for job in self.jobs("scheduled"):
            schedule.on_scheduled(job)
        schedule.on_drained(jobs)
        finishing.on_drained(jobs, letters)
        return [letter.value for letter in letters]


@pytest.fixture
def trial(tmp_path):
    yield (trial := Trial(tmp_path))
    for process in trial.started:
        kill(process)
        process.stdin.close()


def kill(process):
    process.kill()
    process.wait()


def end(*processes):
    for process in processes:
        process.stdin.close()
    assert [process.wait(PROGRESS_SECONDS_MAX) for process in processes] == [0] * len(processes)


@pytest.mark.parametrize(("mode", "processes"), [("exclusive", 1), ("shared", 3)])
@pytest.mark.parametrize("kills", [6, pytest.param(40, marks=pytest.mark.long)])
def test_every_job_finishes_once_while_workers_are_killed(trial, mode, processes, kills):
    rng = random.Random(kills)
    running = [trial.start("busy", mode) for _ in range(processes)]
    for number in range(kills):
        for process in running:
            trial.wait_for("accepted", process, len(trial.notes("accepted", process)) + rng.randint(1, 5))
        with streamlog.open(trial.path, mode="r") as cluster:
            owner, *guests = sorted(running, key=lambda process: process.pid != cluster.owner.pid)
        for victim in ([owner], guests[:1] or [owner], [owner, *guests[:1]])[number % 3]:
            kill(victim)
            assert victim.returncode == -signal.SIGKILL
        running = [trial.start("busy", mode) if process.returncode else process for process in running]
    end(*[trial.wait_for("accepted", process) for process in running])
    assert trial.check() and trial.jobs("scheduled")


@pytest.mark.parametrize("worker", ["exclusive", "owner", "guest"])
def test_job_that_kills_its_process_is_the_only_dead_letter(trial, worker):
    trial.enqueue([b"poison" if number == 9 else b"%d" % number for number in range(100)])
    owners = [trial.wait_for("opened", trial.start("idle"))] if worker == "guest" else []
    mode, codes = "exclusive" if worker == "exclusive" else "shared", []
    while 0 not in codes and len(codes) <= DELIVERY_LIMIT:
        codes.append(trial.start("fragile", mode).wait(PROGRESS_SECONDS_MAX))
    assert codes == [-signal.SIGKILL] * DELIVERY_LIMIT + [0]
    end(*owners)
    assert trial.check() == [b"poison"]


@pytest.mark.parametrize("successor", ["the worker", "another guest"])
def test_takeover_does_not_repeat_the_running_job_of_a_live_guest(trial, successor):
    trial.enqueue([b"slow=0"])
    owner = trial.wait_for("opened", trial.start("idle"))
    worker = trial.wait_for("delivered", trial.start("slow"))
    other = trial.wait_for("accepted", trial.start("busy"))
    winner, loser = (worker, other) if successor == "the worker" else (other, worker)

    def has_taken_over():
        with streamlog.open(trial.path, mode="r") as cluster:
            return cluster.owner is not None and cluster.owner.pid == winner.pid

    loser.send_signal(signal.SIGSTOP)
    kill(owner)
    until(has_taken_over, "no guest took over")
    loser.send_signal(signal.SIGCONT)
    trial.wait_for("accepted", other, len(trial.notes("accepted", other)) + 10)
    end(worker, other)
    assert trial.jobs("delivered").count(b"slow=0") == 1
    assert b"slow=0" not in trial.check()
