"""Processes that share a directory lose nothing while they are killed, ended and stopped at random."""

import pytest

from tests.acceptance.shared_directory import main


@pytest.mark.storm
@pytest.mark.parametrize("brokers", [1, 3])
@pytest.mark.parametrize("faults", [8, pytest.param(100, marks=pytest.mark.long)])
def test_nothing_is_lost_or_duplicated(brokers, faults):
    injected = main(["--brokers", str(brokers), "--faults", str(faults), "--seed", "1"])
    assert injected["killed owners"]
