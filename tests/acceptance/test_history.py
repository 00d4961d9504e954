"""The history check: a short run for CI and a long one. See `tests.acceptance.history`."""

import random

import pytest

from tests.acceptance.history.events import Aborted, Acknowledged, Polled
from tests.acceptance.history.faults import ALL_FAULTS, SAFE_FAULTS
from tests.acceptance.history.trial import Life, random_lives, run_trial

SHORT_RUNS = {
    "first transactions": (1, "off", [Life("fresh", 1, aborts_min=1_500)]),
    "one broker": (1, "off", [Life("quiet", 1), Life("busy", 2, SAFE_FAULTS, aborts_min=1)]),
    "guests": (1, "full", [Life("guests", 2, SAFE_FAULTS, aborts_min=1)]),
    "three brokers": (
        3,
        "full",
        [Life("busy", 3, SAFE_FAULTS, aborts_min=1), Life("fresh", 1), Life("quiet", 2, SAFE_FAULTS)],
    ),
}


def check(result):
    assert not result.anomalies, str(result)
    assert all(result.history[kind] for kind in (Acknowledged, Polled, Aborted)), str(result)


@pytest.mark.storm
@pytest.mark.parametrize("name", SHORT_RUNS)
def test_short_history_has_no_anomalies(tmp_path, name):
    check(run_trial(tmp_path, *SHORT_RUNS[name], seed=1))


@pytest.mark.long
@pytest.mark.parametrize("sync", ["off", "normal", "full"])
@pytest.mark.parametrize("brokers", [1, 3])
def test_long_history_has_no_anomalies(tmp_path, brokers, sync):
    seed = f"{brokers}-{sync}"
    lives = [Life("fresh", 1, aborts_min=100), *random_lives(random.Random(seed), 20 * brokers, ALL_FAULTS)]
    check(run_trial(tmp_path, brokers, sync, lives, seed))
