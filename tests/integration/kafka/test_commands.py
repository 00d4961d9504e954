"""The command line on Apache Kafka."""

import subprocess
import sys

import pytest

from tests.cli.conftest import ENVIRONMENT, Result
from tests.cli.url_scenarios import SCENARIOS


@pytest.mark.parametrize("scenario", SCENARIOS, ids=lambda scenario: scenario.__name__)
def test_commands_work_on_kafka(url: str, name: str, scenario, tmp_path) -> None:
    def run(*arguments: str, stdin: bytes = b"") -> Result:
        command = [sys.executable, "-m", "streamlog", *arguments, "--dir", url]
        done = subprocess.run(
            command, input=stdin, capture_output=True, env=ENVIRONMENT, timeout=300, check=False
        )
        return Result(done.returncode, done.stdout, done.stderr.decode())

    scenario(run, name.rpartition("kafka-")[2], tmp_path)
