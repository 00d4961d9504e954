"""An imported table with a sink and two queries, which one release starts and later releases resume."""

from streamlog import Cluster, connectors
from streamlog.connectors.settings import endpoints
from tests.promises.archives import execute, open_after

STATEMENTS = """
CREATE TABLE versions AS SELECT shelf, COUNT(*) AS n FROM products GROUP BY shelf;
CREATE TABLE stock (id INT PRIMARY KEY, shelf STRING, price DECIMAL(8, 2)) WITH (KAFKA_TOPIC = 'products');
CREATE TABLE worth AS SELECT shelf, SUM(price) AS total FROM stock GROUP BY shelf;
"""
"""`versions` counts every version of a row, unless the import described its topic. `worth` reads the current rows."""


def run_import(cluster: Cluster) -> None:
    with connectors.Worker(cluster) as worker:
        worker.source("import", connectors.tables("sqlite:///shop.db", "products"), to="products")
        worker.sink("report", connectors.sql("sqlite:///report.db"), "products")
        worker.run(stop_at_end=True)


def start_imports() -> None:
    """Import five rows, and then an update and a delete."""
    execute(
        "shop.db",
        "CREATE TABLE products (id INTEGER PRIMARY KEY, shelf TEXT, price NUMERIC(8, 2), sold BOOLEAN)",
    )
    execute(
        "shop.db",
        """INSERT INTO products VALUES
        (1, 'a', 1.25, 1), (2, 'a', 2, 0), (3, 'b', 3, 1), (4, 'b', 4, 0), (5, 'b', 5, 1)""",
    )
    with open_after(0, num_partitions=2) as cluster:
        run_import(cluster)
        cluster.sql(STATEMENTS)
        execute("shop.db", "UPDATE products SET price = 2.5 WHERE id = 2")
        execute("shop.db", "DELETE FROM products WHERE id = 5")
        run_import(cluster)
        for name in ("versions", "worth"):
            assert len(list(cluster.sql(f"SELECT * FROM {name}"))) == 2


PLAIN_TABLES = {
    "numbered": "id INTEGER PRIMARY KEY, n INT",
    "named": "id TEXT PRIMARY KEY, n INT",
    "keyless": "k, n",
}


def run_plain_import(cluster: Cluster, table: str, **options: object) -> int:
    """Run `streamlog connect sqlite:///shop.db TABLE`, and return the number of records."""
    with connectors.Worker(cluster) as worker:
        endpoints.add(worker, table, "sqlite:///shop.db", table, options)
        worker.run(stop_at_end=True)
        return worker.copied


def start_plain_imports() -> None:
    """Import two rows of each table without options."""
    with open_after(0, num_partitions=2) as cluster:
        for table, columns in PLAIN_TABLES.items():
            execute("shop.db", f"CREATE TABLE {table} ({columns})")
            execute("shop.db", f"INSERT INTO {table} VALUES (1, 10), (2, 20)")
            run_plain_import(cluster, table)
