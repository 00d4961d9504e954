"""Requests that the owner of a directory relays to the handlers of all its processes."""

import socket

import pytest

import streamlog
from streamlog.backends.local.relay import NoListenerError, answering, ask
from streamlog.errors import ClusterLockedError, InvalidRequestError, StreamlogTimeoutError

FORKING_OWNER = """
import os
from streamlog.backends.local.relay import answering
cluster.close()
cluster = streamlog.open(sys.argv[1])
answering(cluster, len)
started, starting = os.pipe()
if not os.fork():
    os.write(starting, b"x")
    os.read(0, 1)  # until the test ends
    os._exit(0)
os.read(started, 1)
"""


def test_exclusive_owner_answers_while_it_has_handlers(tmp_path):
    with streamlog.open(tmp_path, sync="off") as cluster:
        stop = answering(cluster, lambda request: (stop(), request["n"] + 1)[1])
        assert ask(tmp_path, {"n": 1}) == [2]
        with pytest.raises(NoListenerError):
            ask(tmp_path, {"n": 1})
        assert not (tmp_path / "OWNER").exists()


def test_exclusive_owner_replaces_a_stale_socket_and_survives_garbage(tmp_path, monkeypatch):
    with streamlog.open(tmp_path / ("d" * 200), sync="off") as cluster:
        monkeypatch.chdir(cluster.path)
        with socket.socket(socket.AF_UNIX) as stale:
            stale.bind("OWNER")
        with pytest.raises(NoListenerError):
            ask(cluster.path, {})
        stop = answering(cluster, len)
        with socket.socket(socket.AF_UNIX) as silent, socket.socket(socket.AF_UNIX) as garbled:
            silent.connect("OWNER")
            garbled.connect("OWNER")
            garbled.sendall(b"GET / HTTP/1.1\r\n\r\n")
            assert garbled.recv(100) == b""
            assert ask(cluster.path, {"a": 1}) == [1]
        stop()


def test_child_of_a_dead_exclusive_owner_does_not_keep_the_socket_open(directory):
    remote = directory.remote()
    remote.run(FORKING_OWNER)
    assert ask(directory.path, {}) == [0]
    remote.process.kill()
    remote.process.wait()
    with pytest.raises(NoListenerError):
        ask(directory.path, {})


def test_exclusive_owner_with_a_handler_admits_no_guests(directory):
    with streamlog.open(directory.path, sync="off") as cluster:
        stop = answering(cluster, lambda _: None)
        with pytest.raises(ClusterLockedError):
            directory.guest()
        assert ask(directory.path, {}) == []
        stop()


def test_all_processes_answer_also_after_a_takeover(directory):
    owner, first, second = directory.owner(), directory.guest(), directory.guest()
    assert ask(directory.path, {}) == []
    for name, cluster in (("owner", owner), ("first", first), ("second", second)):
        answering(cluster, lambda _, name=name: name)
    answering(first, lambda _: None)
    answers = ask(directory.path, {})
    assert (answers[0], sorted(answers)) == ("owner", ["first", "owner", "second"])
    owner.close()
    assert sorted(ask(directory.path, {})) == ["first", "second"]


def test_failure_of_a_handler_is_raised(directory):
    directory.owner()
    answering(directory.guest(), lambda request: request["missing"])
    with pytest.raises(RuntimeError, match="missing"):
        ask(directory.path, {})


def test_only_a_stopped_process_with_handlers_delays_the_answer(directory):
    directory.owner()
    remote = directory.remote()
    remote.stop()
    assert ask(directory.path, {}) == []
    remote.resume()
    remote.run("from streamlog.backends.local.relay import answering; answering(cluster, len)")
    remote.stop()
    with pytest.raises(StreamlogTimeoutError, match="is not responding"):
        ask(directory.path, {}, 50)
    remote.kill()
    assert ask(directory.path, {}) == []


def test_oversized_request_and_unknown_plugin_are_rejected(directory):
    directory.owner()
    with pytest.raises(InvalidRequestError, match="limit"):
        ask(directory.path, {"data": bytes(1 << 20)})
    with pytest.raises(RuntimeError, match="unknown plug-in"):
        ask(directory.path, {}, plugin="streamlog.version")
