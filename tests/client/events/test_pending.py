"""A `process` handler that reads the event store to which it writes."""

import asyncio

import pytest

import streamlog
import streamlog.aio
from streamlog import Record
from streamlog.errors import IllegalStateError

KEYS = (b"a", b"d")


@pytest.fixture
def cluster():
    with streamlog.open(":memory:") as cluster:
        for key in KEYS:
            cluster.event_store("wallets", partitions=2).append(key, [b"100"])
            cluster.event_store("commands", partitions=2).append(key, [b"-30"] * 40)
        yield cluster


def balance(events):
    return sum(int(event.value) for event in events)


def process(cluster, handler, **options):
    cluster.process(
        cluster.consumer_group("g", ["commands"]), handler, to="wallets", stop_at_end=True, **options
    )
    return [balance(cluster.event_store("wallets").read(key)) for key in KEYS]


@pytest.mark.parametrize("options", [{}, {"exactly_once": False}, {"max_poll_records": 2}])
def test_read_includes_pending_events_once(cluster, caplog, options):
    wallets = cluster.event_store("wallets")

    def decide(command):
        history = wallets.read(command.key)
        assert wallets.last(command.key).value == history[-1].value
        assert namesake.read(command.key) == []
        if balance(history) >= 30:
            return [b"-10", Record(key=command.key, value=b"-20")]

    with streamlog.open(":memory:") as other:
        namesake = other.event_store("wallets")
        assert process(cluster, decide, **options) == [10, 10]
    assert not caplog.text


def test_version_counts_pending_events(cluster):
    wallets = cluster.event_store("wallets")

    def decide(command):
        history = wallets.read(command.key)
        assert history.version == history[-1].offset + 1 > 0
        return b"-1"

    assert process(cluster, decide) == [60, 60]


def test_version_of_a_kept_history_with_pending_events_is_rejected(cluster):
    wallets, histories = cluster.event_store("wallets"), []
    process(cluster, lambda command: histories.append(wallets.read(command.key)) or b"-1")
    with pytest.raises(IllegalStateError, match="read the key again"):
        _ = histories[1].version


def test_append_follows_pending_events(cluster):
    wallets = cluster.event_store("wallets")

    def decide(command):
        wallets.append(command.key, [b"1"], expected=wallets.last(command.key).offset + 1)
        return b"-2"

    assert process(cluster, decide, exactly_once=False) == [60, 60]
    assert [event.value for event in wallets.read(b"a")][1:] == [b"1", b"-2"] * 40


def test_snapshots_count_pending_events(cluster, caplog):
    wallets, snapshots = cluster.event_store("wallets"), dict.fromkeys(KEYS, (0, 0))

    def decide(command):
        cents, version = snapshots[command.key]
        history = wallets.read(command.key, after=version)
        snapshots[command.key] = cents + balance(history), history.version
        return command.value if cents + balance(history) >= 30 else None

    assert process(cluster, decide) == [10, 10]
    assert not caplog.text


def test_asyncio_handler_sees_its_pending_events():
    async def main():
        async with streamlog.aio.open(":memory:") as cluster:
            wallets = await cluster.event_store("wallets", partitions=1)
            assert await wallets.append_many({key: [b"100"] for key in KEYS}) == {b"a": 1, b"d": 2}
            await (await cluster.event_store("commands", partitions=2)).append(b"a", [b"-30"] * 9)

            async def decide(command):
                return command.value if balance(await wallets.read(command.key)) >= 30 else None

            await cluster.process(
                cluster.consumer_group("g", ["commands"]), decide, to="wallets", stop_at_end=True
            )
            assert balance(await wallets.read(b"a")) == 10

    asyncio.run(main())
