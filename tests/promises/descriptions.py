"""Topics with every form of description, and with declarations that a release has stored despite a warning."""

import os
from dataclasses import field, make_dataclass
from pathlib import Path
from unittest import mock
from uuid import UUID, uuid4

import msgspec

from streamlog import Cluster
from streamlog.client.declarations.descriptions import (
    describe,
    description_of,
    descriptions_of,
    output_types_of,
    source_tables_of,
    store_output_types,
    store_source_tables,
)
from streamlog.files.source_tables import SourceTable
from streamlog.values.calendars import Calendar
from streamlog.values.descriptions import Description, Encoding
from streamlog.values.output_types import OutputTypes
from streamlog.values.shapes import TypeShape
from tests.laws import stored_classes
from tests.promises.archives import open_after


def item(*fields):
    return make_dataclass("Item", [("n", int), *fields])


def region():
    return os.environ.get("PROMISED_REGION", "north")


HISTORIES = {
    "widened": [item(("x", int)), item(("x", int), ("y", int, 1)), item(("x", int | None))],
    "narrowed": [item(("x", int | None)), item(("x", int))],
    "required": [item(), item(("x", int))],
    "varying": [item(), item(("x", UUID, field(default_factory=uuid4)))],
    "external": [item(), item(("x", str, field(default_factory=region)))],
    "inherited": [item(), item(("x", str, "south")), item(("x", str, field(default_factory=region)))],
}
"""The classes of each topic, oldest first. Only the first has written a record."""
FIRST_VALUES = {"widened": (1, 2), "narrowed": (1, None)}
SalesKey = make_dataclass("SalesKey", [("store", str), ("day", int)], frozen=True)
OTHER_TOPICS = {
    "junk": {"value": item()},
    "quoted": {"key": str, "value": item(), "table": True},
    "sales": {"key": SalesKey, "value": item(), "table": True},
    "untyped": {"value": item(("x", int | None))},
}


def declare_all(cluster: Cluster) -> None:
    """Repeat every declaration."""
    for name, (cls, _) in stored_classes.VALUES.items():
        cluster.declare_topic(name, key=stored_classes.Color, value=cls)
    for name, classes in HISTORIES.items():
        for cls in classes:
            cluster.declare_topic(name, value=cls)
    for name, arguments in OTHER_TOPICS.items():
        cluster.declare_topic(name, **arguments)


def loaded(cluster: Cluster, names) -> dict:
    """Return everything that is stored about some topics, in JSON form."""
    readers = descriptions_of, description_of, output_types_of, source_tables_of
    found = {name: [read(cluster, name) for read in readers] for name in names}
    return msgspec.json.decode(msgspec.json.encode(found))


def start_descriptions() -> None:
    """Declare the topics, and save what the release itself loads in `loaded.json`."""
    with open_after(0, num_partitions=2) as cluster:
        stored_classes.declare_all(cluster)
        for name, (first, *_) in HISTORIES.items():
            cluster.declare_topic(name, value=first).write(first(*FIRST_VALUES.get(name, (1,))))
        cluster.create_topic("junk", retention_ms=-1).write(b"junk")
        cluster.create_topic("quoted", cleanup_policy="compact").write(b'{"n":1}', b'"a"')
        cluster.create_topic("sales", cleanup_policy="compact").write(b'{"n":1}', b'{"day":1,"store":"x"}')
        with mock.patch("streamlog.values.class_shapes.accepted_by", side_effect=NameError):
            untyped = cluster.declare_topic("untyped", **OTHER_TOPICS["untyped"])
        untyped.write(OTHER_TOPICS["untyped"]["value"](1, None))

        cluster.create_topic("totals", retention_ms=-1)
        keys = Encoding("computed", window_ms=86_400_000, calendar=Calendar("day", "Europe/Oslo"))
        describe(cluster, "totals", Description(keys, source="totals", has_row_keys=True))
        store_output_types(cluster, "totals", "totals", OutputTypes(TypeShape("uuid"), TypeShape("date")))
        store_source_tables(cluster, "totals", [SourceTable((), name="public.orders")])

        with mock.patch("streamlog.values.class_shapes.accepted_by", side_effect=NameError):
            cluster.declare_topic("untyped", value=item(("x", int | None), ("y", int, 0)))
        declare_all(cluster)
        names = [name for name in cluster.topics if not name.startswith("_")]
        Path("loaded.json").write_bytes(msgspec.json.encode(loaded(cluster, names)))
