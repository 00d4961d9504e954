"""The models and topics that the web service and the workers share.

Every process that imports this module opens the same directory. There is no server to start.
"""

import os

from pydantic import BaseModel, Field

import streamlog


class Order(BaseModel):
    product: str = Field(min_length=1, max_length=100)
    quantity: int = Field(gt=0, le=1000)
    card: str = Field(max_length=100)


class Invoice(BaseModel):
    order_id: str
    cents: int


cluster = streamlog.open(os.environ.get("SHOP_DATA", "shop-data"), shared=True)
orders = cluster.declare_topic("orders", key=str, value=Order, partitions=4)
invoices = cluster.declare_topic("invoices", key=str, value=Invoice, partitions=4)
