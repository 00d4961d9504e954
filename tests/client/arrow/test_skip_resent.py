"""Arrow tables with and without resent dead letters."""

import pytest

import streamlog
from streamlog import connectors

pytest.importorskip("pyarrow")


def test_resent_copies_are_rows_unless_they_are_skipped():
    def reject(record):
        raise ValueError("not now")

    with streamlog.open(":memory:") as cluster:
        topic = cluster.create_topic("t", partitions=2)
        topic.write(b'{"n":1}')
        group = cluster.consumer_group("g", ["t"])
        group.run(reject, on_error=connectors.dead_letters(cluster, "letters"), stop_at_end=True)
        connectors.resend(cluster, "letters")
        assert topic.to_arrow()["n"].to_pylist() == [1, 1]
        assert topic.to_arrow(skip_resent=True)["n"].to_pylist() == [1]
        assert topic.arrow_batches(skip_resent=True).read_all()["n"].to_pylist() == [1]
