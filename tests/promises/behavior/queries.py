"""Programs that query declared topics with SQL."""

from streamlog import Cluster, Reject
from tests.promises.behavior import shop
from tests.promises.behavior.observations import Results, outcome, stored, stored_latest
from tests.promises.behavior.shop import Note, declare
from tests.support.extras import HAS_ARROW

PULL_QUERIES = {
    "all columns": "SELECT * FROM orders",
    "table": "SELECT * FROM customers",
    "lookup": f"SELECT name, credit, joined FROM customers WHERE key = '{shop.CUSTOMER_IDS[1]}'",
    "aggregates": """SELECT status, SUM(total) AS total, AVG(total) AS mean, MAX(placed) AS placed,
        MIN(pickup) AS pickup, MAX(due) AS due, COUNT(note) AS notes FROM orders GROUP BY status""",
    "literals are UTC": "SELECT id FROM orders WHERE placed = '2026-01-05 08:00:00' OR pickup > '2026-01-05 09:00:00'",
    "expressions": """SELECT total * 2 AS twice, CAST(placed AS STRING) AS placed, EXTRACT(HOUR FROM placed) AS h,
        UPPER(wait) AS wait FROM orders WHERE id = 1""",
    "join": "SELECT o.id, o.total, o.placed, c.credit FROM orders o JOIN customers c ON o.customer = c.key",
    "distinct": "SELECT DISTINCT customer, status FROM orders",
}


def pull_queries(cluster: Cluster, round_number: int) -> Results:
    """Read declared topics, and dead letters, which have no declared types."""
    _, payments, _ = shop.fill(cluster, round_number)
    for name, query in PULL_QUERIES.items():
        yield name, list(cluster.sql(query))
    if HAS_ARROW:
        yield "Arrow", cluster.sql("SELECT * FROM orders").arrow().to_pylist()

    def reject(job: object) -> None:
        raise Reject("declined")

    cluster.share_group("bank", [payments], dead_letters="declined").run(reject, stop_at_end=True)
    yield "dead letters", list(cluster.sql("SELECT * FROM declined"))


AGGREGATES = {
    "STREAM large": "SELECT * FROM orders WHERE total > 50",
    "TABLE chained": "SELECT status, SUM(total) AS total FROM large GROUP BY status",
    "TABLE by_customer": """SELECT customer, SUM(total) AS total, MAX(placed) AS placed, MIN(pickup) AS pickup,
        COUNT(DISTINCT placed) AS times FROM orders GROUP BY customer""",
    "TABLE by_time": "SELECT placed, COUNT(*) AS n FROM orders GROUP BY placed",
    "TABLE by_many": "SELECT total, due, wait, pickup, COUNT(*) AS n FROM orders GROUP BY total, due, wait, pickup",
    "TABLE kinds": "SELECT DISTINCT status, placed, total FROM orders",
    "TABLE daily": "SELECT status, SUM(total) AS total FROM orders WINDOW TUMBLING (SIZE 1 DAY) GROUP BY status",
    "TABLE credits": "SELECT tier, SUM(credit) AS credit FROM customers GROUP BY tier",
}
JOINS = {
    "STREAM named": """SELECT o.id, o.total, o.placed, o.due, c.name, c.credit
        FROM orders o JOIN customers c ON o.customer = c.key""",
    "STREAM paid": """SELECT o.id, o.total, o.pickup, p.amount, p.received
        FROM orders o JOIN payments p WITHIN 1 DAY ON o.id = p.orderId""",
    "STREAM same_amount": """SELECT o.id, p.orderId AS other
        FROM orders o JOIN payments p WITHIN 1 DAY ON o.total = p.amount""",
    "TABLE settled": "SELECT o.id, o.placed, p.amount FROM orders o JOIN payments p ON o.id = p.orderId",
    "TABLE spent": """SELECT c.name, SUM(o.total) AS total
        FROM orders o JOIN customers c ON o.customer = c.key GROUP BY c.name""",
}


def persistent_queries(queries: dict[str, str], cluster: Cluster, round_number: int) -> Results:
    """Create queries at each start, as applications do, and read their rows and stored keys."""
    shop.fill(cluster, round_number)
    for result, query in queries.items():
        kind, name = result.split()
        cluster.sql(f"CREATE {kind} IF NOT EXISTS {name} AS {query}")
    for kind, name in map(str.split, queries):
        yield f"{name} rows", list(cluster.sql(f"SELECT * FROM {name}"))
        records = (stored_latest if kind == "TABLE" else stored)(cluster, name)
        if name != "settled":  # The rows of a join without a window get random IDs.
            yield f"{name} keys", [(record.partition, record.key) for record in records]


def declared_outputs(cluster: Cluster, round_number: int) -> Results:
    """Write declared topics. A row that their class cannot read is not written."""
    drafts = declare(cluster, "drafts", "json")
    drafts.write({"id": round_number, "text": ["a", None][round_number], "author": "ann"}, key="k")
    for name, columns in {"notes": "id, text", "signed": "id, text, author"}.items():
        declare(cluster, name, Note)
        yield (
            f"create {name}",
            outcome(cluster.sql, f"CREATE OR REPLACE STREAM {name} AS SELECT {columns} FROM drafts"),
        )
    cluster.sql.run(stop_at_end=True)
    for name in ("notes", "signed"):
        yield f"{name} bytes", stored(cluster, name)
