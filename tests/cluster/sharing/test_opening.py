"""Opening a shared directory, and choosing its owner."""

import asyncio
import errno
import os
import socket
import stat
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

import streamlog
import streamlog.aio
from streamlog.backends.local.opening import (
    discard_if_unused,
    open_as_owner,
    open_for_command,
    share_by_default,
)
from streamlog.backends.local.roles import Priority
from streamlog.client.services.internals import backend_of
from streamlog.cluster.sharing import frames, sockets
from streamlog.errors import ClusterLockedError, ConfigError, CorruptStoreError
from streamlog.runtime import ThreadedRuntime
from streamlog.runtime.platform import posix_sockets
from streamlog.storage.guests import Presence
from tests.support.waiting import until


def test_exclusive_and_shared_openers_reject_each_other(directory):
    remote = directory.remote()
    with pytest.raises(ClusterLockedError, match="shared=True") as raised:
        streamlog.open(directory.path)
    assert raised.value.pid == remote.pid
    remote.run("cluster.close(); cluster = streamlog.open(sys.argv[1])")
    with pytest.raises(ClusterLockedError, match=r"exclusively.*shared=True"):
        directory.owner()
    assert not list((directory.path / "guests").iterdir())


@pytest.mark.parametrize("is_shared", [True, False])
def test_they_also_reject_each_other_within_a_process(tmp_path, is_shared):
    with streamlog.open(tmp_path, shared=is_shared), pytest.raises(ClusterLockedError, match="shared=True"):
        streamlog.open(tmp_path, shared=not is_shared)


def test_openings_in_one_process_share_one_owner(directory):
    first, second = directory.owner(), directory.owner()
    first.close()
    assert second.is_owner
    assert backend_of(first) is backend_of(second)
    with pytest.raises(ConfigError, match="sync"):
        directory.owner(sync="full")


def test_memory_and_read_only_ignore_the_flag(directory):
    with streamlog.open(":memory:", shared=True) as cluster:
        assert cluster.is_owner
        assert not (cluster.path / "OWNER").exists()
    directory.owner()
    with streamlog.open(directory.path, mode="r", shared=True) as reader:
        assert not reader.is_owner


def test_connect_and_asyncio_share(directory):
    directory.remote().run("cluster.create_topic('t')")

    async def main():
        async with streamlog.aio.open(directory.path, shared=True, sync="off") as cluster:
            assert not cluster.is_owner
            async with (
                cluster.producer() as producer,
                cluster.consumer_group("g", ["t"]).consumer() as consumer,
            ):
                await producer.send("t", b"one")
                async for record in consumer:
                    return record.value

    assert asyncio.run(main()) == b"one"
    with streamlog.connect(f"streamlog://{directory.path}", shared=True, sync="off") as cluster:
        assert directory.values(cluster) == [b"one"]


@pytest.mark.parametrize("option", [{"sync": "full"}, {"num_partitions": 7}, {"brokers": 2}])
def test_different_option_is_rejected_by_name(directory, option):
    directory.remote()
    with pytest.raises(ConfigError) as raised:
        directory.owner(**option)
    assert [raised.value.option] == list(option)
    assert not directory.owner().is_owner


def test_directory_without_an_owner_is_reserved_for_its_guests(directory):
    directory.owner().close()
    presence = Presence(str(directory.path), "0" * 16, Priority.PROGRAM)  # a guest that is about to take over
    presence.record_terms("off", {"num_partitions": 5})
    with pytest.raises(ClusterLockedError, match="shared=True"):
        streamlog.open(directory.path)
    with pytest.raises(ConfigError, match="num_partitions"):
        directory.owner()
    assert directory.guest().config["num.partitions"] == "5"
    presence.close()


def test_liveness_of_a_guest_does_not_depend_on_its_pid(directory):
    """A process in another container has a pid that means nothing here, or belongs to another process."""
    directory.owner().close()
    (directory.path / "guests" / ("0" * 16)).write_text(f'{{"pid": {os.getpid()}}}')
    streamlog.open(directory.path).close()


def test_failed_takeover_reports_its_cause_and_releases_the_lock(directory, monkeypatch):
    owner, guest = directory.owner(), directory.guest()
    producer = guest.producer()
    owner.create_topic("t")
    producer.send("t", b"before").result()

    def fail(*_):
        raise CorruptStoreError("the store is unreadable")

    with monkeypatch.context() as patch:
        patch.setattr("streamlog.backends.local.shared.BrokerCluster", fail)
        owner.close()
        with pytest.raises(CorruptStoreError, match="unreadable"):
            producer.send("t", b"failed").result()
        assert directory.remote().run("result = cluster.is_owner")
    until(lambda: backend_of(guest).welcome.pid != os.getpid())
    producer.send("t", b"after").result()
    assert directory.values(guest) == [b"before", b"after"]


def test_command_adopts_the_options_of_the_owner(directory):
    directory.owner(num_partitions=3)
    with open_for_command(directory.path) as command:
        assert (command.is_owner, len(command.create_topic("t"))) == (False, 3)
    with pytest.raises(ConfigError, match="num_partitions"):
        open_for_command(directory.path, config={"num.partitions": "1"})


def test_command_hands_over_to_a_program_and_takes_over_again(directory):
    with open_for_command(directory.path) as command, command.producer() as producer:
        command.create_topic("t")
        producer.send("t", b"alone").result()
        assert command.is_owner
        program = directory.owner(num_partitions=2)
        assert (program.is_owner, command.is_owner) == (True, False)
        producer.send("t", b"guest").result()
        program.close()
        producer.send("t", b"owner").result()
        assert command.is_owner
        assert directory.values(command) == [b"alone", b"guest", b"owner"]
        assert any("BrokerTopicMetrics" in name for name in command.metrics())


def test_benchmark_takes_over_from_a_command_but_not_from_a_program(directory):
    with open_for_command(directory.path), open_as_owner(directory.path, takes_over=False) as server:
        assert server.is_owner
    directory.owner()
    with pytest.raises(ClusterLockedError, match="already served"):
        open_as_owner(directory.path, sync="off", takes_over=False)


def test_unused_directory_of_a_command_is_emptied(tmp_path):
    with open_for_command(tmp_path) as command:
        discard_if_unused(command)
    assert not list(tmp_path.iterdir())


def test_programs_share_by_default_under_a_command(directory):
    directory.remote()
    with share_by_default(), streamlog.open(directory.path, sync="off") as cluster:
        assert not cluster.is_owner


@pytest.mark.parametrize("has_proc", [True, False])
def test_path_may_be_too_long_for_a_socket_address(directory, monkeypatch, has_proc):
    if not has_proc:
        monkeypatch.setattr(posix_sockets, "PROC_DESCRIPTORS", str(directory.path / "missing"))
    directory.path = directory.path / ("d" * 200)
    owner = directory.owner()
    directory.guest().create_topic("t")
    assert owner.topics == ["t"]


def test_only_the_user_may_connect(directory):
    directory.owner()
    assert stat.S_IMODE((directory.path / "OWNER").stat().st_mode) == 0o600


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
def test_what_root_creates_belongs_to_the_owner_of_the_directory(directory):
    directory.path.mkdir()
    os.chown(directory.path, 12345, 12345)
    directory.owner()
    with directory.guest().state_store("own"):
        assert {path.lstat().st_uid for path in directory.path.rglob("*")} == {12345}


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
@pytest.mark.parametrize("options", [{}, {"mode": "r"}])
def test_root_does_not_lock_the_owner_out_of_a_backup(tmp_path, options):
    with streamlog.open(tmp_path / "original") as cluster:
        cluster.backup(path := tmp_path / "copy")
    (tmp_path / "elsewhere").touch()
    for file in (path, *path.rglob("*")):
        os.chown(file, 12345, 12345)
    (path / "link").symlink_to(tmp_path / "elsewhere")
    with streamlog.open(path, **options):
        assert {file.lstat().st_uid for file in path.rglob("*")} == {12345}
    assert (tmp_path / "elsewhere").stat().st_uid == 0


SECOND = """
import sys, streamlog
try:
    with streamlog.open(sys.argv[1], shared=sys.argv[2] == "shared") as cluster, cluster.producer() as producer:
        producer.send("t", b"second").result()
        print("owner" if cluster.is_owner else "guest")
except streamlog.errors.ClusterLockedError as error:
    print(error)
"""


@pytest.mark.parametrize("is_shared", [False, True])
def test_deleting_the_lock_file_gives_no_second_owner(tmp_path, is_shared):
    def second(role):
        return subprocess.check_output([sys.executable, "-c", SECOND, tmp_path, role], text=True)

    with streamlog.open(tmp_path, shared=is_shared) as cluster:
        cluster.create_topic("t")
        (tmp_path / "LOCK").unlink()
        assert ("is already open" if is_shared else "LOCK file was deleted or replaced") in second(
            "exclusive"
        )
        assert not is_shared or second("shared") == "guest\n"
        assert len(cluster.topic("t")[0].read()) == is_shared
    assert second("exclusive") == "owner\n"


@pytest.mark.parametrize("is_shared", [False, True])
def test_link_in_the_path_is_resolved_once(tmp_path, is_shared):
    for name in ("old", "new"):
        (tmp_path / name).mkdir()
    (tmp_path / "current").symlink_to("old")
    with streamlog.open(tmp_path / "current/data", shared=is_shared) as cluster:
        (tmp_path / "current").unlink()
        (tmp_path / "current").symlink_to("new")
        cluster.add_broker()
        cluster.state_store("own").close()
        assert cluster.path == tmp_path / "current/data"
    assert list((tmp_path / "new").iterdir()) == [] and (tmp_path / "old/data/broker-1").is_dir()


@pytest.mark.parametrize("data", [b"\0\0\0\3abc", b"\xff\xff\xff\xff", bytes(frames.encode(frames.Listen()))])
def test_malformed_frame_closes_only_its_own_connection(directory, monkeypatch, data):
    directory.owner()
    guest = directory.guest()
    welcome = backend_of(guest).welcome
    monkeypatch.chdir(directory.path)
    with socket.socket(socket.AF_UNIX) as client:
        client.connect("OWNER")
        client.sendall(data)
        assert client.recv(100) == b""
    guest.create_topic("t")
    assert backend_of(guest).welcome is welcome


def test_host_keeps_serving_while_it_cannot_accept_connections(directory, monkeypatch):
    directory.owner()
    guest, failures, accept = directory.guest(), [], sockets.SocketListener.accept

    def exhausted(listener):
        if "t" in guest.topics:
            return accept(listener)
        failures.append(None)
        raise OSError(errno.EMFILE, "Too many open files")

    monkeypatch.setattr(sockets.SocketListener, "accept", exhausted)
    with ThreadPoolExecutor() as pool:
        opening = pool.submit(directory.guest)
        until(lambda: failures)
        guest.create_topic("t")
        assert opening.result().topics == ["t"]


def test_exclusive_cluster_imports_nothing_for_sharing(tmp_path):
    program = """if True:
        import re, sys, streamlog
        with streamlog.open(sys.argv[1], sync="off") as cluster, cluster.producer(transactional_id="x") as producer:
            cluster.create_topic("t")
            with producer.transaction():
                producer.send("t", b"x")
            with cluster.consumer_group("g", ["t"]).consumer(stop_at_end=True) as consumer:
                list(consumer)
        print([name for name in sys.modules if re.search("shar[ie]|guest|^socket$", name)])
    """
    done = subprocess.run(
        [sys.executable, "-c", program, tmp_path], capture_output=True, text=True, check=True
    )
    assert done.stdout == "[]\n"


@pytest.mark.parametrize("is_guest", [False, True])
def test_program_that_only_writes_imports_no_unused_engine(directory, is_guest):
    program = """if True:
        import sys, streamlog
        with streamlog.open(sys.argv[1], shared=True, sync="off") as cluster:
            cluster.create_topic("t", partitions=2).write(b"x")
        print(*sys.modules)
    """
    unused = ["broker.replication", "client.consuming", "core.group.group_machine", "storage.verification"]
    if is_guest:
        directory.owner()
        unused += ["broker.broker", "cluster.cluster", "cluster.sharing.host"]
    loaded = subprocess.check_output([sys.executable, "-c", program, directory.path], text=True).split()
    assert [name for name in unused if f"streamlog.{name}" in loaded] == []


def test_closing_disconnects_queued_openers_although_a_child_shares_the_socket(tmp_path):
    transport = sockets.SocketTransport(ThreadedRuntime())
    listener = transport.listen(str(tmp_path))
    inherited = os.dup(listener.socket.fileno())  # as in a child that was forked in C
    queued = [transport.connect(str(tmp_path)) for _ in range(2)]
    try:
        listener.close()
        assert [connection.socket.recv(1) for connection in queued] == [b"", b""]
    finally:
        os.close(inherited)
        for connection in queued:
            connection.close()
