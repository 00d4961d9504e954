"""Run a series of workload processes on one directory, kill each, and check the history."""

import random
import subprocess
import sys
import time
from collections import Counter
from pathlib import Path

import msgspec

from tests.acceptance.history import events
from tests.acceptance.history.child import Job
from tests.acceptance.history.faults import SINGLE_BROKER_FAULTS
from tests.acceptance.history.rules import find_anomalies
from tests.acceptance.history.workload import PARTITIONS, TOPICS

ROOT = Path(__file__).parents[3]
HANG_SECONDS = 300
"""A timeout that only detects hangs. The steps that it limits take about a second."""


class Life(msgspec.Struct, frozen=True):
    """One workload process. Its time is counted from its first acknowledged write."""

    profile: str
    seconds: float
    faults: tuple[str, ...] = ()
    aborts_min: int = 0
    """The minimum number of aborted transactions, so that a busy machine does not test less."""


class Result(msgspec.Struct):
    history: events.History
    anomalies: list[tuple[str, str]]

    def __str__(self):
        history = self.history
        counts = {
            "acknowledged": len(history[events.Acknowledged]),
            "polled": sum(len(poll.records) for poll in history[events.Polled]),
            "commits": len(history[events.Committed]),
            "aborts": len(history[events.Aborted]),
            "faults": len(history[events.Fault]),
            "client errors": len(history[events.Failed]),
            "kills": len(history[events.Started]),
        }
        lines = [", ".join(f"{count} {name}" for name, count in counts.items())]
        for kind, count in Counter(kind for kind, _ in self.anomalies).items():
            examples = [details for other, details in self.anomalies if other == kind][:3]
            lines += [f"{kind} ({count}):", *(f"  {details}" for details in examples)]
        return "\n".join(lines if self.anomalies else [*lines, "no anomalies"])


def random_lives(rng, seconds, faults):
    """Return lives of random profiles and lengths that last about `seconds` in total."""
    lives = []
    while sum(life.seconds for life in lives) < seconds:
        profile = rng.choice(["quiet", "quiet", "busy", "busy", "fresh", "guests"])
        lives.append(Life(profile, rng.uniform(1, 8), faults if rng.random() < 0.8 else ()))
    return lives


def run_trial(folder, brokers, sync, lives, seed):
    """Run `lives` one after the other on a new cluster in `folder`, and return the `Result`.

    The seed determines what each client and the fault injector attempt, but not how their threads interleave.
    """
    rng, job = random.Random(seed), Job(str(folder), brokers, sync)
    with job.open(brokers=brokers) as cluster:
        for topic in TOPICS:
            cluster.create_topic(topic, PARTITIONS, brokers)
    job.history_path.touch()
    anomalies = []
    for life in lives:
        faults = tuple(name for name in life.faults if brokers > 1 or name in SINGLE_BROKER_FAULTS)
        anomalies += _run_life(
            msgspec.structs.replace(job, profile=life.profile, seed=rng.randrange(10**9), faults=faults), life
        )
    history = events.History(events.read_events(job.history_path))
    if failure := _run_to_end(_command(job)):
        anomalies.append(("does not recover", failure))
    else:
        anomalies += find_anomalies(
            history, msgspec.json.decode(job.final_path.read_bytes(), type=events.FinalState)
        )
    if failure := _run_to_end([sys.executable, "-m", "streamlog", "verify", "--dir", job.data_path]):
        anomalies.append(("verify fails", failure))
    return Result(history, anomalies)


def _command(job):
    return [sys.executable, "-m", "tests.acceptance.history.child", msgspec.json.encode(job)]


def _run_life(job, life):
    start = job.history_path.stat().st_size

    def count(kind):
        return sum(isinstance(event, kind) for event in events.read_events(job.history_path, start))

    with subprocess.Popen(_command(job), cwd=ROOT) as process:
        try:
            has_progressed = _wait_until(process, lambda: count(events.Acknowledged))
            end = time.monotonic() + life.seconds
            has_progressed = has_progressed and _wait_until(
                process, lambda: time.monotonic() >= end and count(events.Aborted) >= life.aborts_min
            )
            if process.poll() is not None:
                return [("process exited by itself", f"status {process.returncode}: {job}")]
            return [] if has_progressed else [("no progress", str(job))]
        finally:
            process.kill()


def _wait_until(process, is_true):
    deadline = time.monotonic() + HANG_SECONDS
    while not is_true():
        if process.poll() is not None or time.monotonic() > deadline:
            return False
        time.sleep(0.1)
    return True


def _run_to_end(command):
    """Run a process and return a description of its failure, or None."""
    try:
        done = subprocess.run(
            command, cwd=ROOT, capture_output=True, text=True, timeout=HANG_SECONDS, check=False
        )
    except subprocess.TimeoutExpired as error:
        return str(error)
    return f"status {done.returncode}: {(done.stdout + done.stderr)[-1500:]}" if done.returncode else None
