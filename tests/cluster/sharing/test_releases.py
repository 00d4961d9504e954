"""Processes that share a directory must run the same release. A refused one changes nothing."""

import os
import re
from contextlib import closing

import pytest

import streamlog
from streamlog.backends.local import relay
from streamlog.cluster.sharing import frames
from streamlog.errors import ClusterLockedError, UnsupportedVersionError
from streamlog.storage import guests
from streamlog.storage.format_file import overwrite_format, read_format
from streamlog.version import VERSION

OTHERS = [
    (frames.PROTOCOL, "0.1.0", "0.4.0 or earlier"),
    (frames.PROTOCOL, "9.9.9", "9.9.9"),
    (99, VERSION, "(protocol 99)"),
]


def announce(monkeypatch, frame, protocol, version):
    """Make this process send the version of another release in the frames of one class."""
    create = getattr(frames, frame)
    monkeypatch.setattr(frames, frame, lambda _, __, *rest: create(protocol, version, *rest))


def test_guest_announces_its_release(directory, monkeypatch):
    directory.remote()
    hello, greetings = frames.Hello, set()
    monkeypatch.setattr(frames, "Hello", lambda *given: greetings.add(given[:2]) or hello(*given))
    directory.owner()
    assert greetings == {(frames.PROTOCOL, streamlog.__version__)}


@pytest.mark.parametrize(("protocol", "version", "name"), OTHERS)
def test_refused_guest_changes_nothing(directory, monkeypatch, protocol, version, name):
    owner = directory.remote()
    owner.run("cluster.create_topic('t', 1).write(b'a')")
    overwrite_format(str(directory.path), "the owner", 2)
    with monkeypatch.context() as patch:
        announce(patch, "Hello", protocol, version)
        with pytest.raises(UnsupportedVersionError, match=f"{re.escape(VERSION)}.*{re.escape(name)}"):
            directory.owner()
    assert read_format(directory.path).number == 2
    assert len(guests.incarnations(str(directory.path))) == 1
    assert owner.run("cluster.topic('t').write(b'b'); result = cluster.is_owner")
    assert directory.values(directory.owner()) == [b"a", b"b"]


@pytest.mark.parametrize(("protocol", "version", "name"), OTHERS)
def test_relayed_request_is_refused(directory, monkeypatch, protocol, version, name):
    directory.remote()
    announce(monkeypatch, "Ask", protocol, version)
    with pytest.raises(RuntimeError, match=re.escape(name)):
        relay.ask(directory.path, {}, 60_000)


@pytest.mark.parametrize(("version", "name"), [(None, "0.4.0 or earlier"), ("9.9.9", "9.9.9")])
def test_directory_is_not_taken_from_the_guests_of_another_release(directory, monkeypatch, version, name):
    """Their owner has exited, and none of them has taken over yet."""
    directory.owner().close()
    overwrite_format(str(directory.path), "the owner", 2)
    with monkeypatch.context() as patch:
        patch.setattr(guests, "VERSION", version)
        presence = guests.Presence(str(directory.path), "0" * 16, 0)
    with closing(presence):
        with pytest.raises(UnsupportedVersionError, match=f"process {os.getpid()}.*{re.escape(name)}"):
            directory.owner()
        with pytest.raises(ClusterLockedError):
            streamlog.open(directory.path)
        assert read_format(directory.path).number == 2
    assert directory.owner().is_owner
    assert read_format(directory.path).number == 6
