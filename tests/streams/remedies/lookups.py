"""Follow the advice about lookups that find another version of a row."""

from streamlog import Streams
from tests.streams.pricing import AS_OF, GONE, Pricing
from tests.streams.remedies.shop import follows
from tests.streams.scenes import warned


@follows("To keep versions from now on", ways="global latest subquery lag")
def versions_compacted(shop, way):
    pricing = Pricing(shop.cluster)
    pricing.price_all(0, 40)
    pricing.pickup(0, 2)
    pricing.price_all(4, 50)
    shop.cluster.clean()
    first = Streams(shop.cluster, "first")
    first.stream(pricing.pickups).join(first.table(pricing.prices)).to("first")
    shop.error(first.run, stop_at_end=True)
    if way == "global":
        assert pricing.run("global") == [50]
    elif way == "subquery":
        select = "SELECT p.id, r.cents FROM pickups p JOIN (SELECT * FROM prices) r ON p.key = r.key"
        assert [row.cents for row in shop.sql(f"CREATE TABLE paid AS {select}; SELECT cents FROM paid")] == [
            50
        ]
    else:
        assert pricing.run("python") == [GONE]
        if way == "lag":
            pricing.prices.alter_config(min_compaction_lag_ms="7d")
        pricing.price_all(6, 60)
        pricing.run("python")
        shop.cluster.clean()
        pricing.pickup(0, 5 if way == "lag" else 2)
        assert pricing.run("python", None if way == "lag" else False) == [GONE, 50 if way == "lag" else 60]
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
