"""A `process` handler that reads the event store to which it writes."""

import asyncio

import pytest

import streamlog
import streamlog.aio
from streamlog import Record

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


@pytest.mark.parametrize(
    "use", [lambda store, key: store.read(key).version, lambda store, key: store.read(key, after=1)]
)
def test_versions_warn_of_pending_events(cluster, caplog, use):
    wallets = cluster.event_store("wallets")

    def decide(command):
        use(wallets, command.key)
        return b"0"

    process(cluster, decide)
    assert "[version-omits-pending-events]" in caplog.text


def test_snapshots_are_right_with_one_record_per_poll(cluster, caplog):
    wallets, snapshots = cluster.event_store("wallets"), dict.fromkeys(KEYS, (0, 0))

    def decide(command):
        cents, version = snapshots[command.key]
        history = wallets.read(command.key, after=version)
        snapshots[command.key] = cents + balance(history), history.version
        return command.value if cents + balance(history) >= 30 else None

    assert process(cluster, decide, max_poll_records=1) == [10, 10]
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
