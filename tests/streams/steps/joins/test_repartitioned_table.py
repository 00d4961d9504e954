"""Old events see a newly loaded table in the same way, whether or not it is repartitioned."""

import time

import pytest

import streamlog
from streamlog import Streams, col


@pytest.mark.parametrize("commit_records", [3, 10_000])
@pytest.mark.parametrize("keys", [1, 60])
@pytest.mark.parametrize("moves_events", [False, True])
def test_old_events_join_a_repartitioned_table(moves_events, keys, commit_records):
    loaded_ms = int(time.time() * 1000) - 10_000
    with streamlog.open(":memory:") as cluster:
        shops = cluster.declare_topic("shops", key=str, value=str, table=True, partitions=2)
        sales = cluster.declare_topic("sales", key=str, value="json", partitions=3 if moves_events else 4)
        joined = cluster.declare_topic("joined", key=str, value=str, partitions=2)
        for number in range(120):
            shops.write("old" if number < 60 else "new", key=str(number % 60), timestamp=loaded_ms + number)
        for number in range(60):
            sale = {"time": 1_600_000_000_000 + number}
            sales.write(sale, key=str(59 - number % keys), timestamp=loaded_ms + 1_000)
        # Repartitioned events lose the time at which they were written. A guest also repartitions an input
        # whose single key does not reveal its partitioner.
        if not moves_events and (keys > 1 or cluster.is_owner):
            shops.write("after the events", key="59")
        app = Streams(cluster, "report", commit_records=commit_records)
        events = app.stream(sales, timestamp=col.time)
        table = app.stream(shops).repartition(4).to_table()
        (events.repartition(4) if moves_events else events).join(table, lambda sale, shop: shop).to(joined)
        app.run(stop_at_end=True)
        assert [record.value for record in joined.read()] == ["new"] * 60
