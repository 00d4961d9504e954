"""The types and evaluation of subqueries and WITH queries."""

from itertools import count

from streamlog.sql.functions.registry import FUNCTIONS
from tests.sql.sample_sources import cluster as cluster
from tests.sql.sample_sources import column
from tests.sql.typed_records import rows


def test_with_query_is_evaluated_once(cluster, request):
    assert rows(
        cluster, "WITH r AS (SELECT UUID() AS u FROM s) SELECT COUNT(*) FROM r JOIN r o USING (u)"
    ) == [(4,)]
    numbers = count(1)
    cluster.sql.function(lambda _: next(numbers), name="ticket")
    request.addfinalizer(lambda: FUNCTIONS.pop("TICKET"))
    query = "WITH r AS (SELECT ticket(id) AS n FROM s) SELECT MAX(n), (SELECT MAX(n) FROM r) FROM r"
    assert rows(cluster, query) == [(4, 4)]


def test_scalar_subquery_keeps_its_type(cluster):
    assert rows(cluster, "SELECT id FROM s WHERE d / 3 = (SELECT MAX(d) FROM s) / 3") == [(2,)]
    assert rows(cluster, "SELECT (SELECT ARRAY[d] FROM s WHERE id = 2)[1] / 3") == rows(
        cluster, "SELECT MAX(d) / 3 FROM s"
    )


def test_correlation_groups_the_decimals_that_equal_one_double(cluster):
    cluster.sql("""
        CREATE STREAM close (m DECIMAL(30, 20)) WITH (partitions=2);
        INSERT INTO close VALUES (1), (1.00000000000000000001)
    """)
    assert column(cluster, "(SELECT COUNT(*) FROM close WHERE m = f)") == [0, 0, 0, 2]
