"""Public sample files, such as logs and prices, which are not in the repository. CONTRIBUTING.md lists them."""

import os
from pathlib import Path

import pytest

VARIABLE = "STREAMLOG_SAMPLE_DATA"
LOG_NAMES = ("Apache_2k.log", "HDFS_2k.log", "OpenSSH_2k.log", "Spark_2k.log", "Zookeeper_2k.log")
# Tests change the working directory, so a relative path is resolved now.
FOLDER = Path(os.environ[VARIABLE]).resolve() if os.environ.get(VARIABLE) else None


def sample_files(*names):
    """Return the paths of these files. Skip the test if the folder is not set, or lacks one of them."""
    if FOLDER is None:
        pytest.skip(f"set {VARIABLE} to a folder that has {', '.join(names)}")
    if missing := [name for name in names if not (FOLDER / name).is_file()]:
        pytest.skip(f"{VARIABLE} is {FOLDER}, which lacks {', '.join(missing)}")
    return [FOLDER / name for name in names]
