"""A Streams application that is killed or stopped by a signal gives the same results as a normal run."""

import os
import random
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest

import streamlog
from tests.streams import three_programs
from tests.streams.three_programs import expected, fill, found, make_topics

SEED = 20_272
NUMBERS_A_ROUND = 60
HANG_SECONDS = 300
PROGRAM = Path(three_programs.__file__)


def run(path, *arguments):
    root = PROGRAM.parent.parent.parent
    return subprocess.Popen(
        [sys.executable, str(PROGRAM), str(path), *arguments],
        stdout=subprocess.PIPE,
        text=True,
        cwd=root,
        env={**os.environ, "PYTHONPATH": str(root)},
    )


def killed_again_and_again(path, rounds, brokers):
    chance = random.Random(SEED)
    reached: list[int] = []
    replicas = {"brokers": brokers, "default_replication_factor": brokers}
    for number in range(rounds):
        with streamlog.open(path, sync="off", **replicas) as cluster:
            make_topics(cluster, brokers)
            fill(cluster, range(number * NUMBERS_A_ROUND, (number + 1) * NUMBERS_A_ROUND))
        with run(path) as process:
            assert process.stdout is not None
            for _ in range(chance.randint(1, 12)):
                assert process.stdout.readline() == "step\n"
            time.sleep(chance.uniform(0, 0.02))  # varies the time of the kill
            process.kill()
        with streamlog.open(path, mode="r") as cluster:
            pairs = found(cluster)[1]
            assert len(pairs) == len(set(pairs)), f"round {number}: a pair is there twice"
            reached.append(len(pairs))
    with run(path, "to-end") as process:
        assert process.wait(HANG_SECONDS) == 0
    with streamlog.open(path, mode="r") as cluster:
        assert found(cluster) == expected(range(rounds * NUMBERS_A_ROUND))
    print(f"seed {SEED}; pairs behind each kill: {reached}")


@pytest.mark.parametrize(("brokers", "rounds"), [(1, 2)])
def test_results_after_two_kills(tmp_path, brokers, rounds):
    killed_again_and_again(tmp_path / "c", rounds, brokers)


@pytest.mark.storm
@pytest.mark.parametrize(("brokers", "rounds"), [(1, 10), (3, 4)])
def test_results_after_some_kills(tmp_path, brokers, rounds):
    killed_again_and_again(tmp_path / "c", rounds, brokers)


@pytest.mark.storm
@pytest.mark.long
@pytest.mark.parametrize("brokers", [1, 3])
def test_results_after_a_hundred_kills(tmp_path, brokers):
    killed_again_and_again(tmp_path / "c", 100, brokers)


@pytest.mark.parametrize("asked", [signal.SIGTERM, signal.SIGINT])
def test_application_stopped_by_a_signal_exits_cleanly_and_resumes(tmp_path, asked):
    numbers = range(60)
    with streamlog.open(tmp_path / "c", sync="off") as cluster:
        make_topics(cluster)
        fill(cluster, numbers)
    with run(tmp_path / "c") as process:
        for _ in range(4):
            assert process.stdout.readline() == "step\n"
        process.send_signal(asked)
        assert process.wait(HANG_SECONDS) == 0
    with streamlog.open(tmp_path / "c") as cluster:
        assert not cluster.consumer_group("three").members(), "it left"
        three_programs.program(cluster).run(stop_at_end=True)
        assert found(cluster) == expected(numbers)
