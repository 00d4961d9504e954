"""Arrow tables with and without resent dead letters."""

import pytest

import streamlog
from streamlog import connectors

pytest.importorskip("pyarrow")


@pytest.mark.parametrize(("policy", "rows"), [("delete", [1]), ("compact", [1, 1])])
def test_only_a_copy_for_all_readers_is_a_row_unless_it_is_skipped(policy, rows):
    def reject(record):
        raise ValueError("not now")

    with streamlog.open(":memory:") as cluster:
        topic = cluster.create_topic("t", partitions=2, cleanup_policy=policy)
        topic.write(b'{"n":1}', key=b"k")
        group = cluster.consumer_group("g", ["t"])
        group.run(reject, on_error=connectors.dead_letters(cluster, "letters"), stop_at_end=True)
        connectors.resend(cluster, "letters")
        assert topic.to_arrow(latest=False)["n"].to_pylist() == rows
        assert topic.to_arrow(latest=False, skip_resent=True)["n"].to_pylist() == [1]
        assert topic.arrow_batches(latest=False, skip_resent=True).read_all()["n"].to_pylist() == [1]
