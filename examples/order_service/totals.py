"""The live totals. Any process can read them, and `python totals.py` keeps them up to date."""

from shop import cluster, orders

from streamlog import Streams, col, sum_

# A table has one row per order id, so an order that a client sends again is still counted once.
sales = Streams(cluster, "sales")
sales.table(orders).group_by(col.product).aggregate("sold", sum_(col.quantity))

if __name__ == "__main__":
    with cluster:
        sales.run()
