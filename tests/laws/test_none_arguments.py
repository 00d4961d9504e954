"""A missing value never selects everything: None raises, and so does an empty name on the command line."""

import asyncio

import pytest

from streamlog import Streams, aio, connectors, mirror
from streamlog.cli import main
from streamlog.errors import StreamlogError
from streamlog.testing import Faults
from tests.laws.cells import cells
from tests.laws.rivals import in_a_directory


@pytest.fixture
def shop(cluster):
    """Return a cluster with something for each call to change, and check afterwards that none has."""

    def state():
        ends = {name: [one.high_watermark for one in cluster.topic(name)] for name in ("orders", "dead")}
        return ends, group.offsets(), cluster.schemas.versions("s"), cluster.config, cluster.topics

    orders = cluster.declare_topic("orders", key=str, value=int, partitions=2)
    orders.write(1, key="a")
    group = cluster.consumer_group("g", [orders])
    group.run(lambda _: 1 / 0, dead_letters="dead", stop_at_end=True)
    cluster.schemas.register("s", '"int"')
    before = state()
    yield cluster
    assert state() == before


def application(cluster):
    app = Streams(cluster, "app")
    app.stream("orders").group_by_key().count("counts")
    return app


def seek(cluster, method, partitions):
    with cluster.consumer() as consumer:
        consumer.assign([("orders", 0)])
        getattr(consumer, method)(partitions)


# These have the same form in asyncio.
SHARED_CALLS = {
    "read": lambda cluster, value: cluster.topic("orders").read(key=value),
    "follow": lambda cluster, value: cluster.topic("orders").read(key=value, follow=True),
    "reset_offsets": lambda cluster, value: cluster.consumer_group("g").reset_offsets(topics=value),
    "alter_config": lambda cluster, value: cluster.alter_config({"log.retention.ms": 10**9}, broker=value),
    "delete_schema": lambda cluster, value: cluster.schemas.delete("s", value),
    "set_compatibility": lambda cluster, value: cluster.schemas.set_compatibility("NONE", value),
}
CALLS = {
    **SHARED_CALLS,
    "elect_topic": lambda cluster, value: cluster.elect_leaders(value),
    "elect_partitions": lambda cluster, value: cluster.elect_leaders("orders", value),
    "reset_store": lambda cluster, value: application(cluster).reset(value),
    "seek_to_end": lambda cluster, value: seek(cluster, "seek_to_end", value),
    "seek_to_beginning": lambda cluster, value: seek(cluster, "seek_to_beginning", value),
    "resend": lambda cluster, value: connectors.resend(cluster, "dead", offsets=value),
    "mirror_topics": lambda cluster, value: mirror(cluster, "copy", value),
    "mirror_groups": lambda cluster, value: mirror(cluster, "copy", "orders", groups=value),
    "mirror_source_topics": lambda cluster, value: connectors.mirror(cluster, value),
    "mirror_source_groups": lambda cluster, value: connectors.mirror(cluster, groups=value),
    "expire_session": lambda cluster, value: Faults(cluster).expire_session("g", value),
}


@cells(
    call=CALLS,
    where=lambda call, backend: backend == "owner" or (backend == "guest" and call != "expire_session"),
)
def test_none_is_rejected(shop, call, warned):
    warned.take()
    with pytest.raises(StreamlogError, match="None"):
        call(shop, None)


@cells(call=SHARED_CALLS)
def test_none_is_rejected_in_asyncio(call):
    async def main():
        async with aio.open(":memory:") as cluster:
            await cluster.create_topic("orders", partitions=2)
            with pytest.raises(StreamlogError, match="None"):
                await call(cluster, None)

    asyncio.run(main())


@cells(call={name: CALLS[name] for name in ("reset_offsets", "resend")}, where=in_a_directory)
def test_empty_list_selects_nothing(shop, call, warned):
    warned.take()
    call(shop, [])


@pytest.mark.parametrize(
    "command",
    [
        "topics delete orders --dir EMPTY",
        "topics describe EMPTY",
        "consume orders -g EMPTY",
        "groups reset-offsets g --to earliest --topic EMPTY",
        "groups reset-offsets g --to earliest --topic=",
        "queues purge q --jobs EMPTY",
        "queues retry q EMPTY",
        "queues cancel q EMPTY",
        "schemas delete s EMPTY",
        "schemas set-compatibility NONE EMPTY",
        "streams reset app.py --store EMPTY",
        "connect resend dead --to EMPTY",
        "connect sqlite:///shop.db orders --table EMPTY",
        "mirror one two --topics EMPTY",
        "mirror one two --groups EMPTY",
        "quotas alter --user EMPTY --config producer_byte_rate=1",
    ],
)
def test_empty_name_is_a_usage_error(command, tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    assert main([word.replace("EMPTY", "") for word in command.split()]) == 2
    assert ("cannot be empty" in (error := capsys.readouterr().err)) or "''" in error
    assert not list(tmp_path.iterdir())
