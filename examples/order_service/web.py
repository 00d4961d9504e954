"""An order service with any number of worker processes. Start it in this folder with one of:

    uvicorn web:app --workers 2
    uvicorn web:app --reload
    gunicorn web:app --workers 2 --worker-class uvicorn.workers.UvicornWorker --preload

Then place an order and read the live totals:

    curl -X PUT localhost:8000/orders/1 --json '{"product": "tea", "quantity": 2, "card": "visa"}'
    curl localhost:8000/sold
"""

import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from fastapi import FastAPI
from shop import Order, cluster, orders
from totals import sales


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    with cluster:
        async with sales:  # The web workers share the partitions, and each of them can read all totals.
            yield


app = FastAPI(lifespan=lifespan)


@app.put("/orders/{order_id}", status_code=202)
def place_order(order_id: str, order: Order) -> dict[str, int]:
    """Store an order. The response is sent once the order is on disk."""
    stored = orders.write(order, key=order_id)
    return {"partition": stored.partition, "offset": stored.offset}


@app.get("/sold")
def sold() -> dict[str, int]:
    """Return the quantity that has been ordered of each product."""
    return dict(sales.store("sold").items())


@app.get("/health")
def health() -> dict[str, int | bool]:
    """Identify the worker that served the request."""
    return {"pid": os.getpid(), "is_owner": cluster.is_owner}
