"""The driver for kafkajs, implemented in `javascript/driver.js`. Packages are installed once per version."""

import shutil
import subprocess
from functools import cache
from pathlib import Path

from tests.integration.clients import program
from tests.integration.clients.building import built

HERE = Path(__file__).parent / "javascript"


def build(folder: Path) -> None:
    """Copy the driver to a folder and install the packages from package.json there."""
    shutil.copytree(HERE, folder, dirs_exist_ok=True)
    subprocess.run(["npm", "install", "--no-audit", "--no-fund", "--silent"], cwd=folder, check=True)


@cache
def started() -> program.Program:
    return program.Program(["node", str(built("javascript", HERE.iterdir(), build) / "driver.js")])


def client(servers: str) -> program.Client:
    return program.Client(started(), servers)
