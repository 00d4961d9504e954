"""A worker that charges each order and writes an invoice. Start any number of copies with `python billing.py`.

The orders are a job queue, so a slow or failing payment delays no others. After five attempts, the order goes
to the topic `orders.dead`:

    streamlog consume orders.dead --dir shop-data
"""

from shop import Invoice, Order, cluster

from streamlog import Job, serde

CENTS_EACH = 250
producer = cluster.producer(key_serializer="str", value_serializer="json")


def charge(order_id: str, order: Order, attempt: int) -> int:
    """Simulate a payment provider. A real one takes the order id as an idempotency key."""
    if order.card == "declined":
        raise PermissionError(f"the card for order {order_id} was declined")
    if order.card == "flaky" and attempt == 1:
        raise TimeoutError("the payment provider did not respond")
    return order.quantity * CENTS_EACH


def bill(job: Job) -> None:
    """Store an invoice before the job is accepted. A repeated job writes the same one under the same key."""
    invoice = Invoice(order_id=job.key, cents=charge(job.key, job.value, job.delivery_count))
    producer.send("invoices", invoice, key=job.key).result()


if __name__ == "__main__":
    with cluster:
        jobs = cluster.share_group("billing", ["orders"], dead_letters="orders.dead")
        jobs.run(
            bill, workers=8, backoff="20ms", key_deserializer="str", value_deserializer=serde.json(Order)
        )
