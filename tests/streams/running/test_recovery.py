"""The baseline for the crash tests: the results of an uninterrupted run."""

import streamlog
from tests.streams.three_programs import expected, fill, found, make_topics, program


def test_uninterrupted_run():
    with streamlog.open(":memory:") as cluster:
        make_topics(cluster)
        fill(cluster, range(100))
        program(cluster).run(stop_at_end=True)
        assert found(cluster) == expected(range(100))
