"""The input of the scenarios, its results in plain Python, and the registry of the advice that they follow."""

import re
from collections import Counter
from functools import partial

import pytest

from streamlog import Streams, col, pitfalls, sum_
from streamlog.errors import StreamlogError
from tests.streams.scenes import HOUR, KEYS, START, expire, latest, send

SCENARIOS = {}
"""For each scenario, a fragment of each message that it follows, and whether retention can affect it."""


def follows(*fragments, expires=False, ways=""):
    """Register a scenario. It fails unless it gets messages with these fragments.

    `ways` names the alternatives of a message. The scenario runs with each as its last argument, `way`.
    Other arguments after the shop are fixtures.
    """

    def register(scenario):
        for way in ways.split():
            variant = partial(scenario, way=way)
            variant.__name__ = f"{scenario.__name__}_{way}"
            SCENARIOS[variant] = fragments, expires
        if not ways:
            SCENARIOS[scenario] = fragments, expires
        return scenario

    return register


def totals(sales, lowest=0):
    result = Counter()
    for key, row, _ in sales:
        result[key] += row["n"] * (row["n"] >= lowest)
    return dict(+result)


def hourly(sales):
    return totals((f"{key}@{time - time % HOUR}", row, time) for key, row, time in sales)


class Shop:
    """The topic `sales`, with two hours of records. If `expires` is true, `age` deletes the first hour."""

    def __init__(self, cluster, expires):
        self.cluster, self.sql, self.expires = cluster, cluster.sql, expires
        self.sales, self.messages, self._first_ms = [], [], 0
        self.sell(), self.sell()

    def sell(self):
        """Write the next hour, and return its records."""
        hour = len(self.sales) // 8
        new = [(key, {"n": n + hour}, START + hour * HOUR) for key in KEYS for n in (1, ord(key))]
        send(self.cluster, "sales", new)
        self.sales += new
        return new

    def age(self):
        if self.expires:
            self.delete_before(START + HOUR)

    def delete_before(self, time_ms):
        self._first_ms = time_ms
        expire(self.cluster, "sales", time_ms)

    @property
    def remaining(self):
        return [sale for sale in self.sales if sale[2] >= self._first_ms]

    def app(self, *builds, name="shop", source=None, **options):
        app = Streams(self.cluster, name, **options)
        for build in builds:
            build(app, app.stream("sales", key="str", value="json", **source or {}))
        return app

    def run(self, *builds, **options):
        app = self.app(*builds, **options)
        app.run(stop_at_end=True)
        return app

    def check(self, app, expected, store="totals"):
        """Run an application, and compare its store and its output."""
        app.run(stop_at_end=True)
        assert dict(app.store(store).items()) == latest(self.cluster, "out") == expected

    def check_table(self, expected, name="totals"):
        """Compare a SELECT from a table and its topic."""
        assert dict(map(tuple, self.sql(f"SELECT id, n FROM {name}"))) == expected
        assert {key: row["n"] for key, row in latest(self.cluster, name).items()} == expected

    def error(self, function, *arguments, **options):
        with pytest.raises(StreamlogError) as caught:
            function(*arguments, **options)
        self.messages.append(str(caught.value))
        return self.messages[-1]

    def warning(self, name):
        self.messages += pitfalls.take()
        return next(text for text in reversed(self.messages) if text.endswith(f"[{name}]"))

    def call(self, message, pattern, **names):
        """Evaluate the Python code that a message contains."""
        return eval(quoted(message, pattern), {"cluster": self.cluster, "col": col, **names})


def quoted(message, pattern):
    found = re.search(pattern, message)
    assert found, f"{pattern} is not in: {message}"
    return found[found.re.groups]


def summing(app, sales):
    sales.group_by_key().aggregate("totals", sum_(col.n)).to("out")
