"""Run the history check from the command line. The exit status is 1 if it finds an anomaly."""

import argparse
import itertools
import random
import shutil
import sys
import tempfile
from pathlib import Path

from tests.acceptance.history.faults import ALL_FAULTS
from tests.acceptance.history.trial import random_lives, run_trial


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.acceptance.history", description=__doc__)
    parser.add_argument("--seconds", type=float, default=120, help="total time of the workload")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--brokers", type=int, nargs="+", choices=[1, 3], default=[1, 3])
    parser.add_argument("--sync", nargs="+", choices=["off", "normal", "full"], default=["off", "full"])
    parser.add_argument("--faults", nargs="*", choices=ALL_FAULTS, default=ALL_FAULTS)
    parser.add_argument("--keep", type=Path, help="copy the directory and history of each failed trial here")
    arguments = parser.parse_args()
    rng, status = random.Random(arguments.seed), 0
    setups = list(itertools.product(arguments.brokers, arguments.sync))
    for brokers, sync in setups:
        lives = random_lives(rng, arguments.seconds / len(setups), tuple(arguments.faults))
        with tempfile.TemporaryDirectory() as folder:
            result = run_trial(folder, brokers, sync, lives, rng.randrange(10**9))
            print(f"brokers={brokers} sync={sync}: {result}", flush=True)
            if result.anomalies:
                status = 1
                if arguments.keep:
                    shutil.copytree(folder, arguments.keep / f"{brokers}-{sync}-{arguments.seed}")
    return status


if __name__ == "__main__":
    sys.exit(main())
