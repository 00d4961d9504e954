"""The owner's switch interval is short only while other processes write, and only if the program has not set it."""

import pytest

from streamlog.runtime.hooks.switch_interval import DEFAULT_US, SHORT_US
from tests.support.waiting import until

INTERVAL_US = "round(sys.getswitchinterval() * 1e6)"


def interval_us(owner):
    return owner.run(f"result = {INTERVAL_US}")


@pytest.fixture
def owner(directory):
    owner = directory.remote()
    owner.run("from streamlog.cluster.sharing import host; host.ACTIVE_MS = 10**9; cluster.create_topic('t')")
    return owner


def write(directory):
    with directory.guest() as guest, guest.producer() as producer:
        producer.send("t", b"x").result()


def test_interval_is_short_until_guests_are_idle_or_the_cluster_closes(directory, owner):
    owner.run("p = cluster.producer(transactional_id='x')\nwith p.transaction(): p.send('t', b'own')")
    assert interval_us(owner) == DEFAULT_US
    write(directory)
    assert interval_us(owner) == SHORT_US
    owner.run("host.ACTIVE_MS = 0")
    write(directory)
    until(lambda: interval_us(owner) == DEFAULT_US)
    owner.run("host.ACTIVE_MS = 10**9")
    write(directory)
    owner.run("sys.setswitchinterval(sys.getswitchinterval())")  # as a library that saves and restores it
    assert interval_us(owner) == SHORT_US
    owner.run("cluster.close()")
    assert interval_us(owner) == DEFAULT_US


@pytest.mark.parametrize("is_short", [False, True])
def test_programs_own_interval_is_kept(directory, owner, is_short):
    if is_short:
        write(directory)
    owner.run("sys.setswitchinterval(0.0001)")
    write(directory)
    assert interval_us(owner) == 100
    owner.run("cluster.close()")
    assert interval_us(owner) == 100


@pytest.mark.posix("fork")
def test_forked_child_has_the_default_interval(directory, owner):
    write(directory)
    fork = f"import os; result = os.waitpid(os.fork() or os._exit({INTERVAL_US} != {DEFAULT_US}), 0)[1]"
    assert owner.run(fork) == 0
    assert interval_us(owner) == SHORT_US
