"""The windows of an application's group of None have string keys, like those of the other groups."""

import pytest

import streamlog
from streamlog import Streams, col, count, session, tumbling


@pytest.mark.parametrize("source", ["w", "view"])
@pytest.mark.parametrize(("windows", "suffix"), [(tumbling("1d"), "@0"), (session("1d"), "@5-5")])
@pytest.mark.parametrize("coupon", ["null", 7])
def test_key_is_a_string_that_finds_its_row(coupon, windows, suffix, source):
    with streamlog.open(":memory:", sync="off") as cluster:
        orders = cluster.declare_topic("orders", key=str, value="json", partitions=2)
        for each in (None, None, coupon):
            orders.write({"coupon": each}, key="k", timestamp=5)
        app = Streams(cluster, "app")
        app.stream(orders).group_by(col.coupon).window(windows).aggregate("w", n=count()).to("w")
        app.run(stop_at_end=True)
        cluster.sql("CREATE TABLE view AS SELECT * FROM w")
        expected = {rf"\xff{suffix}": 2, f"{coupon}{suffix}": 1}
        assert dict(map(tuple, cluster.sql(f"SELECT key, n FROM {source}"))) == expected
        for key, n in expected.items():
            assert list(cluster.sql(f"SELECT n FROM {source} WHERE key = ?", key)) == [(n,)]
