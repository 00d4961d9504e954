"""Joins find every match whichever partitioners wrote their inputs, or else warn."""

import pytest

from streamlog import Streams, col
from streamlog.client.services.internals import backend_of
from streamlog.errors import TopologyChangedError
from streamlog.streams.running import decisions
from streamlog.streams.running.decisions import Decisions
from streamlog.streams.running.key_placement import SAMPLE_OFFSETS
from streamlog.streams.running.main_loop import opened
from streamlog.streams.tasks.store_signatures import note_meanings
from streamlog.testing import TopologyDriver
from tests.streams.partitioned_joins import DIRECT, JOINS, NUMBERS, REPARTITIONED, Shop, by_last_digit

MORE = range(40, 60)


def catch_up(engine):
    while engine.step(0.0) or not engine.tasks or not engine.is_caught_up(engine.ends()):
        pass


@pytest.mark.parametrize(
    ("orders", "customers"),
    [
        ("murmur2", "murmur2"),
        ("crc32", "murmur2"),
        ("murmur2", "crc32"),
        ("crc32", by_last_digit),
        (by_last_digit, by_last_digit),
    ],
)
@pytest.mark.parametrize("join", JOINS)
def test_join_finds_every_match_before_and_after_a_restart(cluster, join, orders, customers):
    shop = Shop(cluster, join)
    shop.write_customers(customers, [*NUMBERS, *MORE])
    for numbers in (NUMBERS, MORE):
        shop.write_orders(orders, numbers)
        shop.app().run(stop_at_end=True)
        assert shop.matched() == list(range(numbers.stop))
    is_needed = orders != customers if join in DIRECT else customers is by_last_digit
    assert len(shop.repartitioned_inputs()) == is_needed


@pytest.mark.parametrize("join", REPARTITIONED)
def test_partitioner_is_inferred_from_records_that_arrive_after_the_start(cluster, join):
    shop = Shop(cluster, join)
    shop.app().run(stop_at_end=True)
    with opened(shop.app().program) as engine:
        catch_up(engine)
        shop.write("crc32", "murmur2")
        catch_up(engine)
    shop.write("crc32", "murmur2", MORE)
    shop.app().run(stop_at_end=True)
    assert shop.matched() == [*NUMBERS, *MORE]


def test_empty_input_may_use_any_partitioner_if_the_table_uses_murmur2(cluster):
    shop = Shop(cluster, "stream-table")
    shop.write_customers("murmur2")
    with opened(shop.app().program) as engine:
        shop.write_orders("crc32")
        catch_up(engine)
    assert shop.matched() == list(NUMBERS)
    assert shop.repartitioned_inputs() == ["app-orders-input-repartition"]


@pytest.mark.parametrize("join", DIRECT)
def test_mismatch_after_the_start_is_repartitioned_while_there_is_no_state(cluster, join):
    shop = Shop(cluster, join)
    with opened(shop.app().program) as engine:
        shop.write("crc32", "murmur2")
        catch_up(engine)
    assert shop.matched() == list(NUMBERS)


@pytest.mark.parametrize("join", DIRECT)
def test_next_process_may_repartition_immediately(cluster, join, monkeypatch):
    shop = Shop(cluster, join)
    monkeypatch.setattr(backend_of(cluster), "own_name", "first")
    shop.app().run(stop_at_end=True)
    shop.write("crc32", "murmur2")
    monkeypatch.setattr(backend_of(cluster), "own_name", "second")
    shop.app().run(stop_at_end=True)
    assert shop.matched() == list(NUMBERS)


@pytest.mark.parametrize("join", DIRECT)
def test_mismatch_in_an_input_with_state_stops_until_a_reset(cluster, join):
    shop = Shop(cluster, join)
    shop.write("crc32", "crc32")
    app = shop.app()
    with opened(app.program) as engine:
        catch_up(engine)
        shop.write_customers("murmur2", MORE), shop.write_orders("crc32", MORE)
        with pytest.raises(TopologyChangedError, match=r"co-partitioned.*repartition\(\d\).*app.reset"):
            catch_up(engine)
    with pytest.raises(TopologyChangedError, match="co-partitioned"):
        app.run(stop_at_end=True)
    assert shop.matched() == list(NUMBERS)
    app.reset()
    app.run(stop_at_end=True)
    assert set(shop.matched()) == {*NUMBERS, *MORE}


def test_state_without_a_recorded_partitioner_keeps_crc32(cluster):
    shop = Shop(cluster, "aggregate-table")
    shop.write_orders("crc32")
    shop.app().run(stop_at_end=True)
    kept = {record.key.decode(): record.value.decode() for record in cluster.topic("app-stores")[0].read()}
    cluster.delete_topic("app-stores")
    note_meanings(cluster, "app", {key: value for key, value in kept.items() if ":" not in key})
    shop.write("crc32", "murmur2")
    app = shop.app()
    app.run(stop_at_end=True)
    assert list(app.store("n").items()) == sorted((f"c{n}", 2) for n in NUMBERS)
    assert shop.matched() == list(NUMBERS)


def test_partitioner_is_kept_when_the_join_is_removed_and_when_a_store_is_rebuilt(cluster):
    shop = Shop(cluster, "aggregate-table")
    shop.write("crc32", "murmur2")
    shop.app().run(stop_at_end=True)
    app = Streams(cluster, "app")
    app.stream("orders", key="str", value="json").group_by(col.customer).count("n")
    app.reset("n")
    shop.write_orders("crc32")
    app.run(stop_at_end=True)
    assert list(app.store("n").items()) == sorted((f"c{n}", 2) for n in NUMBERS)


def test_table_whose_oldest_rows_are_misplaced_is_repartitioned(cluster):
    shop = Shop(cluster, "rekeyed stream-table")
    shop.write_customers("crc32")
    shop.write_customers("murmur2", range(100, 100 + 8 * SAMPLE_OFFSETS))
    shop.write_orders("crc32")
    app = shop.app()
    app.run(stop_at_end=True)
    assert shop.matched() == list(NUMBERS)
    assert shop.repartitioned_inputs() == ["app-customers-table-input-repartition"]
    with TopologyDriver(app) as driver:  # another cluster, in which the table needs no repartitioning
        assert "customers-table-input" not in app.program.topology.move_names
        driver.send("customers", {"n": 1}, key="c1")
        driver.send("orders", {"n": 1, "customer": "c1"})
        assert driver.read("pairs") == [("c1", [1, 1])]
    shop.app().reset()
    assert not [topic for topic in cluster.topics if topic.startswith("app-")]


@pytest.mark.parametrize(("partitioner", "partitions"), [("murmur2", 3), ("crc32", 2)])
def test_merged_inputs_share_the_state_of_a_key(cluster, partitioner, partitions):
    for topic, chosen, count in (("one", "crc32", 3), ("two", partitioner, partitions)):
        cluster.create_topic(topic, count)
        with cluster.producer(partitioner=chosen) as producer:
            producer.send_many(topic, [(b"k%d" % n, b"") for n in NUMBERS])
    app = Streams(cluster, "app")
    app.stream("one", key="str").merge(app.stream("two", key="str")).group_by_key().count("n")
    app.run(stop_at_end=True)
    assert list(app.store("n").items()) == sorted((f"k{n}", 2) for n in NUMBERS)


def test_sql_joins_topics_with_different_partitioners(cluster):
    Shop(cluster, "stream-table").write("crc32", "murmur2")
    cluster.sql("CREATE STREAM orders (id STRING KEY, n BIGINT)")
    cluster.sql("CREATE TABLE customers (id STRING PRIMARY KEY, n BIGINT)")
    query = "SELECT c.n AS n FROM orders o LEFT JOIN customers c ON o.id = c.id"
    pushed = [row.n for row in cluster.sql(f"{query} EMIT CHANGES LIMIT {len(NUMBERS)}")]
    assert set(pushed) == set(NUMBERS)
    cluster.sql(f"CREATE STREAM pairs AS {query}")
    assert {row.n for row in cluster.sql("SELECT n FROM pairs")} == set(NUMBERS)


def test_first_of_two_concurrent_proposals_wins(cluster, monkeypatch):
    program = Streams(cluster, "app").program
    first, second = Decisions(program, cluster), Decisions(program, cluster)

    def overtaken(*arguments):
        monkeypatch.undo()
        first.propose({"partitioner:n": "murmur2"})
        note_meanings(*arguments)

    monkeypatch.setattr(decisions, "note_meanings", overtaken)
    second.propose({"partitioner:n": "crc32"})
    assert first.values == second.values == Decisions(program, cluster).values == {"partitioner:n": "murmur2"}
