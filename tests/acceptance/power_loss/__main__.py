"""Simulate power losses at random points of a recorded workload and check what survives.

    python -m tests.acceptance.power_loss --sync normal --layout three --count 200 --seed 7

The seed fixes the workload's steps and the choice of power losses. The workload runs real threads, so its journal
still varies a little between runs; use --keep to save the directories that show an anomaly. The exit status is 1 if
there are any.
"""

import argparse
import filecmp
import gc
import multiprocessing
import random
import resource
import shutil
import signal
import sys
import tempfile
import traceback
from importlib import import_module
from itertools import islice, pairwise
from pathlib import Path
from pkgutil import walk_packages

from tests.acceptance.power_loss.checks import find_anomalies
from tests.acceptance.power_loss.disk import Disk, Survival, contents_of
from tests.acceptance.power_loss.journal import Kind, compile_recorder, events_in, record
from tests.acceptance.power_loss.workload import LAYOUTS

SURVIVALS = [Survival.NONE, Survival.FILES, Survival.FILES, Survival.WRITES, Survival.SECTORS]
HANG_SECONDS = 300
CPU_SECONDS_MAX = 30
"""A check takes less than a second, but a torn store can make it loop forever."""
RECOVERY_LOSSES = 8
"""The number of second power losses during each recorded recovery."""


def parse_arguments():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--sync", choices=["full", "normal"], default="full")
    parser.add_argument("--layout", choices=LAYOUTS, default="three")
    parser.add_argument("--count", type=int, default=100, help="the number of power losses")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--guests", action="store_true", help="write through a guest that takes over")
    parser.add_argument("--index", action="store_true", help="index all topics, and also update a table")
    parser.add_argument("--during-recovery", action="store_true", help="lose power again while recovering")
    parser.add_argument(
        "--journal", choices=["small", "default"], default="small", help="the journal's limits"
    )
    parser.add_argument(
        "--without-pin", action="store_true", help="let LMDB reuse the steady snapshot's pages"
    )
    parser.add_argument("--fail-fast", action="store_true", help="stop at the first anomaly")
    parser.add_argument("--keep", type=Path, help="a folder in which to save directories with anomalies")
    parser.add_argument(
        "--ignore-syncs-of",
        metavar="FILE",
        help="model a disk that does not sync this file, such as JOURNAL or broker-0/data.mdb",
    )
    parser.add_argument(
        "--ignore-partial-syncs", action="store_true", help="model a disk that does not sync ranges of files"
    )
    return parser.parse_args()


def assert_journal_is_complete(root, entries, copy):
    """Replaying every entry must reproduce the stores. Otherwise the recorder has missed a way to write."""
    Disk(root, entries).root.rebuild(copy, Survival.ALL, random.Random(0))
    for file in [*root.rglob("data.mdb"), *root.rglob("JOURNAL")]:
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


def check_in_child(path, events, sync, reads_first):
    """Return one example of each kind of anomaly. A child process does the work, since a torn store can crash it."""

    def check():
        signal.alarm(HANG_SECONDS)
        resource.setrlimit(resource.RLIMIT_CPU, (CPU_SECONDS_MAX, CPU_SECONDS_MAX))
        anomalies = {}
        try:
            anomalies.update(find_anomalies(path, events, sync, reads_first))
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


def losses(root, entries, cuts, rng, contents=None):
    """Yield a position, a description and a function that rebuilds the directory, for each power loss."""
    disk, position = Disk(root, [], contents), 0
    for cut in sorted(cuts):
        disk.advance(entries[position:cut])
        position, survival, seed = cut, rng.choice(SURVIVALS), rng.getrandbits(32)

        def rebuild(path, survival=survival, seed=seed):
            disk.root.rebuild(path, survival, random.Random(seed))

        yield cut, f"entry {cut} of {len(entries)}, surviving: {survival.value}", rebuild


def second_losses(first_losses, recorder, root, options, rng):
    """Record the recovery after each power loss, and yield power losses during that recovery."""
    for cut, first, rebuild in first_losses:
        rebuild(root)
        contents = contents_of(root)
        entries = record(recorder, root, options, "recovery")
        cuts = [rng.randrange(len(entries)) // rng.choice([1, 2]) for _ in range(RECOVERY_LOSSES)]
        for _, second, again in losses(root, entries, cuts, rng, contents):
            yield cut, f"{first}; then {second}", again
        shutil.rmtree(root)


def run(folder, arguments):
    """Print the anomalies and return the number of power losses that led to any."""
    root, copy, rng = folder / "root", folder / "copy", random.Random(arguments.seed)
    root.mkdir()
    recorder, options = compile_recorder(folder), vars(arguments) | {"keep": None}
    entries = record(recorder, root, options)
    assert_journal_is_complete(root, entries, copy)
    if arguments.ignore_syncs_of:
        entries = without_syncs(entries, root / "data" / arguments.ignore_syncs_of)
    if arguments.ignore_partial_syncs:
        entries = [entry for entry in entries if entry.kind is not Kind.SYNC_END or not entry.data]
    count = -(-arguments.count // RECOVERY_LOSSES) if arguments.during_recovery else arguments.count
    cuts = [rng.choice(positions) for positions in rng.choices(cut_ranges(entries), [1, 4, 5], k=count)]
    found = losses(root, entries, cuts, rng)
    if arguments.during_recovery:
        found = second_losses(found, recorder, folder / "second", options, rng)
    failures = 0
    for number, (cut, description, rebuild) in enumerate(islice(found, arguments.count)):
        rebuild(copy)
        anomalies = check_in_child(
            copy / "data", events_in(entries[:cut]), arguments.sync, rng.random() < 0.3
        )
        shutil.rmtree(copy)
        for kind, details in anomalies.items():
            print(f"#{number} ({description}) {kind}: {details}", flush=True)
        if anomalies and arguments.keep:
            arguments.keep.mkdir(parents=True, exist_ok=True)
            rebuild(arguments.keep / str(number))
        failures += bool(anomalies)
        if failures and arguments.fail_fast:
            break
    return failures


def import_library():
    """Import what the checks use once, instead of in each child process."""
    for package in ("backends.local", "broker", "client", "cluster", "core", "storage", "streams"):
        module = import_module(f"streamlog.{package}")
        for found in walk_packages(module.__path__, f"{module.__name__}."):
            if "arrow" not in found.name:
                import_module(found.name)
    gc.freeze()


def main():
    arguments = parse_arguments()
    import_library()
    with tempfile.TemporaryDirectory() as folder:
        failures = run(Path(folder).resolve(), arguments)
    print(f"{failures} of {arguments.count} power losses led to anomalies")
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
