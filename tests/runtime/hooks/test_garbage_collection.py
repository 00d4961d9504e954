"""The garbage collector's threshold is raised only during a large batch."""

import gc

import pytest

import streamlog
from streamlog.errors import StreamProcessingError
from streamlog.runtime.hooks.garbage_collection import LARGE_RECORDS, YOUNG_OBJECTS, rare_collections
from streamlog.streams.running.main_loop import opened


@pytest.mark.parametrize("fails", [False, True])
def test_the_threshold_is_restored_after_a_large_batch(fails):
    before, seen = gc.get_threshold(), set()

    def observe(value):
        seen.add(gc.get_threshold()[0])
        return 1 / (not fails)

    with streamlog.open(":memory:") as cluster:
        cluster.create_topic("in")
        with cluster.producer() as producer:
            producer.send_columns("in", [b"x"] * LARGE_RECORDS)
        app = streamlog.Streams(cluster, "app", commit_interval_ms=60_000)
        app.stream("in").map(observe).to("out")
        with opened(app.program) as engine:
            engine.batch_size = None
            try:
                while not seen:
                    engine.step()
            except StreamProcessingError:
                assert fails
    assert YOUNG_OBJECTS in seen
    assert gc.get_threshold() == before


def test_a_threshold_that_the_program_sets_during_a_batch_stays():
    before = gc.get_threshold()
    try:
        with rare_collections():
            gc.set_threshold(1234)
        assert gc.get_threshold()[0] == 1234
    finally:
        gc.set_threshold(*before)
