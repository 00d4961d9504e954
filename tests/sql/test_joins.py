"""The columns of joins with USING, and join keys of several types."""

import pytest

from streamlog.errors import SqlError
from tests.sql.sample_sources import cluster as cluster
from tests.sql.typed_records import both_ways, rows, write


@pytest.mark.parametrize(
    ("query", "expected"),
    [
        ("* FROM a JOIN b USING (x)", [(3, "l", "r")]),
        ("* FROM a RIGHT JOIN b USING (x)", [(2, None, "r"), (3, "l", "r")]),
        ("* FROM a FULL JOIN b USING (x)", [(1, "l", None), (2, None, "r"), (3, "l", "r")]),
        ("x FROM (SELECT * FROM a FULL JOIN b USING (x) FULL JOIN a c USING (x))", [(1,), (2,), (3,)]),
        ("b.* FROM a JOIN b USING (x)", [(3, "r")]),
    ],
)
def test_star_with_using(cluster, query, expected):
    assert both_ways(cluster, f"SELECT {query}", "TABLE") == expected


def test_join_of_booleans_numbers_and_strings(cluster):
    cluster.create_topic("flags", partitions=2)
    query = "SELECT COUNT(*) FROM flags x JOIN flags y ON x.flag = y.flag"
    write(cluster, "flags", '{"flag": true}', '{"flag": 1}')
    assert rows(cluster, query) == [(4,)] and not cluster.sql(query).warnings
    write(cluster, "flags", '{"flag": "true"}')
    assert rows(cluster, query) == [(9,)]


def test_join_of_bytes_with_an_undeclared_string_needs_its_encoding(cluster):
    cluster.create_topic("mixed", partitions=2)
    write(cluster, "mixed", '{"code": "Nw=="}', '{"code": 7}')
    cluster.sql("CREATE STREAM codes (code BYTES); INSERT INTO codes VALUES (TO_BYTES('7', 'utf8'))")
    query = "SELECT COUNT(*) FROM mixed m JOIN codes c ON {} = c.code"
    with pytest.raises(SqlError, match="TO_BYTES"):
        cluster.sql(query.format("m.code"))
    assert rows(cluster, query.format("TRY_CAST(TO_BYTES(m.code, 'base64') AS BYTES)")) == [(1,)]
