"""A table of prices, a stream of pickups, and each way to write a lookup of one in the other."""

from dataclasses import dataclass
from decimal import Decimal
from uuid import UUID

from streamlog import Streams, col
from streamlog.client.services.internals import runtime_of
from tests.streams.scenes import HOUR

KEY_TYPES = {
    str: "farm-{}".format,
    int: int,
    UUID: lambda number: UUID(int=number),
    Decimal: lambda number: Decimal(f"{number}.50"),
}
LATEST = "FOR SYSTEM_TIME AS OF PROCTIME() AS"
GONE = "gone"
"""The result of a pickup that has failed."""
AS_OF = "FOR SYSTEM_TIME AS OF p.rowtime AS"


@dataclass
class Price:
    cents: int


@dataclass
class Pickup:
    id: int


class Pricing:
    """The two topics. Times are in hours since `hours_ago`, and farms are numbers."""

    def __init__(self, cluster, key=str, hours_ago=20, stream_partitions=2, **table_options):
        self.cluster = cluster
        self.key_of = KEY_TYPES[key]
        self.start_ms = runtime_of(cluster).clock.wall_ms() - hours_ago * HOUR
        self.prices = cluster.declare_topic(
            "prices", key=key, value=Price, table=True, partitions=2, **table_options
        )
        self.pickups = cluster.declare_topic("pickups", key=key, value=Pickup, partitions=stream_partitions)
        self.versions = []
        self.events = []

    def time_ms(self, hour):
        return self.start_ms + int(hour * HOUR)

    def price(self, farm, hour, cents):
        self.prices.write(cents and Price(cents), key=self.key_of(farm), timestamp=self.time_ms(hour))
        self.versions.append((farm, hour, cents))

    def price_all(self, hour, cents):
        for farm in range(8):
            self.price(farm, hour, cents)

    def pickup(self, farm, hour):
        self.pickups.write(Pickup(len(self.events)), key=self.key_of(farm), timestamp=self.time_ms(hour))
        self.events.append((farm, hour))

    def expected(self):
        """Return the price of each pickup at its time."""
        prices = []
        for farm, hour in self.events:
            versions = sorted(self.versions, key=lambda version: version[1])
            earlier = [cents for other, since, cents in versions if other == farm and since <= hour]
            prices.append(earlier[-1] if earlier else None)
        return prices

    def run(self, route, versioned=None):
        """Run a left join to the end of its input and stop it. Return the price that each pickup has got."""
        if route.startswith("sql"):
            source = "(SELECT key, id, rowtime FROM pickups)" if route == "sql_nested" else "pickups"
            return self.query({None: "", True: AS_OF, False: LATEST}[versioned], source=source)
        app = Streams(
            self.cluster, "paid", on_error=self._skip, **{"store": "disk"} if route == "disk" else {}
        )
        pickups = app.stream(self.pickups)
        if route == "global":
            prices = app.global_table(self.prices)
        else:
            prices = app.table(self.prices, versioned=versioned)
        if route == "derived":
            prices = prices.filter(col.cents > 0).map(lambda price: Price(price.cents), value=Price)
        if route == "repartitioned":
            pickups = pickups.repartition()
        paid = self.cluster.declare_topic("paid", value="json", partitions=2)
        pickups.left_join(prices, lambda pickup, price: [pickup.id, price and price.cents]).to(paid)
        app.run(stop_at_end=True)
        return self._by_pickup(record.value for record in paid.read())

    @staticmethod
    def _skip(record, error):
        assert "compaction" in str(error)

    def _by_pickup(self, results):
        results = list(map(tuple, results))
        assert len(dict(results)) == len(results)
        return [
            cents
            for _, cents in sorted((dict.fromkeys(range(len(self.events)), GONE) | dict(results)).items())
        ]

    def query(self, clause, rules=None, source="pickups", pauses=True):
        options = "WITH (on_error='skip'" + (f", semantics='{rules}')" if rules else ")")
        self.cluster.sql(f"""CREATE STREAM IF NOT EXISTS paid {options} AS
            SELECT p.id, r.cents FROM {source} p LEFT JOIN prices {clause} r ON p.key = r.key; RESUME ALL""")
        rows = self.cluster.sql("SELECT id, cents FROM paid")
        prices, _ = self._by_pickup(rows), rows.warnings
        if pauses:
            self.cluster.sql("PAUSE paid")
        return prices
