"""The order service as a Flask application. Run `python totals.py` next to one of:

uwsgi deploy/uwsgi.ini --http-socket 127.0.0.1:8000
gunicorn -c deploy/gunicorn.conf.py
"""

import os

from flask import Flask, request
from pydantic import ValidationError
from shop import Order, cluster, orders
from totals import sales

app = Flask(__name__)


@app.put("/orders/<order_id>")
def place_order(order_id: str) -> tuple[dict[str, int | str], int]:
    """Store an order. The response is sent once the order is on disk."""
    try:
        order = Order.model_validate_json(request.data)
    except ValidationError as error:
        return {"detail": str(error)}, 422
    stored = orders.write(order, key=order_id)
    return {"partition": stored.partition, "offset": stored.offset}, 202


@app.get("/sold")
def sold() -> dict[str, int]:
    """Return the quantity that has been ordered of each product."""
    return dict(sales.store("sold").items())


@app.get("/health")
def health() -> dict[str, int | bool]:
    """Identify the worker that served the request."""
    return {"pid": os.getpid(), "is_owner": cluster.is_owner}
