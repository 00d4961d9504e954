"""Simulate power losses at random points of a recorded workload and check what survives.

    python -m tests.acceptance.power_loss --sync normal --layout three --count 200 --seed 7

The seed fixes the workload's steps and the choice of power losses. The workload runs real threads, so its journal
still varies a little between runs; use --keep to save the directories that show an anomaly. The exit status is 1 if
there are any.
"""

import argparse
import filecmp
import multiprocessing
import random
import shutil
import signal
import sys
import tempfile
import traceback
from itertools import pairwise
from pathlib import Path

from tests.acceptance.power_loss.checks import find_anomalies
from tests.acceptance.power_loss.disk import Disk, Survival
from tests.acceptance.power_loss.journal import Kind, compile_recorder, events_in, record
from tests.acceptance.power_loss.workload import LAYOUTS

SURVIVALS = [Survival.NONE, Survival.FILES, Survival.FILES, Survival.WRITES, Survival.SECTORS]
HANG_SECONDS = 300


def parse_arguments():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--sync", choices=["full", "normal"], default="full")
    parser.add_argument("--layout", choices=LAYOUTS, default="three")
    parser.add_argument("--count", type=int, default=100, help="the number of power losses")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--keep", type=Path, help="a folder in which to save directories with anomalies")
    parser.add_argument(
        "--ignore-syncs-of",
        metavar="STORE",
        help="model a disk that does not sync the data file of this store",
    )
    return parser.parse_args()


def assert_journal_is_complete(root, entries, copy):
    """Replaying every entry must reproduce the stores. Otherwise the recorder has missed a way to write."""
    Disk(root, entries).root.rebuild(copy, Survival.ALL, random.Random(0))
    for file in root.rglob("data.mdb"):
        assert filecmp.cmp(file, copy / file.relative_to(root), shallow=False), file
    shutil.rmtree(copy)


def without_syncs(entries, file):
    inode = file.stat().st_ino
    return [
        entry._replace(kind=Kind.WRITE) if entry.inode == inode and entry.kind is Kind.WRITE_SYNCED else entry
        for entry in entries
        if entry.inode != inode or entry.kind not in (Kind.SYNC_BEGIN, Kind.SYNC_END)
    ]


def cut_ranges(entries):
    """Return three lists of journal positions: during creation, during the end of a transaction, and all."""
    positions = [position for position, entry in enumerate(entries) if entry.kind is Kind.EVENT]
    endings = [
        cut
        for start, end in pairwise(positions)
        if events_in([entries[start]]) == [["ending"]]
        for cut in range(start, end + 1)
    ]
    return [range(positions[0]), endings, range(len(entries))]


def check_in_child(path, events, sync):
    """Return one example of each kind of anomaly. A child process does the work, since a torn store can crash it."""

    def check():
        signal.alarm(HANG_SECONDS)
        anomalies = {}
        try:
            anomalies.update(find_anomalies(path, events, sync))
        except Exception as error:
            anomalies[type(error).__name__] = traceback.format_exc(limit=-2)[-2000:]
        sender.send(anomalies)

    context = multiprocessing.get_context("fork")
    receiver, sender = context.Pipe(duplex=False)
    child = context.Process(target=check)
    child.start()
    sender.close()
    try:
        return receiver.recv()
    except EOFError:
        child.join()
        return {"crash or hang": f"exit code {child.exitcode}"}
    finally:
        child.join()
        receiver.close()


def run(folder, arguments):
    """Print the anomalies and return the number of power losses that led to any."""
    root, copy, rng = folder / "root", folder / "copy", random.Random(arguments.seed)
    root.mkdir()
    entries = record(compile_recorder(folder), root, arguments.sync, arguments.layout, arguments.seed)
    assert_journal_is_complete(root, entries, copy)
    if arguments.ignore_syncs_of:
        entries = without_syncs(entries, root / "data" / arguments.ignore_syncs_of / "data.mdb")
    ranges = cut_ranges(entries)
    failures = 0
    for number in range(arguments.count):
        [positions] = rng.choices(ranges, weights=[1, 2, 2])
        cut = positions[int(rng.random() * len(positions))]
        survival, seed = rng.choice(SURVIVALS), rng.getrandbits(32)
        disk = Disk(root, entries[:cut])
        disk.root.rebuild(copy, survival, random.Random(seed))
        anomalies = check_in_child(copy / "data", events_in(entries[:cut]), arguments.sync)
        shutil.rmtree(copy)
        for kind, details in anomalies.items():
            print(
                f"#{number} (entry {cut} of {len(entries)}, surviving: {survival.value}) {kind}: {details}",
                flush=True,
            )
        if anomalies and arguments.keep:
            arguments.keep.mkdir(parents=True, exist_ok=True)
            disk.root.rebuild(arguments.keep / str(number), survival, random.Random(seed))
        failures += bool(anomalies)
    return failures


def main():
    arguments = parse_arguments()
    with tempfile.TemporaryDirectory() as folder:
        failures = run(Path(folder).resolve(), arguments)
    print(f"{failures} of {arguments.count} power losses led to anomalies")
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
