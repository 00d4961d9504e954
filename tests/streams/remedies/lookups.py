"""Follow the advice about lookups that find another version of a row."""

from tests.streams.pricing import AS_OF, Pricing
from tests.streams.remedies.shop import follows, quoted
from tests.streams.scenes import warned


@follows("To join the current rows instead", ways="global subquery lag")
def versions_compacted(shop, way):
    pricing = Pricing(shop.cluster)
    pricing.price_all(0, 40)
    pricing.pickup(0, 2)
    pricing.price_all(4, 50)
    shop.cluster.clean()
    assert pricing.run("sql") == [None]
    message = shop.warning("rows-newer-than-events")
    shop.sql("DROP STREAM paid DELETE TOPIC")
    if way == "global":
        assert pricing.run("global") == [50]
    elif way == "subquery":
        table = quoted(message, r"\(SELECT .*?\)").replace("name", "prices")
        shop.sql(f"CREATE TABLE paid AS SELECT p.id, r.cents FROM pickups p JOIN {table} r ON p.key = r.key")
        assert [row.cents for row in shop.sql("SELECT cents FROM paid")] == [50]
    else:
        shop.call(message, r"alter_config\(.*?\)", alter_config=pricing.prices.alter_config)
        pricing.pickup(0, 5)
        pricing.price_all(6, 60)
        shop.cluster.clean()
        assert pricing.query("", source="(SELECT key, id FROM pickups WHERE id > 0)") == [50]
    assert not warned()


@follows("To give late records the rows of their time", ways="python sql")
def table_becomes_versioned(shop, way):
    pricing = Pricing(shop.cluster)
    pricing.price(0, 0, 40)
    pricing.price(0, 4, 50)
    pricing.run(way, versioned=way == "sql")
    pricing.pickup(0, 2)
    assert pricing.run(way, versioned=way == "sql") == [50]
    shop.warning("rows-newer-than-events")
    pricing.prices.alter_config(min_compaction_lag_ms="7d")
    pricing.pickup(0, 2)
    assert pricing.run(way, versioned=True) == [50, 40]
    assert not warned()


@follows("This query follows the changes of the tables")
def join_cannot_follow(shop):
    pricing = Pricing(shop.cluster)
    create = "CREATE TABLE result AS SELECT p.id, LATEST_BY_OFFSET(v.cents, 2) AS n FROM pickups p JOIN prices {} v "
    create += "ON p.key = v.key GROUP BY p.id"
    assert "FOR SYSTEM_TIME AS OF" in shop.error(shop.sql, create.format(""))
    shop.sql(create.format(AS_OF))
    pricing.price(0, 0, 40)
    pricing.pickup(0, 2)
    pricing.price(0, 4, 50)
    assert [row.n for row in shop.sql("SELECT n FROM result")] == [[40]]


@follows("To use the view's current rows", ways="subquery table")
def view_lacks_versions(shop, way):
    pricing = Pricing(shop.cluster, min_compaction_lag_ms="7d")
    pricing.price(0, 0, 40)
    pricing.pickup(0, 2)
    pricing.price(0, 4, 50)
    select = "SELECT p.id, v.cents FROM pickups p JOIN {} v ON p.key = v.farm"
    shop.sql("CREATE TABLE listed AS SELECT key AS farm, cents FROM prices; SELECT * FROM listed")
    shop.sql(f"CREATE STREAM paid AS {select.format('listed')}; DROP STREAM paid DELETE TOPIC")
    shop.warning("rows-newer-than-events")
    if way == "table":
        assert pricing.run("sql") == [40]
    else:
        shop.sql(f"CREATE TABLE paid AS {select.format('(SELECT * FROM listed)')}")
        assert [row.cents for row in shop.sql("SELECT cents FROM paid")] == [50]
    assert not warned()
