"""An earlier rule is reported only for the queries that it can have affected. `tests/promises` runs their archives."""

import pytest
from msgspec.structs import replace

import streamlog
from streamlog.sql.persistent.upgrade.earlier_rules import with_earlier_rules


@pytest.mark.parametrize(
    ("result", "version", "expected"),
    [
        ("SUM(weight)", 2, ["did not recover from a NaN"]),
        ("SUM(weight)", 8, []),
        ("SUM(n)", 2, []),
        ("MAX(ROUND(weight, 2))", 9, ["ROUND took", "ROUND takes"]),
        ("MAX(ROUND(weight, 2))", 11, ["ROUND takes"]),
        ("MAX(ROUND(weight, 2))", 12, []),
        ("COUNT(*)", 1, []),
    ],
)
def test_rule_depends_on_the_version_and_on_what_the_query_uses(result, version, expected):
    with streamlog.open(":memory:", sync="off") as cluster:
        cluster.sql("CREATE STREAM parcels (city STRING, n INT, weight DOUBLE) WITH (partitions=2)")
        cluster.sql(f"CREATE TABLE totals AS SELECT city, {result} AS result FROM parcels GROUP BY city")
        context = cluster.sql._context
        entry = replace(context.catalogue.find("totals"), semantics_version=version)
        rules = with_earlier_rules(context, entry).earlier_rules
    assert all(part in rule for part, rule in zip(expected, rules, strict=True))
