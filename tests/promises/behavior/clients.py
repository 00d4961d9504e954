"""Programs that declare topics, and use them with producers, consumers, queues and event stores."""

from dataclasses import field, make_dataclass
from datetime import date
from decimal import Decimal
from typing import Any, Literal
from uuid import UUID

from streamlog import Cluster, Reject, Streams, serde
from tests.promises.behavior import shop
from tests.promises.behavior.observations import Results, outcome, stored
from tests.promises.behavior.shop import Deposit, Note, Status, Withdrawal, declare
from tests.support.extras import HAS_ARROW

SAMPLES = {
    "dataclass": (int, 7, shop.Order, shop.order(1)),
    "struct": (date, date(2026, 1, 5), shop.Payment, shop.payment(1)),
    "model": (UUID, shop.CUSTOMER_IDS[1], shop.Customer, shop.customer(1)),
    "dataclasses": (Status, Status.PAID, Deposit | Withdrawal, Withdrawal(Decimal("9.50"), "rent")),
    "structs": ("int64", 7, shop.Added | shop.Emptied, shop.Emptied(date(2026, 1, 5))),
    "generic": (bytes, b"k", shop.Envelope[int], shop.Envelope(3, {"price": "9.50"}, "007")),
    "untyped": (str, "ann", "json", {"price": "9.50", "day": "2026-01-05"}),
}
"""A key format, a key, a value format and a value."""


def formats(cluster: Cluster, round_number: int) -> Results:
    """Write each kind of class. Python, SQL and Arrow read the records of both rounds."""
    for name, (key_format, key, value_format, value) in SAMPLES.items():
        topic = declare(cluster, f"of_{name}", value_format, key_format)
        topic.write(value, key=key)
        yield f"{name} bytes", stored(cluster, topic.name)
        yield f"{name} read", list(topic.read())
        yield f"{name} in SQL", list(cluster.sql(f"SELECT * FROM {topic.name}"))
        if HAS_ARROW:
            table = topic.to_arrow()
            yield f"{name} in Arrow", table.drop_columns("timestamp").to_pylist()


def readers(cluster: Cluster, round_number: int) -> Results:
    """Read one topic in each way. Groups resume, and a name gives bytes."""
    _, payments, _ = shop.fill(cluster, round_number)
    for name, topic in {"handle": payments, "name": "payments"}.items():
        with cluster.consumer_group(f"loop-{name}", [topic]).consumer(stop_at_end=True) as consumer:
            yield f"loop by {name}", list(consumer)
        records = []
        cluster.consumer_group(f"run-{name}", [topic]).run(records.append, stop_at_end=True)
        yield f"run by {name}", records
    records = []
    cluster.consumer_group("batches", [payments]).run_batches(records.extend, stop_at_end=True)
    yield "run_batches", records
    with cluster.consumer_group("json", [payments], value_deserializer="json").consumer(
        stop_at_end=True
    ) as consumer:
        yield "explicit deserializer", list(consumer)
    with cluster.consumer(stop_at_end=True) as consumer:
        consumer.assign(payments)
        yield "assign", list(consumer)
    yield "Partition.read", [record for partition in payments for record in partition.read()]
    yield "rows", list(declare(cluster, "customers", shop.Customer, UUID, table=True).items())
    numbered = declare(cluster, "numbered", Note, int, table=True)
    numbered.write(Note(round_number + 1, "one"), key=round_number + 1)
    yield "numbered", [numbered.get(1), numbered.get(2)]


READABLE = {
    "instance": Note(1, "a"),
    "dict": {"id": 2, "text": "b"},
    "extra field": {"id": 3, "text": "c", "author": "ann"},
    "tombstone": None,
}
UNREADABLE = {"id": "many", "text": None}
NO_LONGER_ACCEPTED = ("subclass", b"subclass")
"""The key of an instance of a subclass, which only the archives have."""


def writers(cluster: Cluster, round_number: int) -> Results:
    """Give each writer the values that the class can read. Writers without the class take any value."""
    names = declare(cluster, "names", str)
    topics = {
        name: declare(cluster, name, Note) for name in ("write", "send", "send_many", "process", "stream")
    }
    unchecked = declare(cluster, "unchecked", Note)
    with cluster.producer() as producer:
        for name, value in READABLE.items():
            names.write(name, key=name)
            yield f"write {name}", outcome(topics["write"].write, value, key=name)
            yield f"send {name}", outcome(producer.send, topics["send"], value, key=name)
            yield f"send_many {name}", outcome(producer.send_many, topics["send_many"], [(name, value)])
        producer.send("unchecked", b"not JSON", key=b"name")
    with cluster.producer(value_serializer="json") as producer:
        producer.send(unchecked, UNREADABLE, key="serializer")
    yield "write unreadable", outcome(unchecked.write, Note(**UNREADABLE), key="write")

    group = cluster.consumer_group("process", [names])
    cluster.process(
        group,
        lambda record: READABLE[record.value],
        to=topics["process"],
        dead_letters="rejected",
        stop_at_end=True,
    )
    app = Streams(cluster, "writers", dead_letters="rejected")
    app.stream(names).map(READABLE.get).to(topics["stream"])
    unreadable = app.stream(names).filter(lambda name: name == "dict").map(lambda _: UNREADABLE)
    unreadable.to("unchecked")
    unreadable.to(unchecked, value="json")
    app.run(stop_at_end=True)
    for name in (*topics, "unchecked"):
        yield f"bytes of {name}", [one for one in stored(cluster, name) if one.key not in NO_LONGER_ACCEPTED]


def queues(cluster: Cluster, round_number: int) -> Results:
    """Run jobs of a union, and leave some waiting and scheduled. Dead letters are never checked."""
    transfers, notes = (
        declare(cluster, "transfers", Deposit | Withdrawal, UUID),
        declare(cluster, "notes", Note),
    )
    queue = cluster.share_group("tellers", [transfers, notes], dead_letters="dead")
    key, amount = shop.CUSTOMER_IDS[round_number], shop.TOTALS[round_number]
    transfers.write(Deposit(amount), key=key)
    transfers.write(Withdrawal(amount, "rent"), key=key)
    with cluster.producer() as producer:
        producer.send("transfers", b"not JSON", key=str(key).encode())
    attempts = []

    def handle(job: Any) -> None:
        attempts.append((job.key, job.value, job.delivery_count))
        if isinstance(job.value, Withdrawal):
            raise Reject("insufficient funds")

    queue.run(handle, stop_at_end=True)
    yield "attempts", [attempt for attempt in attempts if attempt[0] not in NO_LONGER_ACCEPTED]
    yield "dead letters", [(record.key, record.value) for record in stored(cluster, "dead")]
    transfers.write(Deposit(amount + 1), key=key)
    queue.schedule(transfers, Deposit(amount + 2), key=key, delay="30m")
    queue.schedule(transfers, Deposit(amount + 3), key=key, delay="1d")
    for name, value in READABLE.items():
        yield f"schedule {name}", outcome(queue.schedule, notes, value, key=name, delay="30m")
    yield "scheduled", [(job.key, job.value) for job in queue.scheduled()]


def event_stores(cluster: Cluster, round_number: int) -> Results:
    """Append to the history of a key."""
    for name, (key_format, key, value_format, events) in {
        "carts": ("str", "ann", serde.json(shop.Added | shop.Emptied), [shop.Added("tea")]),
        "accounts": (
            serde.json(UUID),
            shop.CUSTOMER_IDS[1],
            serde.json(shop.Payment),
            [shop.payment(round_number)],
        ),
        "diaries": ("int64", 7, serde.json(Note), [READABLE["instance"]]),
    }.items():
        store = cluster.event_store(name, key=key_format, value=value_format, partitions=2)
        yield f"{name} version", store.append(key, events, expected=store.read(key).version)
        yield f"{name} history", tuple(store.read(key))
        yield f"{name} bytes", stored(cluster, name)
        yield f"{name} in SQL", list(cluster.sql(f"SELECT * FROM {name}"))


CHANGES = {
    "unchanged": (Decimal, Decimal("9.50"), [("x", Decimal)]),
    "widened": (int, 1, [("x", Decimal)]),
    "optional": (str, "a", [("x", str | None)]),
    "new_default": (str, "a", [("x", str), ("currency", str, field(default="EUR"))]),
    "new_required": (str, "a", [("x", str), ("currency", str)]),
    "required": (str | None, None, [("x", str)]),
    "fewer_choices": (Literal["a", "b"], "b", [("x", Literal["a"])]),
    "to_enum": (str, "lost", [("x", Status)]),
    "narrowed": (float, 0.5, [("x", int)]),
    "retyped": (str, "a", [("x", int)]),
}
"""The first type of the field `x`, a value of it, and the fields of the next class."""


def declarations(cluster: Cluster, round_number: int) -> Results:
    """Change the class of each topic. Round 1 changes classes that round 0 has declared."""
    if round_number == 0:
        for suffix in "01":
            for name, (field_type, value, _) in CHANGES.items():
                first_class = make_dataclass("Item", [("x", field_type)])
                declare(cluster, name + suffix, first_class).write(first_class(value), key="k")
            cluster.create_topic("adopted" + suffix, partitions=2, retention_ms="30d")
            with cluster.producer() as producer:
                producer.send("adopted" + suffix, b'{"id": 1, "text": "a"}', key=b"k")
    for name, (_, _, fields) in CHANGES.items():
        yield name, outcome(declare, cluster, f"{name}{round_number}", make_dataclass("Item", fields))
        yield f"{name} in SQL", list(cluster.sql(f"SELECT * FROM {name}{round_number}"))
    yield "adopted", list(declare(cluster, f"adopted{round_number}", Note).read())
    declare(cluster, "table", Note, table=True)
    for name in (f"adopted{round_number}", f"widened{round_number}", "table"):
        yield f"options of {name}", list(cluster.topic(name).config_overrides.items())
