"""Law 3: a declaration that cannot read its topic raises and stores nothing, and a correct one is silent."""

import enum
import itertools
import json
import random
import sqlite3
from contextlib import closing, contextmanager, nullcontext
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from functools import partial
from pathlib import Path
from typing import Annotated, Literal, TypeVar
from unittest.mock import ANY
from uuid import UUID, uuid4

import msgspec
import pydantic
import pytest

from streamlog import connectors, serde
from streamlog.client.declarations import declaration_checks, descriptions
from streamlog.client.declarations.descriptions import declarations_of
from streamlog.client.declared_formats import encoding_of
from streamlog.client.reading.log_follower import LogFollower
from streamlog.client.services.flow_registry import latest_values, write_values
from streamlog.errors import DeserializationError, StreamlogError, TopicAlreadyExistsError
from streamlog.values.descriptions import TEXT, Description
from tests.laws import stored_classes
from tests.laws.cells import cells
from tests.laws.factories import KINDS, dataclass, model
from tests.support.extras import HAS_ARROW

T = TypeVar("T")


Color = enum.Enum("Color", {"BLUE": "blue", "RED": "red"}, type=str)
Fewer = enum.Enum("Color", {"BLUE": "blue"}, type=str)
Loose = dataclass({"y": int | None})
Tight = dataclass({"y": int})
Consent = dataclass({}, channels=(list[str], lambda: ["mail"]))


def at_least(bound):
    return Annotated[int, msgspec.Meta(ge=bound), pydantic.Field(ge=bound)]


# A wide type, a value that only it takes, a narrow type, and a value of both.
CHANGES = {
    "required": (str | None, None, str, "a"),
    "member": (Color, "red", Fewer, "blue"),
    "literal": (Literal["a", "b"], "b", Literal["a"], "a"),
    "to_enum": (str, "pink", Color, "red"),
    "to_int": (float, 0.5, int, 1),
    "from_decimal": (Decimal, "0.5", int, 1),
    "union": (int | str, "a", int, 1),
    "items": (list[int | None], [None], list[int], [1]),
    "entries": (dict[str, int | None], {"a": None}, dict[str, int], {"a": 1}),
    "nested": (Loose, {"y": None}, Tight, {"y": 1}),
    "bound": (at_least(0), 0, at_least(1), 1),
}
# Whether the old class was declared, and how many other records hide the telling one from the sample.
HISTORIES = {"declared": (True, 0), "adopted": (False, 0), "long": (True, declaration_checks.SAMPLE_RECORDS)}
STABLE = {
    "list": (list[str], lambda: ["a"], ["a"]),
    "int": (int, int, 0),
    "enum": (Color, lambda: Color.RED, "red"),
    "partial": (str, partial(str, 5), "5"),
    "class": (Consent, Consent, {"channels": ["mail"]}),
}
VARYING = {
    "uuid": (UUID, uuid4),
    "hex": (str, lambda: uuid4().hex),
    "today": (date, date.today),
    "year": (int, lambda: datetime.now(UTC).year),
    "counter": (int, itertools.count().__next__),
    "coin": (bool, lambda: random.random() < 2),
}


def declare(cluster, value, name="items", key=str, **options):
    return cluster.declare_topic(name, key=key, value=value, partitions=2, **options)


def fill(cluster, old, history, telling, usual):
    was_declared, count = history
    if was_declared:
        declare(cluster, old)
    else:
        cluster.create_topic("items", partitions=2, retention_ms=-1)
    with cluster.producer(value_serializer="json") as producer:
        producer.send_many("items", [(b"k", row) for row in [*[usual] * count, telling, *[usual] * count]])


@contextmanager
def rejected(cluster, pattern):
    """Expect a declaration to raise without having stored anything."""
    before = latest_values(cluster)
    with pytest.raises(TopicAlreadyExistsError, match=pattern) as caught:
        yield caught
    assert latest_values(cluster) == before and "replace=True" in str(caught.value)


def values(topic):
    return [record.value for record in topic.read()]


def exported(cluster, topic, columns):
    with connectors.Worker(cluster) as worker:
        worker.sink("report", connectors.sql("sqlite:///report.db"), topic)
        worker.run(stop_at_end=True)
    with closing(sqlite3.connect("report.db")) as database:
        return database.execute(f"SELECT {columns} FROM {topic.name}").fetchall()


@cells(kind=KINDS, change=CHANGES, history=HISTORIES, sample=30)
def test_narrower_class_raises_and_both_remedies_work(cluster, kind, change, history):
    wide, telling, narrow, usual = change
    fill(cluster, kind({"part": wide}), history, {"part": telling}, {"part": usual})
    for _ in range(2):
        with rejected(cluster, "part"):
            declare(cluster, kind({"part": narrow}))
    assert values(declare(cluster, kind({"part": wide})))
    declare(cluster, kind({"part": narrow}), replace=True)
    with pytest.raises(DeserializationError):
        values(declare(cluster, kind({"part": narrow})))


@cells(kind=KINDS, change=CHANGES, history=HISTORIES, sample=20)
def test_narrower_class_that_reads_every_record_is_silent(cluster, kind, change, history):
    wide, _, narrow, usual = change
    fill(cluster, kind({"x": wide}), history, {"x": usual}, {"x": usual})
    assert values(declare(cluster, kind({"x": narrow})))


@cells(kind=KINDS, stray={"junk": b"junk", "empty": b"{}", "type": b'{"y":"many"}', "spelling": b'{"y":"1"}'})
def test_stray_record_stops_only_the_first_declaration(cluster, kind, stray):
    declare(cluster, kind({"y": int | None}))
    cluster.topic("items").write(stray)
    for fields in {"y": int | None}, {"y": int}, {"y": float | None}:
        declare(cluster, kind(fields))
    cluster.create_topic("adopted", partitions=2, retention_ms=-1).write(stray)
    with rejected(cluster, "record 0 of adopted-"):
        declare(cluster, Tight, "adopted")


@cells(kind=KINDS, change=CHANGES, history=HISTORIES, sample=20)
def test_wider_class_is_silent(cluster, kind, change, history):
    wide, _, narrow, usual = change
    fill(cluster, kind({"x": narrow}), history, {"x": usual}, {"x": usual})
    assert values(declare(cluster, kind({"x": wide})))


def test_narrower_class_is_silent_if_it_reads_every_record_or_replaces(cluster):
    declare(cluster, Loose).write(Loose(1))
    declare(cluster, Tight)
    declare(cluster, Loose, "other").write(Loose(None))
    declare(cluster, Tight, "other", replace=True)
    declare(cluster, Tight, "other")


@cells(kind=KINDS, history=HISTORIES)
def test_new_required_field_raises(cluster, kind, history):
    fill(cluster, kind({"x": int}), history, {"x": 1}, {"x": 1})
    with rejected(cluster, "added"):
        declare(cluster, kind({"x": int, "added": int}))
    declare(cluster, kind({"x": int}), "empty")
    declare(cluster, kind({"x": int, "added": int}), "empty")


class Aliased(pydantic.BaseModel):
    new: int = pydantic.Field(validation_alias=pydantic.AliasChoices("new", "y"))


class Migrated(pydantic.BaseModel):
    new: int

    @pydantic.model_validator(mode="before")
    @classmethod
    def rename(cls, row):
        return {"new": row.get("y"), **row}


class Renamed(msgspec.Struct):
    new: int = msgspec.field(name="y")


@cells(new={"alias": Aliased, "validator": Migrated, "struct": Renamed}, history=HISTORIES, sample=9)
def test_class_that_reads_the_old_name_is_silent(cluster, new, history):
    fill(cluster, Tight, history, {"y": 1}, {"y": 1})
    for _ in range(2):
        topic = declare(cluster, new)
    assert {value.new for value in values(topic)} == {1}
    if new is Aliased:
        assert {row.new for row in cluster.sql("SELECT new FROM items")} == {1}


def test_new_validator_is_tried_on_every_record(cluster):
    def reject(value):
        if value == 1:
            raise ValueError("too old")
        return value

    fill(cluster, model({"x": int}), HISTORIES["long"], {"x": 1}, {"x": 2})
    with rejected(cluster, "too old"):
        declare(cluster, model({"x": Annotated[int, pydantic.AfterValidator(reject)]}))


@cells(kind=KINDS)
def test_sample_is_bounded_and_an_unchanged_or_wider_class_reads_nothing(cluster, monkeypatch, kind):
    fill(cluster, None, (False, 2_000), {"x": 1}, {"x": 1})
    counts = []
    read = LogFollower.read

    def counting(self, ranges):
        counts.extend(map(len, ranges.values()))
        return read(self, ranges)

    monkeypatch.setattr(LogFollower, "read", counting)
    declare(cluster, kind({"x": int}))
    assert 0 < sum(counts) <= declaration_checks.SAMPLE_RECORDS
    counts.clear()
    declare(cluster, kind({"x": int}))
    declare(cluster, kind({"x": float | None}, y=(list[int], list)))
    assert counts == []


# -- Defaults ----------------------------------------------------------------------------------------------


@cells(kind=KINDS, default=STABLE, history=HISTORIES)
def test_stable_factory_is_a_default_for_every_reader(cluster, kind, default, history):
    fill(cluster, kind({"x": int}), history, {"x": 1}, {"x": 1})
    topic = declare(cluster, kind({"x": int}, y=default[:2]))
    assert msgspec.to_builtins(values(topic)[0].y) == default[2]
    assert cluster.sql("SELECT y FROM items")[0].y == default[2]
    if HAS_ARROW:
        assert topic.to_arrow().column("y")[0].as_py() == default[2]
    [(cell,)] = exported(cluster, topic, "DISTINCT y")
    assert cell in (default[2], msgspec.json.encode(default[2]).decode())


@cells(kind=KINDS, default=VARYING, history=HISTORIES)
def test_varying_factory_raises_if_old_records_lack_its_field(cluster, kind, default, history):
    new = kind({"x": int}, y=default)
    complete = msgspec.json.decode(serde.json(new).serialize(new(x=1)))
    fill(cluster, kind({"x": int}), history, {"x": 1}, complete)
    with rejected(cluster, "lacks 'y'"):
        declare(cluster, new)
    fixed = declare(cluster, kind({"x": int}, y=(default[0] | None, lambda: None)))
    assert values(fixed) == values(fixed)
    declare(cluster, new, "complete").write(new(x=1))
    declare(cluster, kind({"x": float}, y=default), "complete")


@cells(kind=KINDS, history=HISTORIES)
def test_constant_factory_that_cannot_be_proven_so_is_silent(cluster, kind, history):
    fill(cluster, kind({"x": int}), history, {"x": 1}, {"x": 1})
    assert values(declare(cluster, kind({"x": int}, y=(list[int], lambda: json.loads("[1]")))))[0].y == [1]


def test_varying_field_that_is_never_stored_is_silent(cluster):
    declare(cluster, A).write(A(1))
    declare(
        cluster,
        model(
            {
                "x": Annotated[int, 0],
                "id": Annotated[UUID, pydantic.Field(default_factory=uuid4, exclude=True)],
            }
        ),
    )


@cells(kind=KINDS, restarts={"once": (1, 2, 1), "often": (1, 2, 1, 2, 3, 1, 2, 1, 1)})
def test_sql_has_the_default_of_the_class_that_was_declared_last(cluster, kind, restarts):
    old = kind({"x": int})
    factories = {1: lambda: 1, 2: lambda: 2, 3: lambda: 3}
    topic = declare(cluster, old)
    for default in sorted(set(restarts)):  # a record without the field would make a new default an error
        declare(cluster, kind({"x": int}, y=(int, factories[default])))
    topic.write(old(x=0))
    for default in restarts:
        topic = declare(cluster, kind({"x": int}, y=(int, factories[default])))
        assert values(topic)[0].y == cluster.sql("SELECT y FROM items")[0].y == default
    declare(cluster, old)
    assert cluster.sql("SELECT y FROM items")[0].y == restarts[-1]
    assert len(declarations_of(cluster, "items")) <= 1 + 2 * len(set(restarts))


def test_declaring_does_not_advance_a_counter(cluster):
    numbers = itertools.count()
    cls = dataclass({}, id=(int, lambda: next(numbers)))
    declare(cluster, cls)
    assert cls().id == 0


# -- The rows of "Changing a class" ------------------------------------------------------------------------

A, B, C = (dataclass({"x": int}, name) for name in "ABC")
Defaulted = dataclass({"x": int}, y=(int, int))
Longer = dataclass({"x": int, "y": int})
Fraction = dataclass({"x": float})
Exact = dataclass({"x": Decimal})
Stamped = dataclass({"x": int}, id=(UUID, uuid4))
FAILS = DeserializationError
# The old type and a value, the new type and a value, and then whether the new declaration raises, what the new
# class reads of the old value, and what the old class reads of the new one.
ROWS = {
    "with_default": (A, A(1), Defaulted, Defaulted(2, 3), False, Defaulted(1, 0), A(2)),
    "without_default": (A, A(1), Longer, Longer(2, 3), True, FAILS, A(2)),
    "varying_default": (A, A(1), Stamped, Stamped(2), True, Stamped(1, ANY), A(2)),
    "renamed": (A, A(1), Tight, Tight(2), True, FAILS, FAILS),
    "aliased": (Tight, Tight(1), Aliased, Aliased(new=2), False, Aliased(new=1), FAILS),
    "removed": (Longer, Longer(1, 3), A, A(2), False, A(1), FAILS),
    "removed_default": (Defaulted, Defaulted(1, 3), A, A(2), False, A(1), Defaulted(2, 0)),
    "to_float": (A, A(1), Fraction, Fraction(0.5), False, Fraction(1.0), FAILS),
    "to_decimal": (A, A(1), Exact, Exact(Decimal("0.5")), False, Exact(Decimal(1)), FAILS),
    "wider": (Tight, Tight(1), Loose, Loose(None), False, Loose(1), FAILS),
    "narrower": (Loose, Loose(None), Tight, Tight(2), True, FAILS, Loose(2)),
    "to_union": (A, A(1), A | B, A(2), False, A(1), A(2)),
    "to_union_other": (A, A(1), A | B, B(2), False, A(1), FAILS),
    "new_member": (A | B, B(1), A | B | C, C(2), False, B(1), FAILS),
    "renamed_member": (A | B, B(1), A | C, C(2), True, FAILS, FAILS),
    "removed_member": (A | B, B(1), A, A(2), True, A(1), FAILS),
}


@cells(row=ROWS, sample=16)
def test_change_in_both_directions(cluster, row):
    old, old_value, new, new_value, raises, forward, backward = row

    def outcomes(topic):
        found = []
        for record in topic.read(on_error=lambda record, error: found.append(type(error))):
            found.append(record.value)
        return found

    old_topic = declare(cluster, old)
    old_topic.write(old_value, key="k")
    with rejected(cluster, "record 0") if raises else nullcontext():
        declare(cluster, new)
    declare(cluster, new, replace=raises).write(new_value, key="k")
    assert outcomes(declare(cluster, new)) == [forward, new_value]
    assert outcomes(old_topic if raises else declare(cluster, old)) == [old_value, backward]


@cells(change={"type": {"value": dataclass({"x": str})}, "key": {"key": int}, "table": {"table": True}})
def test_other_changes_are_rejected_in_both_directions(cluster, change):
    for name, (first, second) in zip(
        "ab", itertools.permutations([{"value": A}, {"value": A, **change}]), strict=True
    ):
        declare(cluster, name=name, **first)
        with pytest.raises(TopicAlreadyExistsError):
            declare(cluster, name=name, **second)


# -- Adopting a topic --------------------------------------------------------------------------------------

# A key, the format in which it is stored, and a declaration that would write other bytes.
KEYS = {
    "quoted": ("bolt", "json", str),
    "quoted_uuid": (UUID(int=1), serde.json(UUID), UUID),
    "binary": (7, "int64", int),
    "binary_as_text": (7, "int64", str),
    "text": ("7", "str", "int64"),
    "padded": ("007", "str", int),
    "msgpack": ("bolt", "msgpack", str),
    "spaces": (b'{"x": 1}', "bytes", A),
}


@cells(keys=KEYS)
def test_keys_in_another_format_raise_and_the_named_format_works(cluster, keys):
    key, stored, wrong = keys
    for name in "items", "right":
        cluster.create_topic(name, partitions=2, cleanup_policy="compact")
        with cluster.producer(key_serializer=stored, value_serializer="json") as producer:
            producer.send(name, {"x": 1}, key=key)
    declare(cluster, A, "right", key=stored, table=True)
    named = stored if isinstance(stored, str) else "json"
    with rejected(cluster, f"'items'.*key='{named}'"):
        declare(cluster, A, key=wrong, table=True)
    declare(cluster, A, key=named, table=True).write(A(2), key=key)
    assert [row.x for row in cluster.sql("SELECT x FROM items")] == [2]
    declare(cluster, A, key=wrong, table=True, replace=True)


def test_one_plain_key_among_quoted_ones_shows_that_they_are_text(cluster):
    cluster.create_topic("items", partitions=1, retention_ms=-1)
    quoted = [(b'"a"', b'{"x":1}')] * declaration_checks.SAMPLE_RECORDS
    with cluster.producer() as producer:
        producer.send_many("items", [*quoted, (b"a", b'{"x":1}'), *quoted])
    cluster.declare_topic("items", key=str, value=A)


@cells(is_altered={"declared": False, "altered": True}, where=lambda backend, **names: backend != "kafka")
def test_retention_that_is_added_to_a_table_expires_rows(cluster, is_altered):
    def declare_sessions(**options):
        return cluster.declare_topic("sessions", key=str, value=int, table=True, partitions=2, **options)

    table = declare_sessions()
    table.write(1, key="old", timestamp=1_600_000_000_000)
    table.write(2, key="new")
    if is_altered:
        table.alter_config(retention_ms="1d")
    with pytest.raises(TopicAlreadyExistsError, match=r"alter_config.*compact,delete") as caught:
        declare_sessions(retention_ms="1d")
    table.alter_config(caught.value.facts["changes"])
    assert declare_sessions(retention_ms="1d").items() == [("new", 2)]


@cells(kind=KINDS, is_declared_first={"declared": True, "imported": False})
def test_imported_rows_are_read_whichever_came_first(cluster, kind, is_declared_first):
    cls = kind({"id": int, "code": str, "day": date})
    cluster.create_topic("items", partitions=2, retention_ms=-1)
    if is_declared_first:
        declare(cluster, cls, key=int)
    Path("rows.csv").write_text("id,code,day\n1,007,2026-01-05\n")
    with connectors.Worker(cluster) as worker:
        worker.source("rows", connectors.files("rows.csv", format="csv", key="id"), to="items")
        worker.run(stop_at_end=True)
    topic = declare(cluster, cls, key=int)
    assert values(topic) == [cls(id=1, code="007", day=date(2026, 1, 5))]
    if HAS_ARROW:
        assert topic.to_arrow().select(["id", "code"]).to_pylist() == [{"id": 1, "code": "007"}]
    assert tuple(cluster.sql("SELECT id, code FROM items")[0]) == (1, "007")


@cells(key={"int": 7, "uuid": UUID(int=7), "date": date(2026, 1, 5)})
def test_keys_of_an_imported_table_are_read_as_declared(cluster, key):
    with closing(sqlite3.connect("shop.db")) as database, database:
        database.execute(
            f"CREATE TABLE items (id {'INTEGER' if key == 7 else 'TEXT'} PRIMARY KEY, x INTEGER)"
        )
        database.execute("INSERT INTO items VALUES (?, 1)", [str(key)])
    cluster.create_topic("items", partitions=2, cleanup_policy="compact")
    with connectors.Worker(cluster) as worker:
        worker.source("rows", connectors.tables("sqlite:///shop.db", "items"), to="items")
        worker.run(stop_at_end=True)
    with rejected(cluster, "another row.*key='json'"):
        declare(cluster, A, key=type(key), table=True)
    topic = declare(cluster, A, key=type(key), table=True, replace=True)
    assert [record.key for record in topic.read()] == [key]
    if HAS_ARROW:
        assert topic.to_arrow()["key"].to_pylist() == [str(key) if isinstance(key, UUID) else key]


def test_dead_letters_are_not_checked(cluster, warned):
    items = declare(cluster, A)
    items.write(A(0), key="k")
    cluster.topic("items").write(b"unreadable", key=b"\xff")
    cluster.consumer_group("g", [items]).run(
        lambda record: 1 / record.value.x, stop_at_end=True, dead_letters="dead"
    )
    warned.take()
    letters = cluster.declare_topic("dead", key=str, value=A)
    assert [letter.value for letter in letters.read(on_error="skip")] == [A(0)]


# -- The description follows what a class writes -----------------------------------------------------------

NOON = datetime(2026, 3, 1, 12, tzinfo=UTC)


def serialized(annotation, serialize, parse=lambda value: value):
    return Annotated[annotation, pydantic.BeforeValidator(parse), pydantic.PlainSerializer(serialize)]


def day_first(value):
    return datetime.strptime(value, "%d/%m/%Y").date() if isinstance(value, str) else value


# A type, a value, and the cell that Arrow and a database get.
WRITTEN = {
    "url": (pydantic.HttpUrl, "https://example.org/a", "https://example.org/a"),
    "path": (Path | None, Path("a"), "a"),
    "duration": (timedelta, timedelta(minutes=5), "PT5M"),
    "seconds": (serialized(datetime, lambda at: at.timestamp()), NOON, NOON),
    "milliseconds": (serialized(datetime, lambda at: int(at.timestamp() * 1000)), NOON, NOON),
    "iso": (serialized(datetime, lambda at: at.isoformat()), NOON, NOON),
    "day_first": (serialized(date, lambda day: f"{day:%d/%m/%Y}", day_first), NOON.date(), "01/03/2026"),
    "digits": (serialized(int, lambda number: str(number)), 7, 7),
    "float": (serialized(Decimal, lambda number: float(number)), Decimal("9.5"), Decimal("9.5")),
    "joined": (
        serialized(list[str], lambda items: "".join(items), lambda text: list(text)),
        ["a", "b"],
        "ab",
    ),
}


@cells(field=WRITTEN)
def test_readers_without_the_class_get_what_it_writes(cluster, field):
    annotation, value, cell = field
    cls = model({"x": annotation})
    topic = declare(cluster, cls)
    topic.write(cls(x=value))
    if HAS_ARROW:
        assert topic.to_arrow().column("x").to_pylist() == [cell]
    assert cluster.sql("SELECT x FROM items")[0].x == (value if annotation is timedelta else cell)
    [(stored,)] = exported(cluster, topic, "x")
    assert "12:00" in stored if cell is NOON else stored == cell


def test_aliases_methods_and_computed_fields(cluster):
    class Parcel(pydantic.BaseModel, extra="forbid"):
        grams: int = pydantic.Field(serialization_alias="weight")
        sent: datetime

        @pydantic.field_serializer("sent")
        def seconds(self, value):
            return value.timestamp()

        @pydantic.computed_field
        def price(self) -> Decimal:
            return Decimal(self.grams) / 100

    declare(cluster, Parcel).write(Parcel(grams=250, sent=NOON), key="k")
    [row] = cluster.sql("SELECT * FROM items")
    assert (row.weight, row.sent, row.price) == (250, NOON, Decimal("2.5"))
    assert row.grams == 250


@cells(kind={name: KINDS[name] for name in ("attrs", "generic")})
def test_untyped_decimal_is_a_decimal(cluster, kind):
    cls = kind({"x": Decimal})
    topic = declare(cluster, cls)
    topic.write(cls(x=Decimal("9.50")))
    assert cluster.sql("SELECT x FROM items")[0].x == Decimal("9.50")
    assert exported(cluster, topic, "CAST(x AS DECIMAL(18, 2))") == [(9.5,)]


def test_classes_that_refer_to_each_other(cluster):
    classes = [
        dataclass({"id": int}, **{f"to{n}": (None, lambda: None) for n in range(12)}) for _ in range(12)
    ]
    for cls in classes:
        cls.__annotations__.update({f"to{n}": other | None for n, other in enumerate(classes)})
    value = classes[0](1, to1=classes[1](2, to2=classes[2](3, to3=classes[3](4))))
    declare(cluster, classes[0]).write(value)
    assert tuple(cluster.sql("SELECT to1->id, to1->to2->to3->id FROM items")[0]) == (2, 4)


# -- Descriptions without accepted types -------------------------------------------------------------------


def remove_accepted_types(cluster):
    """Leave the records that f7d9e60a writes."""
    for topic in cluster.topics:
        stored = descriptions._Stored(cluster, topic)
        stored.write([description.outline() for description in stored.descriptions], stored.descriptions)


def test_unchanged_class_has_the_outline_that_f7d9e60a_stores(cluster):
    expected = msgspec.json.decode(Path(stored_classes.__file__).with_suffix(".json").read_bytes())
    expected["generic"] = "5f5ded77c8018494"  # it had no columns; tests/promises starts on that description
    assert stored_classes.declare_all(cluster) == expected
    remove_accepted_types(cluster)
    assert stored_classes.declare_all(cluster) == expected


@pytest.mark.parametrize("written", range(3))
def test_interrupted_upgrade_of_a_description_is_completed(cluster, monkeypatch, written):
    def interrupted(cluster, values, timeout_ms):
        assert len(values) == 2
        write_values(cluster, dict(list(values.items())[:written]))
        raise KeyboardInterrupt

    declare(cluster, Tight).write(Tight(1))
    expected = declarations_of(cluster, "items")
    for data in b"junk", b"{}", b'{"y": null}':
        cluster.topic("items").write(data)
    remove_accepted_types(cluster)
    with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):
        patch.setattr(descriptions, "write_values", interrupted)
        declare(cluster, Tight)
    assert descriptions.description_of(cluster, "items").columns == expected[0].columns
    declare(cluster, Tight)
    assert declarations_of(cluster, "items") == expected


def test_class_is_compared_only_with_a_stored_one_of_its_shape(cluster):
    declare(cluster, A).write(A(1))
    stored = Description(TEXT, encoding_of(serde.json(Tight)), "events", True)
    descriptions.describe(cluster, "items", stored)  # as if it had been declared despite the record
    declare(cluster, Loose)


def test_class_without_a_shape_is_checked_against_plain_json(cluster):
    declare(cluster, "json").write({"other": 1})
    with rejected(cluster, "`x`"):
        declare(cluster, KINDS["attrs"]({"x": int}))


@pytest.mark.parametrize("is_declared", [True, False])
@pytest.mark.parametrize("table, key, raises", [(True, "a", False), (True, "b", True), (False, "a", True)])
def test_replaced_row_is_not_checked(cluster, is_declared, table, key, raises):
    declare = partial(cluster.declare_topic, "t", key=str, table=table)
    cluster.create_topic("t", partitions=2, retention_ms=-1, cleanup_policy="compact" if table else "delete")
    if is_declared:
        declare(value=Loose)
    others = [(b"%d" % n, b'{"y":1}') for n in range(2 * declaration_checks.SAMPLE_RECORDS)]
    with cluster.producer() as producer:
        producer.send_many("t", [(b"a", b'{"y":null}'), *others, (key.encode(), b'{"y":1}'), *others])
    with rejected(cluster, "record 0") if raises else nullcontext():
        declare(value=Tight)


GIVEN_ID = UUID(int=7)


def import_text(format, cluster, path, text):
    path.write_text(text + "\n")
    with connectors.Worker(cluster) as worker:
        worker.source(path.name, connectors.files(path, format=format), to="t")
        worker.run(stop_at_end=True)


def insert_text(cluster, _, text):
    cluster.sql(f"INSERT INTO t {text}")


OMITTING_WRITERS = {
    "csv": (partial(import_text, "csv"), f"n,id\n1,{GIVEN_ID}", "n,other\n2,x"),
    "empty_cell": (partial(import_text, "csv"), f"n,ID\n1,{GIVEN_ID}", "n,id\n2,"),
    "json": (partial(import_text, "json"), f'{{"n": 1, "id": "{GIVEN_ID}"}}', '{"n": 2}'),
    "insert": (insert_text, f"(n, id) VALUES (1, '{GIVEN_ID}')", "(n) VALUES (2)"),
}


@pytest.mark.parametrize("kind", ["dataclass", "pydantic"])
@pytest.mark.parametrize("writer", OMITTING_WRITERS)
def test_omitted_varying_default_is_rejected(cluster, warned, tmp_path, kind, writer):
    write, complete, incomplete = OMITTING_WRITERS[writer]
    cls = KINDS[kind]({"n": int}, id=(UUID, uuid4), tags=(list[str], lambda: ["new"]))
    topic = cluster.declare_topic("t", value=cls, partitions=2)
    write(cluster, tmp_path / "complete", complete)
    assert [record.value for record in topic.read()] == [cls(n=1, id=GIVEN_ID)]
    with pytest.raises(StreamlogError, match=r"lacks 'id', whose|no column for the field 'id'"):
        write(cluster, tmp_path / "incomplete", incomplete)
    assert all("has failed" in message for message in warned.take())
    assert [record.value.n for record in topic.read()] == [1]
