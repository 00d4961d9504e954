"""The example's programs, and what the month adds to them: two tables, a lookup join and a database sink."""

import runpy
import signal
import sys
import time

from pydantic import BaseModel
from shop import Order, cluster, orders

from streamlog import Streams, col, connectors
from tests.acceptance.month.usage import measure  # noqa: F401 (the test calls it)

HAS_GIFTS = "gift" in Order.model_fields


class Product(BaseModel):
    shelf: int


class Demand(BaseModel):
    units: int = 0
    if HAS_GIFTS:
        gifts: int = 0


class Pick(BaseModel):
    card: str
    quantity: int
    shelf: int | None


products = cluster.declare_topic("products", key=str, value=Product, table=True, partitions=4)
demand = cluster.declare_topic("demand", key=str, value=Demand, table=True, partitions=2)
picks = cluster.declare_topic("picks", key=str, value=Pick, partitions=4)


def run(role):
    added_roles = {"web": run_web, "picking": run_picking, "report": run_report}
    if role in added_roles:
        with cluster:
            added_roles[role]()
    else:
        runpy.run_module(role, run_name="__main__")


def run_web():
    """Wait for SIGTERM like a web server, while another thread serves the requests."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    while True:
        time.sleep(0.1)


def pick(order, product):
    return Pick(card=order.card, quantity=order.quantity, shelf=product.shelf if product else None)


def run_picking():
    app = Streams(cluster, "picking", session_timeout_ms=10_000)
    app.stream(orders).rekey(col.product).left_join(app.table(products), pick).to(picks)
    app.run()


def run_report():
    from sqlalchemy import Engine, event

    # SQLite's default page cache would take longer than the month to fill, and look like a leak.
    event.listen(Engine, "connect", lambda database, _: database.execute("PRAGMA cache_size = 10"))
    with connectors.Worker(cluster) as worker:
        for topic in ("orders", "products", "demand"):
            worker.sink(topic, connectors.sql(f"sqlite:///{topic}.db", auto_evolve=True), topic)
        worker.run()


# -- the calls of the test -----------------------------------------------------------------------------------


def place_orders(product, fields_by_id):
    """Store one order through the example's endpoint, or several through a producer of their own."""
    import web

    basket = {order_id: Order(product=product, **fields) for order_id, fields in fields_by_id.items()}
    if len(basket) == 1:
        web.place_order(*basket.keys(), *basket.values())
    else:
        with cluster.producer(linger_ms=50) as producer:
            for order_id, order in basket.items():
                producer.send(orders, order, key=order_id)

    def add(row):
        row.units += sum(order.quantity for order in basket.values())
        if HAS_GIFTS:
            row.gifts += sum(order.gift for order in basket.values())
        return row

    demand.update(product, add, default=Demand())


def move_product(name, shelf):
    products.write(None if shelf is None else Product(shelf=shelf), key=name)


def sold():
    import web

    # As in Kafka Streams, a group that has lost all its rows keeps a sum of 0.
    return [(product, quantity) for product, quantity in web.sold().items() if quantity != 0]


def shelves(names):
    return [(name, products.get(name).shelf) for name in names if name in products]


def units():
    return [(name, row.units) for name, row in demand.items()]


def query(statement):
    return [tuple(row) for row in cluster.sql(statement)]


def set_retention(topic, retention):
    cluster.topic(topic).alter_config({"retention.ms": retention})


def is_owner():
    return cluster.is_owner


def clean():
    cluster.clean()


def back_up():
    cluster.backup("backup")
