"""A table of prices on a clock that can jump, and one reader of each kind."""

import streamlog
from streamlog import Streams, connectors
from streamlog.client.declarations.holds import describe_holds
from streamlog.testing import MovingClock

ALL_VERSIONS = [1, 2, 3]


class Prices:
    def __init__(self, path):
        self.path = path
        self.clock = MovingClock()
        self._open()

    def _open(self, **options):
        self.cluster = streamlog.open(self.path, sync="off", runtime=self.clock.runtime(), **options)
        self.table = self.cluster.declare_topic("prices", key=str, value=int, table=True, partitions=2)
        self.orders = self.cluster.declare_topic("orders", key=str, value=int, partitions=2)

    def reopen(self, **options):
        self.cluster.close()
        self._open(**options)

    def change(self, **options):
        """Write three versions of `edited`, and write and delete `deleted`."""
        for price in ALL_VERSIONS:
            self.table.write(price, key="edited", **options)
        for price in (1, None):
            self.table.write(price, key="deleted", **options)
        self.seal()

    def seal(self):
        """Write to every partition, because the newest batch is not compacted."""
        for number in range(len(self.table.partitions)):
            self.table.write(0, key=f"last-{number}", partition=number)

    def wait(self, duration="25h"):
        self.cluster.clean()
        self.clock.advance(duration)
        self.cluster.clean()

    def stored(self, key):
        return [record.value for record in self.table.read() if record.key == key]

    @property
    def kept(self):
        """The kinds of records from `change` that compaction could have removed, and has not."""
        found = {
            "tombstones": None in self.stored("deleted"),
            "versions": self.stored("edited") == ALL_VERSIONS,
        }
        return {kind for kind, is_stored in found.items() if is_stored}

    def holders(self):
        return [hold["name"] for hold in describe_holds(self.cluster, ["prices"]).get("prices", [])]


def group(prices):
    prices.seal()
    prices.cluster.consumer_group("reader", [prices.table]).run(lambda record: None, stop_at_end=True)


def queue(prices):
    prices.cluster.share_group("reader", [prices.table]).run(lambda job: None, stop_at_end=True)


def _run_sink(prices, target):
    with connectors.Worker(prices.cluster) as worker:
        worker.sink("reader", target, [prices.table])
        worker.run(stop_at_end=True)


def function_sink(prices):
    _run_sink(prices, lambda records: None)


def database_sink(prices):
    _run_sink(prices, connectors.sql(f"sqlite:///{prices.path}.db"))


def application(prices):
    app = Streams(prices.cluster, "reader")
    app.table(prices.table).to("copies")
    app.run(stop_at_end=True)


def lookup(prices, table=Streams.table, joiner=max):
    app = Streams(prices.cluster, "reader")
    app.stream(prices.orders).join(table(app, prices.table), joiner).to("priced")
    app.run(stop_at_end=True)


def query(prices):
    prices.cluster.sql("CREATE TABLE IF NOT EXISTS reader AS SELECT * FROM prices")
    prices.cluster.sql.run(stop_at_end=True)
    prices.reopen()
