"""A generated online shop, which gives `streamlog demo ui` something to show.

customers --+
orders -----+--> checkout (streams) --> paid-orders --> billing (group), archive (sink)
                          +-----------> orders-dead
clicks --> per_page (SQL), fraud-check (a group that is slow at times)
app-logs (source) --> logs --> search-index (a sink whose server is unavailable at times)
"""

import logging
import math
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from functools import partial
from importlib.util import find_spec
from random import Random
from typing import Any, Final, Self

import msgspec

from streamlog import Cluster, Record, Streams, connectors, serde
from streamlog.client.services.internals import end_faults, internal_producer
from streamlog.errors import StreamlogError
from streamlog.runtime import ThreadedRuntime
from streamlog.ui.formatting import timestamp

TICK_MS: Final = 200
HISTORY_MS: Final = 40_000
"""The period that the topics already cover when the shop opens."""
CYCLE_MS: Final = 120_000
"""The period after which the staged problems repeat."""
LIMITS: Final = {"retention.ms": 3_600_000, "min.insync.replicas": 2}
NAMES: Final = ("aino", "emma", "freja", "ida", "jonas", "linnea", "mikko", "noah", "oskar", "sofia")
CUSTOMERS: Final = [f"{name}-{number}" for name in NAMES for number in range(101, 121)]
COUNTRIES: Final = ("FI", "FI", "SE", "SE", "NO", "DK", "DE")
PAGES: Final = ("/", "/", "/", "/search", "/search", "/boots", "/socks", "/cart", "/checkout")
PRODUCTS: Final = {"BOOT-42": 149.0, "SOCK-M": 12.5, "PARKA-L": 329.0, "HAT-S": 24.9}
MESSAGES: Final = (
    *(("INFO", "served {page} in {ms} ms"),) * 12,
    ("INFO", "cache refreshed for {page}"),
    ("WARN", "slow query on {page} took {ms}0 ms"),
    ("ERROR", "payment gateway timed out after {ms}0 ms"),
)
ORDER_FIELDS: Final[list[dict[str, Any]]] = [
    {"name": "id", "type": "long"},
    {"name": "total", "type": "double"},
    {"name": "country", "type": "string"},
    {"name": "product", "type": "string"},
    {"name": "quantity", "type": "int"},
    {"name": "coupon", "type": ["null", "string"], "default": None},
]
PER_PAGE: Final = """
    CREATE TABLE per_page AS
    SELECT page, COUNT(*) AS views, MAX(ms) AS slowest_ms FROM clicks WINDOW TUMBLING (SIZE 1 MINUTE) GROUP BY page
"""


def order_schema(fields: list[dict[str, Any]]) -> str:
    schema = {"type": "record", "name": "Order", "namespace": "shop", "fields": fields}
    return msgspec.json.encode(schema).decode()


def validate(order: dict[str, Any]) -> dict[str, Any]:
    if order["quantity"] < 1:
        raise ValueError(f"order {order['id']} has a quantity of {order['quantity']}")
    if order["product"] not in PRODUCTS:
        raise LookupError(f"product {order['product']} is not in the catalog")
    return order


def is_unexpected(record: logging.LogRecord) -> bool:
    """Return False for the report of an order that is invalid on purpose. The console shows its dead letter."""
    return f"failed in map({validate.__name__})" not in record.getMessage()


def with_customer(order: dict[str, Any], customer: dict[str, Any]) -> dict[str, Any]:
    return {**order, "tier": customer["tier"]}


def discard(records: object) -> None:
    """Do nothing, in place of a real handler or sink."""


class Shop:
    """Runs the shop in background threads for the duration of a `with` block."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._runtime = ThreadedRuntime()
        self._random = Random(7)
        self._opened_ms = self._runtime.clock.wall_ms()
        self._next_id = 73_314_510_714_000_001  # above 2**53, where JavaScript's numbers lose digits
        self._has_schemas = find_spec("fastavro") is not None and find_spec("avro") is not None
        self._is_closing = False
        self._stack = ExitStack()

    def __enter__(self) -> Self:
        with ExitStack() as stack:
            logger = logging.getLogger("streamlog.streams")
            logger.addFilter(is_unexpected)
            stack.callback(logger.removeFilter, is_unexpected)
            self._create_topics()
            self._start(stack)
            stack.callback(self._begin_closing)
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        with suppress(StreamlogError):  # the user's faults and changes may have made a component fail
            self._stack.close()

    def _begin_closing(self) -> None:
        self._is_closing = True
        end_faults(self._cluster)
        for broker in self._cluster.brokers:
            broker.fill_disk(False)
            broker.slow_disk(0)

    def _create_topics(self) -> None:
        cluster = self._cluster
        for name, partitions in (("orders", 3), ("paid-orders", 3), ("clicks", 6), ("logs", 3)):
            cluster.create_topic(name, partitions, config=LIMITS)
        cluster.create_topic("customers", 3, cleanup_policy="compact")
        with internal_producer(cluster, key_serializer="str", value_serializer="json") as producer:
            for customer in CUSTOMERS:
                facts = {
                    "name": customer.partition("-")[0].title(),
                    "tier": self._random.choice(("gold", "basic")),
                }
                producer.send("customers", facts, key=customer, timestamp=self._opened_ms - 2 * HISTORY_MS)
        if self._has_schemas:
            cluster.schemas.register("orders-value", order_schema(ORDER_FIELDS[:-1]))

    def _start(self, stack: ExitStack) -> None:
        cluster = self._cluster
        encoder: Any = serde.avro(order_schema(ORDER_FIELDS)) if self._has_schemas else "json"
        orders, clicks = (
            stack.enter_context(
                internal_producer(
                    cluster, key_serializer="str", value_serializer=serializer, max_block_ms=1_000
                )
            )
            for serializer in (encoder, "json")
        )
        for time_ms in range(self._opened_ms - HISTORY_MS, self._opened_ms, TICK_MS):
            self._sell(orders, clicks, time_ms)
        orders.flush()
        clicks.flush()
        app = Streams(cluster, "checkout", dead_letters="orders-dead")
        valid = app.stream("orders", key="str", value=encoder).map(validate)
        valid.join(app.table("customers", key="str", value="json"), with_customer).to(
            "paid-orders", value="json"
        )
        stack.enter_context(app)
        cluster.sql(PER_PAGE)
        self._repeat(stack, cluster.sql.run, cluster.sql.stop)
        worker = stack.enter_context(connectors.Worker(cluster))
        worker.source("app-logs", self.web_server_log, to="logs")
        worker.sink("search-index", self.search_server, "logs", errors_retry_delay_max_ms=10_000)
        worker.sink("archive", discard, "paid-orders")
        for name, topic, handler, workers in (
            ("billing", "paid-orders", discard, 3),
            ("fraud-check", "clicks", self._check_fraud, 1),
        ):
            group = cluster.consumer_group(name, [topic], max_poll_records=100)
            self._repeat(stack, partial(group.run, handler, workers=workers), group.stop)
        self._repeat(stack, lambda: self._sell(orders, clicks, self._runtime.clock.wall_ms()), lambda: None)

    def _repeat(self, stack: ExitStack, run: Callable[[], object], stop: Callable[[], None]) -> None:
        """Call `run` again and again in a thread, also after errors. `stop` makes a running call return."""
        waiter = self._runtime.waiter()

        def loop() -> None:
            while not self._is_closing:
                with suppress(StreamlogError):
                    run()
                waiter.wait(TICK_MS)

        def finish() -> None:
            self._is_closing = True
            waiter.set()
            while not task.join(50):  # `stop` has no effect on a call that has not started yet
                stop()

        task = self._runtime.spawn("streamlog-demo", loop)
        stack.callback(finish)

    def _is_during(self, start_seconds: int, end_seconds: int) -> bool:
        elapsed_ms = (self._runtime.clock.wall_ms() - self._opened_ms) % CYCLE_MS
        return not self._is_closing and start_seconds * 1000 <= elapsed_ms < end_seconds * 1000

    def _sell(self, orders: Any, clicks: Any, time_ms: int) -> None:
        """Produce the orders and clicks of one tick."""
        pick, chance = self._random.choice, self._random.random
        load = 1 + 0.25 * math.sin(time_ms / 47_000) + 0.1 * math.sin(time_ms / 5_300) + 0.2 * chance()
        for _ in range(round(8 * load)):
            product, quantity = pick(list(PRODUCTS)), pick((1, 1, 1, 2, 3))
            order = {
                "id": self._next_id,
                "total": round(PRODUCTS[product] * quantity, 2),
                "country": pick(COUNTRIES),
                "product": "SKI-190" if self._next_id % 997 == 500 else product,
                "quantity": 0 if self._next_id % 397 == 50 else quantity,
                "coupon": pick((None, None, None, "WINTER10")),
            }
            self._next_id += 1
            orders.send(
                "orders", order, key=pick(CUSTOMERS), timestamp=time_ms, headers=[("channel", b"web")]
            )
        for _ in range(round(50 * load)):
            click = {"page": pick(PAGES), "ms": round(8 + 300 * chance() ** 4), "country": pick(COUNTRIES)}
            clicks.send("clicks", click, key=pick(CUSTOMERS), timestamp=time_ms)

    def web_server_log(
        self, position: dict[str, int] | None
    ) -> Iterator[tuple[list[Record], dict[str, int]]]:
        generator, last_ms = Random(), self._runtime.clock.wall_ms() - TICK_MS
        while True:
            now_ms, lines = self._runtime.clock.wall_ms(), []
            if now_ms - last_ms >= TICK_MS:
                last_ms = now_ms
                for level, text in generator.choices(MESSAGES, k=generator.randint(14, 22)):
                    message = text.format(page=generator.choice(PAGES), ms=generator.randint(5, 400))
                    lines.append(Record(value=f"{timestamp(now_ms)} {level} {message}".encode()))
            yield lines, {"time": last_ms}

    def search_server(self, records: list[Record]) -> None:
        if self._is_during(30, 75):
            raise ConnectionError("the search server responded with 503: no shard of the index is available")

    def _check_fraud(self, record: Record) -> None:
        if self._is_during(10, 70):
            self._runtime.waiter().wait(12 if self._is_during(10, 35) else 1)
