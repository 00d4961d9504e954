"""Queries with the semantics and the lookups that were the default before standard semantics."""

from tests.promises.archives import open_after

JOIN = "SELECT u.city, COUNT(*) AS n FROM orders o JOIN users u ON o.who = u.id GROUP BY u.city"
VIEWS = {
    "by_key": "SELECT id, COUNT(*) AS n FROM orders GROUP BY id",
    "by_who": "SELECT who, COUNT(*) AS n FROM orders GROUP BY who",
    "ages": "SELECT city, SUM(age) AS age FROM users GROUP BY city",
    "joined": JOIN,
    "nested": JOIN.replace("orders", "(SELECT who FROM orders)"),
}
SCRIPT = f"""
    CREATE STREAM IF NOT EXISTS orders (id STRING KEY, who STRING) WITH (partitions=2);
    CREATE TABLE IF NOT EXISTS users (id STRING PRIMARY KEY, city STRING, age INT) WITH (partitions=2);
    CREATE OR REPLACE TABLE recent AS SELECT COUNT(*) AS n FROM orders WHERE rowtime < UNIX_TIMESTAMP() + 1e15;
    CREATE OR REPLACE TABLE explicit WITH (semantics='standard') AS {JOIN};
""" + "".join(f"CREATE OR REPLACE TABLE {name} AS {query};" for name, query in VIEWS.items())


def order_from(cluster, city):
    """Let Ann move and order something, and add an order without any values."""
    cluster.sql("INSERT INTO users VALUES ('ann', ?, 30)", city)
    cluster.sql("INSERT INTO orders VALUES ('a', 'ann'), (NULL, NULL)")
    cluster.sql.run(stop_at_end=True)


def start_semantics() -> None:
    with open_after(0, sync="off") as cluster:
        cluster.sql(SCRIPT)
        order_from(cluster, "Oslo")
