"""`streamlog.storage.ownership`: finding the owner of a directory without taking its lock."""

import os
from pathlib import Path

import pytest

from streamlog.errors import ClusterLockedError
from streamlog.storage import ownership
from streamlog.storage.directory import ClusterDirectory
from streamlog.storage.ownership import LOCK_FILE, live_owner


@pytest.fixture(params=["proc", "pid"])
def by(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> str:
    """Run the test with /proc/locks and without it, as on macOS."""
    if request.param == "pid":
        monkeypatch.setattr(ownership, "PROC_LOCKS", "/nowhere/locks")
    elif not Path(ownership.PROC_LOCKS).exists():
        pytest.skip("no /proc/locks here")
    return str(request.param)


def test_owner_is_reported_until_it_closes_the_directory(tmp_path: Path, by: str) -> None:
    assert live_owner(tmp_path) is None
    directory = ClusterDirectory.open(tmp_path)
    directory.announce(listener="127.0.0.1:9092", incarnation="abc")
    owner = live_owner(tmp_path)
    assert owner is not None
    assert (owner.pid, owner.listener, owner.incarnation) == (os.getpid(), "127.0.0.1:9092", "abc")
    directory.close()
    assert live_owner(tmp_path) is None, "the process lives, but owns it no more"


def test_a_dead_process_owns_nothing(tmp_path: Path, by: str) -> None:
    ClusterDirectory.open(tmp_path).close()
    child = os.fork()
    if child == 0:
        os._exit(0)
    os.waitpid(child, 0)
    (tmp_path / LOCK_FILE).write_text(f"pid {child}\nhost {os.uname().nodename}\n")
    assert live_owner(tmp_path) is None
    (tmp_path / LOCK_FILE).write_text(f"pid {child}\nhost as-this-machine-was-called-before\n")
    assert live_owner(tmp_path) is None


def test_an_owner_in_another_container_is_seen(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Locks held outside a container are not listed inside it. Its own appear outside under another PID."""
    place = tmp_path / "data"
    (tmp_path / "locks").write_text("")
    with monkeypatch.context() as elsewhere:
        elsewhere.setattr(ownership, "PID_NAMESPACE", str(tmp_path))
        owned = ClusterDirectory.open(place)
    monkeypatch.setattr(ownership, "PROC_LOCKS", str(tmp_path / "locks"))
    owner = live_owner(place)
    assert owner is not None and owner.pid == os.getpid()
    owned.close()
    assert live_owner(place) is None


def test_checking_the_owner_does_not_affect_locking(tmp_path: Path, by: str) -> None:
    ClusterDirectory.open(tmp_path).close()
    live_owner(tmp_path)
    ClusterDirectory.open(tmp_path).close()
    with ClosingLater(ClusterDirectory.open(tmp_path)):
        live_owner(tmp_path)
        with pytest.raises(ClusterLockedError):
            ClusterDirectory.open(tmp_path)


class ClosingLater:
    def __init__(self, directory: ClusterDirectory) -> None:
        self.directory = directory

    def __enter__(self) -> None:
        pass

    def __exit__(self, *_: object) -> None:
        self.directory.close()


def test_announcing_one_field_keeps_the_other(tmp_path: Path) -> None:
    directory = ClusterDirectory.open(tmp_path)
    directory.announce(incarnation="abc")
    directory.announce(listener="host:1")
    directory.announce(listener="")
    assert directory.owner().incarnation == "abc"
    assert directory.owner().listener == ""
    directory.close()
