"""Random programs, each as a streams application, as a persistent query and as DuckDB's batch query."""

from dataclasses import dataclass, replace

from streamlog import Streams, col, count, count_distinct, hopping, max_, min_, sum_, tumbling

HOUR = 3_600_000
AGGREGATES = {
    "n": ("COUNT(*)", count()),
    "total": ("COALESCE(SUM(cents), 0)", sum_(col.cents)),
    "low": ("MIN(cents)", min_(col.cents)),
    "high": ("MAX(cents)", max_(col.cents)),
    "prices": ("COUNT(DISTINCT cents)", count_distinct(col.cents)),
}
CONDITIONS = {
    "TRUE": None,
    "id % 3 > 0": col.id % 3 > 0,
    "cents IS NOT NULL": ~col.cents.is_null(),
    "COALESCE(cents, 0) < 7": col.get("cents", 0) < 7,
}
WINDOWS = {None: None, (1, 1): tumbling("1h"), (6, 6): tumbling("6h"), (6, 2): hopping("6h", advance="2h")}
"""The windows by their size and advance in hours."""


@dataclass
class Sale:
    """The values of the streams `sales` and `refunds`, and of the table `stock`, whose key is the item."""

    id: int
    shop: str | None
    item: int | None
    cents: int | None


@dataclass(frozen=True)
class Grouping:
    """An aggregation of `sales` or `stock`. The group `key` is the records' key, which some may lack."""

    source: str
    group: str
    condition: str
    window: tuple[int, int] | None
    aggregates: tuple[str, ...]
    kind = "TABLE"

    def edited(self, rng):
        if rng.random() < 0.25:
            return replace(self, condition=rng.choice(list(CONDITIONS)))
        return replace(self, aggregates=random_aggregates(rng))

    def _columns(self):
        return ", ".join(f"{AGGREGATES[name][0]} AS {name}" for name in self.aggregates)

    def query(self):
        window = start = ""
        if self.window:
            size, advance = self.window
            kind = "TUMBLING (" if size == advance else "HOPPING ("
            window = (
                f"WINDOW {kind}SIZE {size} HOURS{'' if size == advance else f', ADVANCE BY {advance} HOURS'})"
            )
            start = "windowstart + 0 AS opened, "
        return (
            f"SELECT {self.group} AS grouped, {start}{self._columns()} FROM {self.source} {window} "
            f"WHERE {self.condition} GROUP BY {self.group}"
        )

    def selected(self):
        return ", ".join(["grouped", *["opened"] * bool(self.window), *self.aggregates])

    def batch_query(self):
        windows = start = ""
        if self.window:
            size, advance = self.window
            windows = f", range({size // advance}) AS earlier(count)"
            start = f"(ms // {advance * HOUR} - earlier.count) * {advance * HOUR}, "
        return (
            f"SELECT {self.group}, {start}{self._columns()} FROM {self.source}{windows} "
            f"WHERE {self.condition} GROUP BY ALL"
        )

    def build(self, app, topics):
        rows = app.table(topics["stock"]) if self.source == "stock" else app.stream(topics["sales"])
        groups = filtered(rows, self.condition)
        groups = groups.group_by_key() if self.group == "key" else groups.group_by(getattr(col, self.group))
        groups = groups.window(WINDOWS[self.window]) if self.window else groups
        groups.aggregate("result", **{name: AGGREGATES[name][1] for name in self.aggregates})

    def rows(self, app, topics):
        store = app.store("result")
        results = [((key,), value) for key, value in store.items()]
        if self.window:
            results = [
                ((key, one.start_ms), one.value) for key in dict(store.items()) for one in store.windows(key)
            ]
        # As in Kafka Streams, an emptied group of a table remains. So does a sum of 0 whose numbers were retracted.
        results = [(key, {**value, "total": value.get("total") or 0}) for key, value in results]
        return [(*key, *[value[name] for name in self.aggregates]) for key, value in results if value["n"]]


@dataclass(frozen=True)
class Selection:
    """The rows of `stock` that meet a condition, in an output table."""

    condition: str
    kind = "TABLE"

    def edited(self, rng):
        return Selection(rng.choice(list(CONDITIONS)))

    def query(self):
        return f"SELECT key, id AS a, cents AS b FROM stock WHERE {self.condition}"

    def selected(self):
        return "a, b"

    def batch_query(self):
        return f"SELECT id, cents FROM stock WHERE {self.condition}"

    def build(self, app, topics):
        filtered(app.table(topics["stock"]), self.condition).to(topics["chosen"])

    def rows(self, app, topics):
        return [(sale.id, sale.cents) for _, sale in topics["chosen"].items()]


@dataclass(frozen=True)
class Pairing:
    """The sales and refunds of an item that are close in time."""

    hours: int
    kind = "STREAM"

    def edited(self, rng):
        return self  # events that were written cannot be taken back

    def query(self):
        join = f"sales s JOIN refunds r WITHIN {self.hours} HOURS ON s.item = r.item"
        return f"SELECT s.id AS a, r.id AS b, s.item AS c FROM {join}"

    def selected(self):
        return "a, b"

    def batch_query(self):
        return (
            "SELECT s.id, r.id FROM sales s JOIN refunds r "
            f"ON s.item = r.item AND abs(s.ms - r.ms) <= {self.hours * HOUR}"
        )

    def build(self, app, topics):
        sales, refunds = (
            app.stream(topics[name]).filter(~col.item.is_null()).rekey(col.item)
            for name in ("sales", "refunds")
        )
        sales.join(refunds, pair_of_ids, within=f"{self.hours}h").to(topics["pairs"])

    def rows(self, app, topics):
        return [tuple(record.value) for record in topics["pairs"].read()]


@dataclass(frozen=True)
class JoinedView:
    """The sales of each shop that stocks their item now. It has no counterpart in Python, whose join is a lookup."""

    join: str
    condition: str
    kind = "TABLE"
    build = None

    def edited(self, rng):
        return replace(self, condition=rng.choice(["TRUE", "s.id % 2 = 0"]))

    def query(self):
        return (
            f"SELECT t.shop AS a, COUNT(*) AS b, SUM(s.cents) AS c FROM sales s {self.join} stock t ON s.item = t.key "
            f"WHERE {self.condition} GROUP BY t.shop"
        )

    def selected(self):
        return "a, b, c"

    batch_query = query


def pair_of_ids(sale, refund):
    return [sale.id, refund.id]


def filtered(rows, condition):
    return rows if CONDITIONS[condition] is None else rows.filter(CONDITIONS[condition])


def random_aggregates(rng):
    return ("n", *rng.sample(sorted(AGGREGATES.keys() - {"n"}), rng.randint(0, 3)))


def random_program(rng, is_sql):
    condition = rng.choice(list(CONDITIONS))
    shape = rng.choices(["stream", "table", "selection", "pairs", "view"], [9, 3, 2, 3, 3 * is_sql])[0]
    if shape == "stream":
        group = rng.choices(["shop", "item", "key"], [3, 3, 1])[0]
        return Grouping("sales", group, condition, rng.choice([None, *WINDOWS]), random_aggregates(rng))
    if shape == "table":
        return Grouping("stock", "shop", condition, None, random_aggregates(rng))
    if shape == "view":
        return JoinedView(rng.choice(["JOIN", "LEFT JOIN"]), "TRUE")
    return Selection(condition) if shape == "selection" else Pairing(rng.choice([1, 3]))


def application(cluster, topics, program):
    app = Streams(cluster, "result")
    program.build(app, topics)
    return app
