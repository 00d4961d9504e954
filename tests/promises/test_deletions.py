"""The tables that 0.5.0 has compacted stop the readers that may have missed a deletion, and no others."""

import json
from pathlib import Path

import pytest

import streamlog
from streamlog.errors import ConnectorError, OffsetOutOfRangeError
from streamlog.storage import removed_tombstones
from tests.promises.archives import archives, execute, extract, open_after
from tests.promises.deletions import HOURS, declare, export, write


@pytest.fixture(params=archives("deletions"), ids=lambda path: path.parent.name)
def cursors(request, tmp_path, monkeypatch):
    extract(request.param, tmp_path)
    monkeypatch.chdir(tmp_path)
    return json.loads(Path("cursors.json").read_text(encoding="utf-8"))


def keys_after(cluster, name, cursor):
    return [record.key for record in declare(cluster, name).read(after=cursor)]


@pytest.mark.parametrize("state", ["read-only", "upgraded", "interrupted"])
def test_cursors_resume_unless_they_may_have_missed_a_deletion(cursors, state, monkeypatch):
    if state == "interrupted":
        monkeypatch.setattr("streamlog.cluster.cluster.store_estimated_removals", bool)
    if state != "read-only":
        with open_after(HOURS, sync="off") as cluster:
            write(declare(cluster, "current"), *[("e", {"id": "e", "n": n}) for n in range(3)])
            cluster.clean()
    with open_after(HOURS, mode="r") as cluster:
        assert keys_after(cluster, "current", cursors["current"]) == ["e", "e"] * (state != "read-only")
        assert keys_after(cluster, "replaced", cursors["recent"]) == ["d", "d"]
        with pytest.raises(OffsetOutOfRangeError, match="deletion"):
            keys_after(cluster, "deleted", cursors["deleted"])


def test_upgrade_stores_the_estimates(cursors, monkeypatch):
    open_after(HOURS, log_cleaner_enable=False).close()
    monkeypatch.delattr(removed_tombstones, "_end_of_last_gap")
    with streamlog.open("data", mode="r") as cluster:
        assert not cluster.verify().problems
        with pytest.raises(OffsetOutOfRangeError, match="deletion"):
            keys_after(cluster, "deleted", cursors["deleted"])


def test_feed_that_begins_after_the_upgrade_resumes_its_first_load(cursors):
    with open_after(HOURS, sync="off") as cluster:
        feed = declare(cluster, "deleted").read(follow=True)
        assert next(feed).key == "b"
        assert keys_after(cluster, "deleted", feed.cursor) == ["c"]


def test_sinks_resume_unless_they_may_have_missed_a_deletion(cursors):
    pytest.importorskip("sqlalchemy")
    with open_after(2 * HOURS, sync="off") as cluster:
        export(cluster, "current")
        export(cluster, "replaced")  # it is behind, but its hold has kept all tombstones
        assert execute("copy.db", "SELECT n FROM replaced WHERE id IN ('a', 'd')") == [(2,), (2,)]
        with pytest.raises(ConnectorError, match="removed tombstones"):
            export(cluster, "deleted")
