"""A stored query keeps its semantics, lookups and layout, until it is replaced with the property `semantics`."""

import pytest

from tests.promises.archives import archives, extract, open_after
from tests.promises.semantics import SCRIPT, VIEWS, order_from
from tests.sql.persistent.helpers import STANDARD, bag

LOOKED_UP = {("Oslo", 1): 1, ("Rome", 1): 1}
KEPT = {
    "by_key": {("a", 2): 1},
    "by_who": {("ann", 2): 1},
    "ages": {("Oslo", 0): 1, ("Rome", 30): 1},
    "recent": {(4,): 1},
    **dict.fromkeys(("joined", "nested", "explicit"), LOOKED_UP),
}


@pytest.fixture(autouse=True, params=archives("semantics"), ids=lambda path: path.parent.name)
def directory(request, tmp_path, monkeypatch):
    extract(request.param, tmp_path)
    monkeypatch.chdir(tmp_path)


def explained(cluster, name):
    return "\n".join(row.plan for row in cluster.sql(f"EXPLAIN {name}"))


@pytest.mark.parametrize("script", [SCRIPT, "RESUME ALL"], ids=["script", "stored"])
def test_query_keeps_its_semantics(script):
    with open_after(1, sync="off") as cluster:
        cluster.sql(script)
        order_from(cluster, "Rome")
        assert {name: bag(cluster, f"SELECT * FROM {name}") for name in KEPT} == KEPT
        assert all("stored options" in explained(cluster, name) for name in KEPT)
        assert "semantics: ksqldb" in explained(cluster, "ages")
        assert "users is looked up" in explained(cluster, "nested")
        cluster.sql("CREATE TABLE later AS SELECT n, COUNT(*) AS keys FROM by_key GROUP BY n")
        assert "semantics: standard" in explained(cluster, "later")


def test_property_rebuilds_a_query_with_its_layout():
    for hours, city in enumerate(["Rome", "Bern"], 1):
        with open_after(hours, sync="off") as cluster:
            for name, query in VIEWS.items():
                columns = list(cluster.sql(f"DESCRIBE {name}"))
                reply = cluster.sql(f"CREATE OR REPLACE TABLE {name} {STANDARD} AS {query}")
                assert reply.message.startswith("rebuilt" if hours == 1 else "replaced")
                assert list(cluster.sql(f"DESCRIBE {name}")) == columns
                assert "stored options" not in explained(cluster, name)
            order_from(cluster, city)
            for name, query in VIEWS.items():
                assert bag(cluster, f"SELECT * FROM {name}") == bag(cluster, query), name
