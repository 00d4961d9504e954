"""An owner does not keep acknowledging writes into a directory that was deleted or replaced."""

import pytest

import streamlog
from streamlog.cluster import housekeeping
from streamlog.errors import StaleDirectoryError
from tests.support.backend_kinds import cluster_of_kind
from tests.support.stale_directories import change, prepare
from tests.support.waiting import until

pytestmark = pytest.mark.posix("deleting open files")


@pytest.fixture(autouse=True)
def _frequent_checks(monkeypatch):
    monkeypatch.setattr(housekeeping, "DIRECTORY_CHECK_MS", 5)


def is_rejected(topic):
    try:
        topic.write(b"a")
    except StaleDirectoryError:
        return True
    return False


@pytest.mark.parametrize("how", ["deleted", "recreated", "restored", "refilled"])
@pytest.mark.parametrize("kind", ["owner", "guest"])
def test_writes_raise_and_the_new_directory_stays_intact(kind, how, tmp_path):
    prepare(tmp_path)
    with cluster_of_kind(kind, tmp_path / "data") as cluster:
        topic = cluster.create_topic("own", 2)
        assert not is_rejected(topic)
        change(tmp_path, how)
        until(lambda: is_rejected(topic))
        with pytest.raises(StaleDirectoryError):
            cluster.create_topic("another")
    if how != "deleted":
        with streamlog.open(tmp_path / "data", mode="r") as reader:
            assert "own" not in reader.topics and not reader.verify().problems


@pytest.mark.parametrize("options", [{}, {"sync": "off"}, {"brokers": 3}], ids=str)
def test_writes_resume_when_the_directory_is_moved_back(options, tmp_path):
    with streamlog.open(tmp_path / "data", **options) as cluster:
        topic = cluster.create_topic("t", 2, len(cluster.brokers))
        (tmp_path / "data").rename(tmp_path / "moved")
        until(lambda: is_rejected(topic))
        (tmp_path / "moved").rename(tmp_path / "data")
        until(lambda: not is_rejected(topic))


def test_switched_link_does_not_affect_the_owner(tmp_path, monkeypatch):
    with streamlog.open(prepare(tmp_path), sync="off") as cluster:
        change(tmp_path, "relinked")
        checks, check = [], housekeeping.Housekeeping._check_directory
        monkeypatch.setattr(
            housekeeping.Housekeeping, "_check_directory", lambda self: checks.append(check(self))
        )
        until(lambda: checks)
        assert not is_rejected(cluster.create_topic("own"))
