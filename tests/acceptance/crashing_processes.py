"""Processes that share a directory and keep notes of their work, while they are killed and their brokers fail."""

import itertools
import os
import random
import subprocess
import sys
import threading
import time
from contextlib import suppress
from pathlib import Path

import streamlog
from streamlog.errors import StreamlogError
from tests.support.waiting import until

PROCESSES = 4
SECONDS_MAX = 60
ROOT = Path(__file__).resolve().parents[2]


def open_notes(folder, name):
    return os.open(Path(folder, f"{name}.notes"), os.O_WRONLY | os.O_CREAT | os.O_APPEND)


def notes_of(folder, kind, name="*"):
    lines = (line for path in folder.glob(f"{name}.notes") for line in path.read_text().split("\n")[:-1])
    return [line.split()[1] for line in lines if line.startswith(kind)]


def start_failing_brokers(cluster, notes):
    def fail_brokers():
        while True:
            time.sleep(random.uniform(0.05, 0.3))
            with suppress(StreamlogError):  # this process is not the owner
                broker = random.choice(cluster.brokers)
                broker.crash()
                os.write(notes, f"crashed {broker.id}\n".encode())
                time.sleep(random.uniform(0, 0.2))
                broker.start()

    threading.Thread(target=fail_brokers, daemon=True).start()


def run_and_kill(module, folder, arguments, kills, check=lambda reader: None):
    """Run `python -m MODULE FOLDER NAME ARGUMENTS` several times, and return the number of owners killed.

    Between two kills, every process must add a note of the kind "returned". `check` gets a read-only cluster.
    """
    rng = random.Random(1)
    numbers = itertools.count()
    running = {}
    killed_owners = 0

    def start():
        name = f"process-{next(numbers)}"
        running[name] = subprocess.Popen([sys.executable, "-m", module, folder, name, *arguments], cwd=ROOT)

    def progress():
        assert [name for name, process in running.items() if process.poll() is not None] == [], "it failed"
        return [len(notes_of(folder, "returned", name)) for name in running]

    def await_progress():
        before = progress()
        until(
            lambda: time.sleep(0.05) or all(map(int.__gt__, progress(), before)), "one is stuck", SECONDS_MAX
        )

    try:
        for _ in range(PROCESSES):
            start()
        for number in range(kills):
            await_progress()
            time.sleep(rng.uniform(0, 0.4))
            with streamlog.open(folder / "data", mode="r") as reader:
                owner = reader.owner
                check(reader)
            owners = [name for name, process in running.items() if owner and process.pid == owner.pid]
            victim = rng.choice(owners if owners and number % 3 < 2 else list(running))
            killed_owners += victim in owners
            running[victim].kill()
            running.pop(victim).wait()
            start()
        await_progress()
    finally:
        for process in running.values():
            process.kill()
            process.wait()
    return killed_owners
