"""A helper that runs Python programs in subprocesses."""

import os
import subprocess
import sys


def said_by(program: str, *hash_seeds: str) -> set[str]:
    """Run a program once per hash seed and return the set of distinct outputs."""
    return {
        subprocess.run(
            [sys.executable, "-c", program],
            env={**os.environ, "PYTHONHASHSEED": hash_seed, "PYTHONPATH": os.pathsep.join(sys.path)},
            capture_output=True,
            text=True,
            check=True,
            timeout=120,
        ).stdout
        for hash_seed in hash_seeds
    }
