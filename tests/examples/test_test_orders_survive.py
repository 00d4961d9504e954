"""examples/test_orders_survive.py passes, and fails for an unsafe configuration."""

import subprocess
import sys
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest

import streamlog

EXAMPLE = Path(__file__).resolve().parents[2] / "examples" / "test_orders_survive.py"


@pytest.mark.parametrize("seed", [1, 2, 3, 4])
def test_example_passes(example: ModuleType, seed: int) -> None:
    example.test_leader_crash_loses_no_acknowledged_order(seed)


def test_example_runs_with_plain_pytest() -> None:
    """This must also work inside a checkout, where pytest-xdist is normally used."""
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:xdist", str(EXAMPLE)]
    result = subprocess.run(command, cwd=EXAMPLE.parents[1], capture_output=True, text=True, timeout=120)
    assert result.returncode == 0, result.stdout + result.stderr
    assert "2 passed" in result.stdout


def test_example_is_short() -> None:
    assert len(EXAMPLE.read_text().splitlines()) < 40


def open_unsafe_cluster(*arguments: Any, **options: Any) -> Any:
    """Open an unsafe cluster, whose followers are slow and whose producers do not wait for them."""
    cluster: Any = original_open(*arguments, **options)
    for one, other in ((0, 1), (0, 2), (1, 2)):
        cluster.network.delay(one, other, ms=40)
    producer = cluster.producer
    cluster.producer = lambda **_: producer(acks=1)
    return cluster


original_open = streamlog.open


def test_example_fails_with_acks_1_and_slow_followers(
    example: ModuleType, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(streamlog, "open", open_unsafe_cluster)
    with pytest.raises(AssertionError):
        example.test_leader_crash_loses_no_acknowledged_order(1)
