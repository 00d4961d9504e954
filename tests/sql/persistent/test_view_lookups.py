"""A table that looks up an aggregated view warns once a row appears or changes after its lookup, and only then."""

import pytest

from tests.sql.typed_records import memory_cluster
from tests.streams.pricing import AS_OF, Price, Pricing
from tests.streams.scenes import warned

TABLE = "CREATE TABLE result AS SELECT p.id, SUM(v.top) AS top FROM {} GROUP BY p.id"
JOIN = "LEFT JOIN best v ON p.key = v.farm"
LOOKUPS = {
    "simple": TABLE.format(f"pickups p {JOIN}"),
    "swapped": TABLE.format("best v JOIN pickups p ON p.key = v.farm"),
    "computed": TABLE.format("pickups p LEFT JOIN best v ON LCASE(p.key) = v.farm"),
    "nested": TABLE.format(f"(SELECT key, id FROM pickups WHERE id >= 0) p {JOIN}"),
    "second": TABLE.format(f"pickups p LEFT JOIN prices {AS_OF} r ON p.key = r.key {JOIN}"),
}


def warns(statement, farm, cents, pause):
    """Look up the farms 0 and 1, of which only 0 has an offer, and return whether one more offer causes a warning."""
    warned()
    with memory_cluster() as cluster:
        pricing = Pricing(cluster)
        offers = cluster.declare_topic("offers", key=str, value=Price, partitions=2)
        cluster.sql("CREATE TABLE best AS SELECT key AS farm, MAX(cents) AS top FROM offers GROUP BY key")
        _ = cluster.sql(f"{statement}; PAUSE ALL").warnings
        offers.write(Price(40), key="farm-0", timestamp=pricing.time_ms(0))
        pricing.pickup(0, 1)
        pricing.pickup(1, 1)
        if pause != "backlog":
            cluster.sql("RESUME ALL; SELECT * FROM result" + "; PAUSE ALL" * (pause == "restart"))
        assert "lookup-misses-changes" not in warned()
        offers.write(Price(cents), key=f"farm-{farm}", timestamp=pricing.time_ms(2))
        cluster.sql("RESUME best; SELECT * FROM best")
        pricing.pickup(farm, 3)
        cluster.sql("RESUME ALL; SELECT * FROM result")
    return "lookup-misses-changes" in warned()


@pytest.mark.parametrize(
    ("farm", "cents", "is_stale"), [(0, 50, True), (1, 50, True), (0, 30, False), (2, 50, False)]
)
@pytest.mark.parametrize(
    ("form", "pause"),
    [("simple", "backlog"), ("nested", "running"), *((form, "restart") for form in LOOKUPS)],
)
def test_change_after_a_lookup(form, pause, farm, cents, is_stale):
    assert warns(LOOKUPS[form], farm, cents, pause) == is_stale


def test_lookup_after_a_step_with_state():
    assert warns(TABLE.format(f"(SELECT DISTINCT key, id FROM pickups) p {JOIN}"), 0, 50, "restart")


@pytest.mark.parametrize(
    "statement",
    [
        f"CREATE STREAM result AS SELECT p.id, v.top FROM pickups p {JOIN}",
        LOOKUPS["simple"].replace("best", f"best {AS_OF}"),
        LOOKUPS["simple"].replace("best", "best FOR SYSTEM_TIME AS OF PROCTIME() AS"),
        LOOKUPS["simple"].replace("best", "(SELECT * FROM best)"),
    ],
)
def test_query_that_states_its_intent(statement):
    assert not warns(statement, 0, 50, "restart")
