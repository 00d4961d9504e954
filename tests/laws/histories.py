"""A directory with a table and a stream, the steps that can happen to it, and sequences of those steps.

The model is the list of writes. A query of the table would not do, because it reads the same compacted topic.
"""

import random
from contextlib import ExitStack
from dataclasses import dataclass
from decimal import Decimal

import streamlog
from streamlog.testing import MovingClock
from tests.support.sharing import open_guest

THRESHOLD = 3
"""The final value in the filter of each pipeline."""


@dataclass
class Product:
    shelf: str
    price: Decimal


@dataclass
class Sale:
    units: int


class Shop:
    """The table `products`, the stream `sales`, and a pipeline that reads them. Its public methods are the steps."""

    def __init__(self, pipeline, backend, seed, brokers=1, **table_options):
        self._pipeline = pipeline
        self._backend = backend
        self._brokers = brokers
        self._table_options = table_options
        self._random = random.Random(seed)
        self._clock = MovingClock()
        self._path = "data"
        self._opened = ExitStack()
        self.key_type = self._random.choice([str, int])
        self._keys = [self.key_type(number) for number in range(14)]
        self.threshold = THRESHOLD
        self.rows = {}
        self.sold = []  # the key, the units, and the product at that time

    def __enter__(self):
        self.has_running_queries = False
        is_shared = self._backend == "guest"
        runtime = self._clock.runtime()
        owner = streamlog.open(
            self._path, sync="off", brokers=self._brokers, shared=is_shared, runtime=runtime
        )
        self.cluster = self._owner = self._opened.enter_context(owner)
        if is_shared:
            self.cluster = self._opened.enter_context(open_guest(self._path, runtime=runtime))
        options = {"key": self.key_type, "partitions": 2, "replication_factor": self._brokers}
        self.sales = self.cluster.declare_topic("sales", value=Sale, **options)
        self.products = self.cluster.declare_topic(
            "products", value=Product, table=True, **options, **self._table_options
        )
        return self

    def __exit__(self, *_):
        self._opened.close()

    def _tick(self):
        """Give the next record a timestamp of its own."""
        self._clock.set_wall_ms(self._clock.wall_ms() + 2)

    def _put(self, key, product):
        self._tick()
        self.products.write(product, key=key)
        self.rows[key] = product
        if product is None:
            del self.rows[key]

    def write(self):
        for _ in range(40):
            key = self._random.choice(self._keys)
            [action] = self._random.choices(["sell", "update", "delete"], [5, 5, 1])
            if action == "sell":
                units = self._random.randint(1, 9)
                self._tick()
                self.sales.write(Sale(units), key=key)
                self.sold.append((key, units, self.rows.get(key)))
            elif action == "update":
                price = Decimal(self._random.randint(10, 90)) / 10
                self._put(key, Product(self._random.choice(["top", "middle", "bottom"]), price))
            else:
                self._put(key, None)

    def discontinue(self):
        """Delete some rows whose keys are never written again."""
        for key in list(self.rows)[1::3]:
            self._put(key, None)
            self._keys.remove(key)

    def abort(self):
        self._tick()
        with self.cluster.producer(transactional_id="aborted") as producer:
            try:
                with producer.transaction():
                    for key in self._keys:
                        producer.send(
                            self.products, self._random.choice([None, Product("lost", Decimal(9))]), key=key
                        )
                        producer.send(self.sales, Sale(100), key=key)
                    producer.flush()
                    raise InterruptedError
            except InterruptedError:
                pass

    def clean(self):
        self.cluster.clean()

    def night(self):
        """Let enough time pass for tombstones to expire."""
        self.clean()
        if self.has_running_queries:  # otherwise one would seem to have been stalled all night
            self.run()
        self._clock.advance("25h")
        self.clean()

    def reopen(self):
        """Open the directory again, which also stops the persistent queries."""
        self.__exit__()
        self.__enter__()

    def restore(self):
        self._path += "+"
        self.cluster.backup(self._path)
        self.reopen()

    def widen(self):
        self.reopen()
        for topic in (self.products, self.sales):
            topic.add_partitions(len(topic.partitions) + 1)

    def failover(self):
        broker = self._owner.brokers[self._random.choice(self.products.partitions).leader]
        broker.crash()
        broker.start()

    def run(self):
        self._pipeline.run(self)

    def rebuild(self):
        self._pipeline.rebuild(self)

    def loosen(self):
        self.threshold = 0

    def narrow(self):
        self.threshold = THRESHOLD
        self._pipeline.edit(self)


@dataclass
class History:
    """A sequence of steps, in which each `...` is replaced by random ones."""

    outline: str
    extra_steps: str = ""
    """The steps that can be chosen in addition to the ordinary ones."""
    brokers: int = 1
    keeps_versions: bool = False

    @property
    def rebuilds(self):
        return "rebuild" in self.outline or "narrow" in self.outline

    @property
    def reads_the_past(self):
        """Whether the pipeline reads records that it did not hold."""
        return self.rebuilds or not self.outline.startswith("run")

    def steps(self, seed):
        generator = random.Random(seed)
        choices = f"write write run clean night reopen {self.extra_steps}".split()
        for step in self.outline.split():
            yield from generator.sample(choices, 4) if step == "..." else [step]

    def shop(self, pipeline, backend, seed):
        options = {"min_compaction_lag_ms": "60d"} if self.keeps_versions else {}
        return Shop(pipeline, backend, seed, self.brokers, **options)


HISTORIES = {
    "random": History("run write ... ... ...", "discontinue abort restore"),
    "empty_start": History("run reopen write write night ..."),
    "pause": History("run ... write run reopen discontinue write night write night"),
    "late_start": History("write write night ..."),
    "backlog": History("write write night ...", keeps_versions=True),
    "aborted": History("run write abort ... abort write night", "abort"),
    "restored": History("run write run reopen discontinue write restore night ..."),
    "failover": History("run write run reopen discontinue write failover night ...", "failover", brokers=3),
    "widened": History("run write write run widen discontinue write run night ... night reopen"),
    "rebuilt": History("run write ... run night rebuild write"),
    "rebuilt_with_versions": History("write ... run night rebuild write", keeps_versions=True),
    "edited": History("loosen run write ... run night narrow write"),
}
