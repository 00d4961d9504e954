"""The results that the service must give, computed from the requests alone and without streamlog."""

from collections import Counter

CENTS_EACH = 250


class Model:
    def __init__(self):
        self.events = {topic: Counter() for topic in ("orders", "orders.dead", "invoices", "picks")}
        self.daily_counts = Counter()
        """The number of events, by topic and day."""
        self.mails = Counter()
        """The mails of the current day."""
        self.shelves = {}
        self.units = Counter()
        self._gifts = Counter()
        self._latest_orders = {}

    def move_product(self, name, shelf):
        if shelf is None:
            self.shelves.pop(name, None)
        else:
            self.shelves[name] = shelf

    def place_order(self, day, order_id, product, quantity, card, gift=False):
        rows = {
            "orders": (order_id, product, quantity, card, gift),
            "picks": (product, card, quantity, self.shelves.get(product)),
        }
        if card == "declined":
            rows["orders.dead"] = rows["orders"]
        else:
            rows["invoices"] = (order_id, order_id, quantity * CENTS_EACH)
            self.mails[f"mailed the invoice for order {order_id}"] += 1
        for topic, row in rows.items():
            self.events[topic][row] += 1
            self.daily_counts[topic, day] += 1
        self.units[product] += quantity
        self._gifts[product] += gift
        self._latest_orders[order_id] = (product, quantity)

    def sold(self):
        totals = Counter()
        for product, quantity in self._latest_orders.values():
            totals[product] += quantity
        return list(totals.items())

    def demand(self):
        return [(product, units, self._gifts[product]) for product, units in self.units.items()]
