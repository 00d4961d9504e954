"""A resent dead letter must not overwrite a newer row."""

import pytest

from streamlog import connectors
from tests.connectors.databases.helpers import rejected, run, send_in_order


@pytest.mark.parametrize("primary", ["PRIMARY KEY", ""])
@pytest.mark.parametrize("keys", [(b"1", b"2"), (b'{"id":1}', b'{"id":2}'), (None, None), (b"ann", b"ann")])
def test_letter_is_skipped_only_if_its_row_is_newer(cluster, url, caplog, keys, primary) -> None:
    run(
        url,
        f"CREATE TABLE t (id INTEGER {primary}, n INTEGER)",
        "CREATE UNIQUE INDEX u ON t (n)",
        "INSERT INTO t VALUES (0, 0)",
    )
    send_in_order(cluster, (keys[0], {"id": 1, "n": 0}), (keys[1], {"id": 2, "n": 0}))
    assert len(rejected(cluster, url)) == 2
    send_in_order(cluster, (keys[0], {"id": 1, "n": 5}))
    rejected(cluster, url)
    run(url, "DROP INDEX u")
    assert connectors.resend(cluster, "letters").skipped == bool(primary)
    assert ("obsolete-dead-letter" in caplog.text) == bool(primary)
    rejected(cluster, url)
    appended = [] if primary else [(1, 0)]
    assert run(url, "SELECT * FROM t ORDER BY id, n") == [(0, 0), *appended, (1, 5), (2, 0)]


def test_letter_is_resent_until_its_row_is_deleted(cluster, url) -> None:
    run(url, "CREATE TABLE t (id INTEGER PRIMARY KEY, n INTEGER NOT NULL)")
    send_in_order(cluster, (b"1", {"n": None}))
    for _ in range(2):
        rejected(cluster, url)
        assert connectors.resend(cluster, "letters").topics == {"t": 1}
    rejected(cluster, url)
    send_in_order(cluster, (b"1", None))
    assert connectors.resend(cluster, "letters").skipped == 1


def test_copy_for_another_sink_is_not_a_newer_row(cluster, url) -> None:
    run(url, "CREATE TABLE t (id INTEGER PRIMARY KEY, n INTEGER NOT NULL)")
    send_in_order(cluster, (b"1", {"n": None}))
    for name in "ab":
        with connectors.Worker(cluster) as worker:
            worker.sink(name, connectors.sql(url), "t", errors_deadletterqueue_topic_name=name)
            worker.run(stop_at_end=True)
    assert [connectors.resend(cluster, name).topics for name in "ab"] == [{"t": 1}] * 2
