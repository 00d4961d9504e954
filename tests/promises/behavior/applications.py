"""Streams applications on declared topics."""

from uuid import UUID

from streamlog import Cluster, Streams, col, count, sum_, tumbling
from tests.promises.behavior import shop
from tests.promises.behavior.observations import Results, stored, stored_latest
from tests.promises.behavior.shop import declare

GROUPING_FIELDS = ("customer", "status", "total", "placed", "due")


def stream_aggregates(cluster: Cluster, round_number: int) -> Results:
    """Group by fields of each type. The keys keep their bytes, and a naive event time is UTC."""
    orders, _, _ = shop.fill(cluster, round_number)
    app = Streams(cluster, "totals")
    stream = app.stream(orders, timestamp=col.pickup)
    for name in GROUPING_FIELDS:
        stream.group_by(col[name]).aggregate(name, n=count(), total=sum_(col.total)).to(name)
    stream.group_by(lambda order: order.id % 2).count("parity").to("parity")
    by_customer = stream.group_by(col.customer, format=UUID)
    by_customer.reduce(lambda old, new: max(old, new, key=lambda order: order.id), "last").to("last")
    stream.group_by(col.status).window(tumbling("1h", grace="1d")).count("hourly").to("hourly")
    app.run(stop_at_end=True)
    for name in (*GROUPING_FIELDS, "parity", "last"):
        yield f"{name} store", list(app.store(name).items())
        yield f"{name} bytes", stored_latest(cluster, name)
    yield (
        "hourly store",
        [(one.start_ms, one.end_ms, one.value) for one in app.store("hourly").windows("paid")],
    )
    yield "hourly bytes", stored_latest(cluster, "hourly")
    yield "in SQL", list(cluster.sql("SELECT * FROM customer"))


def stream_joins(cluster: Cluster, round_number: int) -> Results:
    """Join streams and tables, and record the values and computed keys that functions get."""
    orders, payments, customers = shop.fill(cluster, round_number)
    arguments = {"table join": [], "stream join": [], "computed keys": []}

    def name_order(order: shop.Order, customer: shop.Customer) -> shop.Note:
        arguments["table join"].append((order, customer))
        return shop.Note(order.id, customer.name)

    def settle(order: shop.Order, payment: shop.Payment) -> dict[str, object]:
        arguments["stream join"].append((order, payment))
        return {"placed": order.placed, "rest": order.total - payment.amount}

    app = Streams(cluster, "joins")
    stream = app.stream(orders)
    stream.rekey(col.customer).join(app.table(customers), name_order).to(
        declare(cluster, "named", shop.Note, UUID)
    )
    stream.join(app.stream(payments).rekey(col.order_id), settle, within="1d").to("settled")
    for name in ("id", "customer", "due"):
        stream.rekey(col[name]).repartition(2).peek(
            lambda key, _: arguments["computed keys"].append(key), with_key=True
        )
    app.run(stop_at_end=True)
    yield from arguments.items()
    for name in ("named", "settled"):
        yield f"{name} bytes", stored(cluster, name)
