"""Simulation options are derived from the seed and restored after the run."""

import pytest

from streamlog.broker.partitions import deletion
from streamlog.testing.fuzz.options import deleting, draw


def test_options_are_drawn_from_the_seed() -> None:
    drawn = [draw(seed) for seed in range(200)]
    assert drawn == [draw(seed) for seed in range(200)]
    assert {options.brokers for options in drawn} == {1, 2, 3, 4, 5}
    assert {options.sync for options in drawn} == {"off", "normal", "full"}
    assert all(1 <= o.min_insync_replicas <= o.replication_factor <= o.brokers for o in drawn)
    assert {options.deletion for options in drawn} >= {(1024, 1), (3, 50)}


def test_deletion_slice_settings_are_restored_after_a_run() -> None:
    before = deletion.SLICE_BATCHES, deletion.SLICE_PAUSE_MS
    with pytest.raises(KeyError), deleting(3, 50):
        assert (deletion.SLICE_BATCHES, deletion.SLICE_PAUSE_MS) == (3, 50)
        raise KeyError
    assert before == (deletion.SLICE_BATCHES, deletion.SLICE_PAUSE_MS)
