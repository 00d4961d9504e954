"""The programs that read a `Shop`, each with the result that plain Python computes from the writes."""

import sqlite3
from collections import Counter
from contextlib import closing

from streamlog import Streams, col, connectors, sum_


def totals(pairs):
    found = Counter()
    for key, amount in pairs:
        found[key] += amount
    return dict(found)


def shelves(shop):
    return {key: product.shelf for key, product in shop.rows.items()}


def prices(shop):
    return {key: product.price for key, product in shop.rows.items() if product.price > shop.threshold}


def shelf_prices(shop):
    return totals((shop.rows[key].shelf, price) for key, price in prices(shop).items())


def units_sold(shop):
    return totals((key, units) for key, units, _ in shop.sold if units > shop.threshold)


def odd_totals(shop):
    sums = totals((key, units) for key, units, _ in shop.sold)
    return {key: units for key, units in sums.items() if units % 2 and units > shop.threshold}


def revenue_then(shop):
    sold = [(units, product) for _, units, product in shop.sold if product and units > shop.threshold]
    return totals((product.shelf, units * product.price) for units, product in sold)


def revenue_now(shop):
    sold = [(units, shop.rows[key]) for key, units in units_sold(shop).items() if key in shop.rows]
    return totals((product.shelf, units * product.price) for units, product in sold)


class Pipeline:
    """A program whose `run` catches up and stores its rows in `shop.result`."""

    def __init__(self, expected, definition):
        self.expected = expected
        self.definition = definition

    def run(self, shop):
        shop.result = dict(self.definition(shop))


class Application(Pipeline):
    def _app(self, shop):
        app = Streams(shop.cluster, "report")
        self.definition(app, shop)
        return app

    def run(self, shop):
        app = self._app(shop)
        app.run(stop_at_end=True)
        shop.result = dict(app.store("result").items())

    def rebuild(self, shop):
        self._app(shop).reset("result", publish=True)

    edit = rebuild


class Query(Pipeline):
    def run(self, shop):
        sql = shop.cluster.sql
        if "listed" in self.definition:
            sql("CREATE TABLE IF NOT EXISTS listed AS SELECT key, shelf, price FROM products")
        if "sums" in self.definition:
            sql("CREATE TABLE IF NOT EXISTS sums AS SELECT key, SUM(units) AS n FROM sales GROUP BY key")
        sql(f"CREATE TABLE IF NOT EXISTS result AS {self.definition.format(shop.threshold)}")
        shop.has_running_queries = True
        sql.run(stop_at_end=True)
        shop.result = dict(map(tuple, sql("SELECT * FROM result")))

    def rebuild(self, shop):
        shop.cluster.sql("REBUILD result")

    def edit(self, shop):
        query = self.definition.format(shop.threshold)
        shop.cluster.sql(f"CREATE OR REPLACE TABLE result WITH (on_change='rebuild') AS {query}")


class View(Query):
    """A query of other views, which an edit rebuilds without being asked to."""

    def edit(self, shop):
        shop.cluster.sql(f"CREATE OR REPLACE TABLE result AS {self.definition.format(shop.threshold)}")


def database_sink(shop):
    with connectors.Worker(shop.cluster) as worker:
        worker.sink("copy", connectors.sql("sqlite:///copy.db"), [shop.products])
        worker.run(stop_at_end=True)
    with closing(sqlite3.connect("copy.db")) as database:
        return database.execute("SELECT key, shelf FROM products").fetchall() if shop.rows else []


def read_model(shop):
    rows = getattr(shop, "result", {})

    def apply(record):
        rows[record.key] = record.value and record.value.shelf

    shop.cluster.consumer_group("model", [shop.products]).run(apply, stop_at_end=True)
    return rows


def large_sales(app, shop):
    return app.stream(shop.sales).filter(col.units > shop.threshold)


def stream_sum(app, shop):
    large_sales(app, shop).group_by_key().aggregate("result", sum_(col.units))


def table_sum(app, shop):
    expensive = app.table(shop.products).filter(col.price > shop.threshold)
    expensive.group_by(col.shelf).aggregate("result", sum_(col.price))


def lookup(app, shop):
    priced = large_sales(app, shop).join(
        app.table(shop.products),
        lambda sale, product: {"shelf": product.shelf, "paid": sale.units * product.price},
    )
    priced.group_by(col.shelf).aggregate("result", sum_(col.paid))


def sql_sum(table):
    return f"SELECT shelf, SUM(price) AS total FROM {table} WHERE price > {{}} GROUP BY shelf"


def sql_join(table):
    return (
        f"SELECT p.shelf, SUM(s.units * p.price) AS paid FROM sales s JOIN {table} AS p ON s.key = p.key "
        "WHERE s.units > {} GROUP BY p.shelf"
    )


PIPELINES = {
    "items": Pipeline(lambda shop: shop.rows, lambda shop: shop.products.items()),
    "select": Pipeline(shelves, lambda shop: map(tuple, shop.cluster.sql("SELECT key, shelf FROM products"))),
    "sink": Pipeline(shelves, database_sink),
    "group": Pipeline(shelves, read_model),
    "stream_sum": Application(units_sold, stream_sum),
    "table_sum": Application(shelf_prices, table_sum),
    "lookup": Application(revenue_then, lookup),
    "sql_filter": Query(prices, "SELECT key, price FROM products WHERE price > {}"),
    "sql_table_sum": Query(shelf_prices, sql_sum("products")),
    "sql_view_sum": Query(shelf_prices, sql_sum("listed")),
    "sql_view_filter": View(prices, "SELECT key, price FROM listed WHERE price > {}"),
    "sql_view_of_sums": View(odd_totals, "SELECT key, n FROM sums WHERE n % 2 = 1 AND n > {}"),
    "sql_join": Query(revenue_now, sql_join("products")),
    "sql_view_join": Query(revenue_now, sql_join("(SELECT * FROM listed)")),
    "sql_having": Query(
        odd_totals, "SELECT key, SUM(units) AS n FROM sales GROUP BY key HAVING n % 2 = 1 AND n > {}"
    ),
    "sql_lookup": Query(revenue_then, sql_join("products FOR SYSTEM_TIME AS OF s.rowtime")),
    "sql_view_lookup": Query(revenue_then, sql_join("listed FOR SYSTEM_TIME AS OF s.rowtime")),
}
