"""A worker that charges each order and writes an invoice. Start any number of copies with `python billing.py`.

A failed payment is retried three times. If it still fails, the order goes to the topic `orders.dead`:

    streamlog consume orders.dead --dir shop-data
"""

from shop import Invoice, Order, cluster, invoices, orders

from streamlog import Record

CENTS_EACH = 250
seen: set[str] = set()


def charge(order_id: str, order: Order) -> int:
    """Simulate a payment provider. A real one takes the order id as an idempotency key."""
    if order.card == "declined":
        raise PermissionError(f"the card for order {order_id} was declined")
    if order.card == "flaky" and order_id not in seen:
        seen.add(order_id)
        raise TimeoutError("the payment provider did not respond")
    return order.quantity * CENTS_EACH


def bill(record: Record[str, Order]) -> Invoice:
    return Invoice(order_id=record.key, cents=charge(record.key, record.value))


if __name__ == "__main__":
    with cluster:
        cluster.process(
            cluster.consumer_group("billing", [orders]),
            bill,
            to=invoices,
            retries=3,
            backoff="20ms",
            dead_letters="orders.dead",
        )
