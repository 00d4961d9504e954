"""Law 1, for values that are not quite of their field's type: each is converted, or rejected with advice."""

import dataclasses
import math
from decimal import Decimal
from ipaddress import IPv4Address
from pathlib import Path
from typing import Any, Literal
from zoneinfo import ZoneInfo

import attrs
import msgspec
import pydantic
import pytest

from streamlog import StreamlogError, serde
from streamlog.errors import RecordTooLargeError
from tests.laws import classes
from tests.laws.cells import cells
from tests.laws.classes import CLASSES, dataclass, dataclass_of
from tests.laws.samples import TEXT_FIELDS, Conversion, Level, only
from tests.laws.scenes import exists, field_of, values_of
from tests.laws.writers import (
    IMPORTS,
    POLICIES,
    WITH_CLASS,
    WITHOUT_CLASS,
    WRITERS,
    assert_names,
    import_csv,
    rejection,
    row,
    sql_values,
    stored,
    takes_key,
)

pytestmark = pytest.mark.filterwarnings("ignore:Pydantic serializer warnings")
SELECTED_ON_KAFKA = ["test_oversized_value_is_not_decoded"]
UNVALIDATED = only(CLASSES, "dataclass", "struct", "attrs", "generic", "typed_dict", "union", "struct_union")
FORMATS = {"msgpack": serde.msgpack, "avro": serde.avro, "json_schema": serde.json_schema}
MAIN_WRITERS = only(WRITERS, "write", "send", "stream")


def details(scene):
    return [field_of(value, "detail") for value in values_of(stored(scene))]


# -- Paths, IP addresses and time zones --------------------------------------------------------------------


@cells(writer=WITH_CLASS, kind=CLASSES, field=TEXT_FIELDS, where=exists)
def test_text_class_works_in_every_kind_of_class(scene, writer, kind, field):
    model = kind(field.type)
    scene.declare_target(model.declared)
    writer(scene, [(str(n), model.item(detail, n)) for n, detail in enumerate(field.values)])
    assert details(scene) == field.values


@pytest.mark.registry
@cells(writer=MAIN_WRITERS, format=FORMATS, field=only(TEXT_FIELDS, "path", "ipv4", "zone", "paths"))
def test_text_class_works_in_every_format(scene, writer, format, field):
    model = dataclass(field.type)
    scene.declare_target(format(model.declared))
    writer(scene, [("k", model.item(field.values[1]))])
    assert details(scene) == field.values[1:2]


@cells(writer=MAIN_WRITERS, key=only(TEXT_FIELDS, "path", "ipv4", "zone"), sample=9)
def test_text_class_is_a_key(scene, writer, key):
    model = dataclass(int)
    scene.declare_target(model.declared, key.type, table=True)
    writer(scene, [(value, model.item(n)) for n, value in enumerate(key.values)])
    assert scene.target.get(key.values[1]) == model.item(1)
    assert scene.sql("SELECT detail FROM copies WHERE key = ?", key.values[1]) == [(1,)]


@cells(writer=WRITERS, annotation={"address": IPv4Address, "zone": ZoneInfo}, where=exists)
def test_invalid_text_is_rejected(scene, warned, writer, annotation):
    model = dataclass(annotation)
    scene.declare_target(model.declared)
    message = rejection(writer, scene, model, "nowhere")
    warned.take()
    assert_names(message, "copies", "detail", "nowhere")


# -- Values that are read back changed ---------------------------------------------------------------------

Note = dataclass_of(text=str)
# The type of the field, a value that it changes, and the type that keeps it.
CHANGED = {
    "bytes": (str, b"paid", bytes),
    "bytearray": (str | None, bytearray(b"paid"), bytes),
    "bytes_in_list": (list[str], ["a", b"paid"], None),
    "bytes_in_tuple": (list[str], (b"paid",), None),
    "bytes_in_object": (Note, Note(b"paid"), None),
    "bytes_in_dict_for_object": (Note, {"text": b"paid"}, None),
    "bytes_under_int_key": (dict[int, str], {"1": b"paid"}, None),
    "int_keys": (dict, {1: 40}, dict[int, int]),
    "int_keys_for_str": (dict[str, int], {1: 40}, dict[int, int]),
    "nested_int_keys": (Any, [{"a": {1: 40}}], None),
    "colliding_keys": (dict, {1: 40, "1": 40}, None),
    "infinity": (float | None, math.inf, None),
}
UNCHANGED = {
    "tuple": Conversion(list[int], (1, 2), [1, 2]),
    "set": Conversion(list[int], {1}, [1]),
    "empty_bytes": Conversion(str, b"", ""),
    "typed_keys": Conversion(dict[int, list[int]], {1: (2,)}, {1: [2]}),
    "text_keys": Conversion(dict[int, int], {"1": 2}, {1: 2}),
    "dict_for_object": Conversion(Note, {"text": "a"}, Note("a")),
    "text_for_address": Conversion(IPv4Address, "10.0.0.1", IPv4Address("10.0.0.1")),
    "address_for_text": Conversion(str, IPv4Address("10.0.0.1"), "10.0.0.1"),
    "nan": Conversion(float | None, math.nan, None),
}


@cells(writer=WITH_CLASS, kind=UNVALIDATED, changed=CHANGED, where=exists, sample=40)
def test_changed_value_is_rejected(scene, warned, writer, kind, changed):
    annotation, detail, advised = changed
    model = kind(annotation)
    scene.declare_target(model.declared)
    with pytest.raises(StreamlogError, match=r"(?s)copies.*detail.*does not keep its value"):
        writer(scene, [("k", model.item(detail))])
    warned.take()
    assert details(scene) == []
    if advised:
        model = kind(advised)
        topic = scene.cluster.declare_topic("advised", value=model.declared, partitions=2)
        topic.write(model.item(detail))
        assert values_of(topic.read()) == [model.item(detail)]


@cells(writer=MAIN_WRITERS, kind=UNVALIDATED, unchanged=UNCHANGED, sample=20)
def test_harmless_difference_is_not_reported(scene, writer, kind, unchanged):
    model = kind(unchanged.type)
    scene.declare_target(model.declared)
    writer(scene, [("k", model.item(unchanged.given))])
    assert details(scene) == [unchanged.expected]


@cells(writer=MAIN_WRITERS | only(WRITERS, "send_many", "process"))
def test_change_is_found_after_many_harmless_differences(scene, warned, writer):
    model = dataclass(list[float | None])
    scene.declare_target(model.declared)
    with pytest.raises(StreamlogError, match=r"detail\[0\].*None"):
        writer(scene, [("k", model.item((number,))) for number in [*[1.5] * 130, math.inf]])
    warned.take()


SUBCLASSES = {
    "dataclass": (
        dataclass,
        lambda base: dataclasses.make_dataclass("Refund", [("cents", int)], bases=(base,)),
    ),
    "struct": (classes.struct, lambda base: msgspec.defstruct("Refund", [("cents", int)], bases=(base,))),
    "attrs": (classes.attrs_class, lambda base: attrs.make_class("Refund", ["cents"], bases=(base,))),
    "pydantic": (
        classes.pydantic_model,
        lambda base: pydantic.create_model("Refund", __base__=base, cents=(int, ...)),
    ),
}


@cells(
    writer=WITH_CLASS, subclass=SUBCLASSES, is_nested={"top": False, "nested": True}, where=exists, sample=30
)
def test_fields_of_a_subclass_are_rejected(scene, warned, writer, subclass, is_nested):
    kind, derive = subclass
    model = kind(int)
    value = classes.published(derive(model.declared))(**row(1), cents=950)
    if is_nested:
        model = kind(list[model.declared])
        value = model.item([value])
    scene.declare_target(model.declared)
    with pytest.raises(StreamlogError, match=r"Refund.* would be read as Item.*union"):
        writer(scene, [("k", value)])
    warned.take()
    assert not list(stored(scene))


class Webhook(pydantic.BaseModel):
    signing_key: pydantic.SecretStr


class Account(pydantic.BaseModel):
    name: str


class Admin(Account):
    rights: str


class Integration(pydantic.BaseModel):
    hook: Webhook


class Login(pydantic.BaseModel):
    token: pydantic.SecretStr | None


MISTAKES = {
    "secret": (Webhook, Webhook(signing_key="hunter2"), "signing_key"),
    "schema": (serde.json_schema(Webhook), Webhook(signing_key="hunter2"), "signing_key"),
    "nested": (Integration, Integration(hook=Webhook(signing_key="hunter2")), "signing_key"),
}
Activity = dataclass_of(details=dict[str, Any])
# The declared type, a value that it refuses, and one that it accepts.
ODD_VALUES = {
    "subclass": (Account, Admin(name="a", rights="all"), Account(name="a")),
    "untyped": (Activity, Activity({"fee": Decimal("7.50")}), Activity({"fee": None})),
    "optional_secret": (Login, Login(token="hunter2"), Login(token=None)),
}


@cells(odd=ODD_VALUES)
def test_odd_value_fails_only_its_own_job(cluster, warned, odd):
    declared, refused, accepted = odd
    log = cluster.declare_topic("log", value=declared, partitions=2)
    jobs = cluster.declare_topic("jobs", value=int, partitions=2)
    for number in range(4):
        jobs.write(number)
    queue = cluster.share_group("workers", [jobs])
    queue.run(lambda job: log.write(refused if job.value == 1 else accepted), retries=0, stop_at_end=True)
    assert [record.value for record in log.read()] == [accepted] * 3
    assert [job.value for job in queue.failed()] == [1]
    warned.take()


@pytest.mark.registry
@cells(
    writer=only(WRITERS, "process", "stream", "source_function"), policy=POLICIES, mistake=MISTAKES, sample=18
)
def test_no_error_policy_discards_input_because_of_the_class(scene, warned, writer, policy, mistake):
    declared, value, field = mistake
    scene.declare_target(declared)
    with pytest.raises(StreamlogError, match=field) as caught:
        writer(scene, [("k", value)], **policy)
    assert "hunter2" not in str(caught.value) + "".join(warned.take())
    assert not list(stored(scene))


# -- Floats for integers -----------------------------------------------------------------------------------

Counts = dataclass_of(exact=int, either=int | float)
INTEGRAL = {
    "plain": Conversion(int, 3.0, 3),
    "optional": Conversion(int | None, -3.0, -3),
    "enum": Conversion(Level, 10.0, Level.HIGH),
    "list": Conversion(list[int], [1, 3.0], [1, 3]),
    "tuple": Conversion(tuple[float, int], (2.0, 3.0), (2.0, 3)),
    "dict": Conversion(dict[str, int], {"a": 3.0}, {"a": 3}),
    "object": Conversion(Counts, Counts(3.0, 3.0), Counts(3, 3.0)),
}
INTEGRAL_IN_PYTHON = INTEGRAL | {
    "large": Conversion(int, 2.0**60, 2**60),
    "dict_key": Conversion(dict[int, int], {3.0: 1}, {3: 1}),
}


@cells(
    writer=WITH_CLASS,
    kind=UNVALIDATED | only(CLASSES, "pydantic_strict"),
    number=INTEGRAL_IN_PYTHON,
    where=exists,
)
def test_writer_with_the_class_converts_an_integral_float(scene, writer, kind, number):
    model = kind(number.type)
    scene.declare_target(model.declared)
    assert rejection(writer, scene, model, number.given) is None
    assert repr(details(scene)) == repr([number.expected])


def send_columns(scene, pairs):
    values = [msgspec.json.encode(value) for _, value in pairs]
    with scene.cluster.producer() as producer:
        producer.send_columns(scene.target, values)
    assert values == [msgspec.json.encode(value) for _, value in pairs]


@cells(
    writer=WITHOUT_CLASS | only(WRITERS, "stream_unchanged") | {"send_columns": send_columns}, number=INTEGRAL
)
def test_writer_of_rows_converts_an_integral_float(scene, writer, number):
    scene.declare_target(dataclass(number.type).declared)
    writer(scene, [("k", row(number.given))])
    assert details(scene) == [number.expected]


@pytest.mark.registry
@cells(writer=MAIN_WRITERS, format=FORMATS, number=only(INTEGRAL, "plain", "optional", "list"), sample=9)
def test_integral_float_is_converted_in_every_format(scene, writer, format, number):
    model = dataclass(number.type)
    scene.declare_target(format(model.declared))
    writer(scene, [("k", model.item(number.given))])
    assert repr(details(scene)) == repr([number.expected])


@cells(
    writer=WITH_CLASS,
    declared={"int": int, "int64": "int64"},
    where=lambda declared, **names: takes_key(key=declared, **names),
)
def test_integral_float_is_converted_as_a_whole_key_or_value(scene, writer, declared):
    scene.declare_target(declared, declared)
    writer(scene, [(3.0, 4.0)])
    assert repr([(record.key, record.value) for record in stored(scene)]) == "[(3, 4)]"


# -- The way to write a rejected value ---------------------------------------------------------------------


@cells(writer=WITH_CLASS, kind=only(CLASSES, "dataclass", "pydantic", "union"), where=exists)
def test_rejected_value_is_written_with_the_advised_type(scene, warned, writer, kind):
    narrow, wide = kind(int), kind(float)
    scene.declare_target(narrow.declared)
    message = rejection(writer, scene, narrow, 4.5)
    assert "declare the topic with a type that accepts it" in message and "serializer=" not in message
    topic = scene.cluster.declare_topic("advised", value=wide.declared, partitions=2)
    topic.write(wide.item(4.5))
    assert values_of(topic.read()) == [wide.item(4.5)]
    warned.take()


@cells(writer=WITHOUT_CLASS)
def test_rejected_row_is_written_with_the_advised_class(scene, warned, writer):
    model = dataclass(int)
    scene.declare_target(model.declared)
    assert_names(rejection(writer, scene, model, "many"), "To write it anyway, .*Any = None")
    warned.take()
    scene.declare_target(
        dataclasses.make_dataclass("Item", [("n", int), ("shop", str), ("detail", Any, None)])
    )
    if scene.cluster.sql("SHOW QUERIES"):
        scene.run_sql("RESUME ALL")
    else:
        Path("rows.db").unlink(missing_ok=True)
        writer(scene, [("k", row("many"))])
    assert details(scene) == ["many"]


def test_rejected_key_is_written_with_the_advised_declaration(scene):
    model = dataclass(int)
    scene.declare_target(model.declared, int)
    assert_names(rejection(sql_values, scene, model, 1, key="many"), "key=str and replace=True")
    scene.declare_target(model.declared, str, replace=True)
    sql_values(scene, [("many", row(1))])
    assert [record.key for record in stored(scene)] == ["many"]


# -- Sizes and empty addresses -----------------------------------------------------------------------------


@cells(
    writer=only(WRITERS, "write", "send", "send_many", "transaction", "schedule", "aio_send", "aio_send_many")
)
def test_oversized_value_is_not_decoded(scene, writer):
    created = []
    namespace = {"__post_init__": lambda self: created.append(self.n)}
    cls = dataclasses.make_dataclass("Item", classes.fields(str), namespace=namespace)
    scene.declare_target(cls)
    with pytest.raises(RecordTooLargeError):
        writer(scene, [("k", cls(**row("x" * 2**21)))])
    assert created == [0]


ADDRESSES = [("k", row("")), ("k", row("a@example.org", 1))]


@cells(writer=IMPORTS, sample=10)
def test_import_rejects_an_empty_address(scene, warned, writer):
    scene.declare_target(classes.pydantic_model(pydantic.EmailStr).declared)
    with pytest.raises(StreamlogError, match="detail"):
        writer(scene, ADDRESSES)
    assert all("has failed" in message for message in warned.take())
    assert stored(scene) == []


@cells(
    field={
        "optional": Conversion(pydantic.EmailStr | None, "", None),
        "or_empty": Conversion(pydantic.EmailStr | Literal[""], "", ""),
        "str": Conversion(str, "", ""),
    }
)
def test_empty_cell_that_the_model_reads_is_not_reported(scene, field):
    scene.declare_target(classes.pydantic_model(field.type).declared)
    import_csv(scene, ADDRESSES)
    assert details(scene) == [field.expected, "a@example.org"]
