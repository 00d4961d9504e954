"""Law 1: what a declared topic accepts, it can read.

Every writer converts a value without loss, or rejects it before it is stored.
"""

import dataclasses
import math
from datetime import date, datetime, timedelta
from decimal import Decimal
from typing import Annotated
from uuid import UUID

import msgspec
import pydantic
import pytest

from streamlog import col, connectors, last
from streamlog.errors import DeserializationError, SqlError
from tests.laws import classes
from tests.laws.cells import cells
from tests.laws.classes import CLASSES, dataclass
from tests.laws.samples import (
    FIELDS,
    KEYS,
    MISFITS,
    NEAR_FITS,
    SAVED_CELLS,
    SCALAR_KEYS,
    SCALARS,
    UNFIT_KEYS,
    UTC,
    Color,
    Conversion,
    only,
)
from tests.laws.scenes import exists, pairs_of, values_of
from tests.laws.writers import (
    IMPORTS,
    POLICIES,
    QUERIES,
    WITH_CLASS,
    WITH_POLICY,
    WITHOUT_CLASS,
    WRITERS,
    assert_names,
    rejection,
    row,
    stored,
    takes_key,
)

SELECTED_ON_KAFKA = ["test_unfit_value_is_rejected", "test_declared_output_takes_future_event_time"]
COMMON_CLASSES = only(CLASSES, "dataclass", "pydantic")


# -- Values that fit ---------------------------------------------------------------------------------------


def can_hold(writer, field, backend):
    """A column of a CSV or Parquet file cannot have both numbers and strings."""
    return exists(backend, writer=writer) and (
        field != "int_or_str" or writer not in ("import_csv", "import_parquet")
    )


@cells(writer=WRITERS, field=FIELDS, where=can_hold)
def test_fitting_value_is_stored(scene, writer, field):
    model = dataclass(field.type)
    items = [model.item(detail, n) for n, detail in enumerate(field.values)]
    scene.declare_target(model.declared)
    writer(scene, list(zip("pqr", items, strict=True)))
    assert values_of(stored(scene)) == items


@cells(writer=WITH_CLASS, key=KEYS | {"int64": FIELDS["int"]._replace(type="int64")}, where=takes_key)
def test_fitting_key_is_stored(scene, writer, key):
    model = dataclass(int)
    pairs = [(value, model.item(n, n)) for n, value in enumerate(key.values)]
    scene.declare_target(model.declared, key.type)
    writer(scene, pairs)
    assert pairs_of(stored(scene)) == pairs


@cells(writer=WITH_CLASS, kind=CLASSES, where=exists)
def test_instance_of_any_class_is_stored(scene, writer, kind):
    model = kind(FIELDS["object"].type)
    pairs = [("k", model.item(FIELDS["object"].values[0]))]
    scene.declare_target(model.declared)
    writer(scene, pairs)
    assert pairs_of(stored(scene)) == pairs


@cells(writer=WITH_CLASS, scalar=SCALARS, where=exists)
def test_numpy_or_pandas_value_is_converted(scene, writer, scalar):
    model = dataclass(scalar.type)
    scene.declare_target(model.declared)
    writer(scene, [("k", model.item(scalar.given()))])
    assert values_of(stored(scene)) == [model.item(scalar.expected)]


@cells(writer=WITH_CLASS, scalar=SCALAR_KEYS, where=exists)
def test_numpy_or_pandas_key_is_converted(scene, writer, scalar):
    scene.declare_target(scalar.type, scalar.type)
    writer(scene, [(scalar.given(), scalar.given())])
    assert [(record.key, record.value) for record in stored(scene)] == [(scalar.expected, scalar.expected)]


@cells(writer=IMPORTS, cell=SAVED_CELLS, kind=COMMON_CLASSES)
def test_import_converts_saved_cell(scene, writer, cell, kind):
    model = kind(cell.type)
    scene.declare_target(model.declared)
    writer(scene, [("k", row(cell.given))])
    assert values_of(stored(scene)) == [model.item(cell.expected)]


ID = UUID("abcdef01-2345-4678-9abc-def012345678")


@cells(
    writer=WITHOUT_CLASS,
    text={"hex": ID.hex, "upper": str(ID).upper(), "braces": f"{{{ID}}}"},
    annotation={"required": UUID, "optional": UUID | None},
    kind=COMMON_CLASSES,
    sample=30,
)
def test_sql_finds_a_uuid_that_was_written_in_another_spelling(scene, writer, text, annotation, kind):
    model = kind(annotation)
    scene.declare_target(model.declared)
    writer(scene, [("k", row(text))])
    assert values_of(stored(scene)) == [model.item(ID)]
    assert len(scene.sql("SELECT n FROM copies WHERE detail = ?", ID)) == 1


@cells(writer=IMPORTS, case={"upper": str.upper, "title": str.title}, kind=COMMON_CLASSES)
def test_import_matches_header_in_another_case(scene, writer, case, kind):
    model = kind(date)
    scene.declare_target(model.declared)
    writer(scene, [("k", {case(name): cell for name, cell in row("2026-01-05").items()})])
    assert values_of(stored(scene)) == [model.item(date(2026, 1, 5))]


# -- Values that do not fit --------------------------------------------------------------------------------


def is_unfit(writer, misfit, backend):
    """In a CSV file, None is an empty cell, which fits a string."""
    return exists(backend, writer=writer) and (writer, misfit) != ("import_csv", "none_for_str")


@cells(writer=WRITERS, misfit=MISFITS, where=is_unfit)
def test_unfit_value_is_rejected(scene, warned, writer, misfit):
    model = dataclass(misfit.type)
    scene.declare_target(model.declared)
    message = rejection(writer, scene, model, misfit.value)
    assert stored(scene) == []
    # A query that is rejected for the type of a column has no value to name.
    is_early = writer in QUERIES.values() and not scene.sql("SHOW QUERIES")
    assert_names(message, "copies", "detail", "" if is_early else misfit.pattern)
    warned.take()


@cells(
    writer=WITH_CLASS | only(WRITERS, "stream_unchanged", "sql_values", "sql_create", "sql_insert"),
    misfit=UNFIT_KEYS,
    where=exists,
)
def test_unfit_key_is_rejected(scene, warned, writer, misfit):
    model = dataclass(int)
    scene.declare_target(model.declared, misfit.type)
    message = rejection(writer, scene, model, 1, key=misfit.value)
    assert stored(scene) == []
    assert_names(message, "copies", misfit.pattern)
    warned.take()


@cells(writer=WRITERS, near=NEAR_FITS, where=exists)
def test_near_fit_is_converted_or_rejected(scene, warned, writer, near):
    model = dataclass(near.type)
    scene.declare_target(model.declared)
    if message := rejection(writer, scene, model, near.given):
        assert_names(message, "copies", "detail")
        warned.take()
    assert values_of(stored(scene)) == ([] if message else [model.item(near.expected)])


@cells(writer=WITH_CLASS, number={"nan": math.nan, "infinity": math.inf}, where=exists)
def test_float_that_json_lacks_is_kept_or_rejected(scene, warned, writer, number):
    model = dataclass(float)
    scene.declare_target(model.declared)
    if message := rejection(writer, scene, model, number):
        assert_names(message, "copies", "detail", f"(?i){number}")
        warned.take()
    assert [str(record.value.detail) for record in stored(scene)] == ([] if message else [str(number)])


ALTERED = {
    "secret": Conversion(pydantic.SecretStr, pydantic.SecretStr("word"), pydantic.SecretStr("**********")),
    "serializer": Conversion(
        Annotated[float, pydantic.PlainSerializer(lambda number: round(number), return_type=int)], 1.25, 1
    ),
}


@cells(writer=WITH_CLASS, altered=ALTERED, where=exists)
def test_value_that_comes_back_different_is_rejected(scene, warned, writer, altered):
    model = classes.pydantic_model(altered.type)
    scene.declare_target(model.declared)
    assert_names(rejection(writer, scene, model, altered.given), "copies", "detail")
    warned.take()
    assert not list(stored(scene))


@cells(writer=only(WRITERS, "write", "send", "stream"), field=only(FIELDS, "int", "decimal", "aware", "uuid"))
def test_sqlmodel_table_is_read_back(scene, writer, field):
    model = classes.sql_model_table(field.type)
    detail = field.values[0]
    scene.declare_target(model.declared)
    writer(scene, [("k", model.item(detail))])
    [record] = stored(scene)
    assert record.value.detail == detail


def check_positive(number):
    if number < 0:
        raise ValueError("must be positive")
    return number


def with_post_init(detail):
    namespace = {"__post_init__": lambda self: check_positive(self.detail)}
    cls = classes.published(dataclasses.make_dataclass("Item", classes.fields(detail), namespace=namespace))

    def create(n, shop, detail):
        item = cls(n, shop, 0)
        item.detail = detail
        return item

    return classes.Model(cls, create)


VALIDATED = {
    "post_init": (with_post_init, int),
    "meta": (classes.struct, Annotated[int, msgspec.Meta(gt=0)]),
    "constraint": (classes.pydantic_model, pydantic.PositiveInt),
    "validator": (classes.pydantic_model, Annotated[int, pydantic.AfterValidator(check_positive)]),
}


@cells(writer=WITH_CLASS, validated=VALIDATED, where=exists)
def test_writer_with_the_class_runs_its_validators(scene, warned, writer, validated):
    kind, annotation = validated
    model = kind(annotation)
    scene.declare_target(model.declared)
    assert_names(rejection(writer, scene, model, -77), "copies", "-77")
    assert stored(scene) == []
    warned.take()


@pytest.mark.filterwarnings("ignore:Pydantic serializer warnings")
@cells(
    writer=only(WRITERS, "write", "send", "process", "stream", "sql_create", "import_json"),
    kind=CLASSES,
    misfit=only(MISFITS, "none_for_int", "member"),
)
def test_no_class_gets_an_unfit_value_silently(scene, warned, writer, kind, misfit):
    model = kind(misfit.type)
    scene.declare_target(model.declared)
    message = rejection(writer, scene, model, misfit.value)
    warned.take()
    assert_names(message, "copies")
    assert stored(scene) == []


@cells(writer=WITH_POLICY, policy=POLICIES)
def test_rejected_record_follows_the_error_policy(scene, warned, writer, policy):
    model = dataclass(Color)
    items = [model.item(detail, n) for n, detail in enumerate([Color.RED, "pink", Color.BLUE])]
    scene.declare_target(model.declared)
    writer(scene, list(zip("pqr", items, strict=True)), **policy)
    assert values_of(stored(scene)) == items[::2]
    if "dead_letters" in policy:
        [letter] = scene.cluster.topic("dead").read()
        assert_names(str(letter.headers), "copies", "detail", "pink")
    warned.take()


@cells(
    statement={"create": "CREATE STREAM copies AS", "insert": "INSERT INTO copies"},
    source={"plain": "items", "nested": "(SELECT * FROM items)"},
    columns={
        "missing": "n, shop",
        "array": "n, shop, ARRAY[n] AS detail",
        "struct": "n, shop, STRUCT(a := n) AS detail",
        "date": "n, shop, detail",
    },
)
def test_query_that_can_never_fit_is_not_created(scene, statement, source, columns):
    scene.fill(dataclass(date), FIELDS["date"].values)
    scene.declare_target(dataclass(Decimal).declared)
    with pytest.raises(SqlError) as caught:
        scene.cluster.sql(f"{statement} SELECT {columns} FROM {source}")
    assert_names(str(caught.value).splitlines()[0], "copies", "detail")
    assert scene.sql("SHOW QUERIES") == stored(scene) == []


# -- Values that the check must let through ----------------------------------------------------------------

LOOSE_VALUES = {
    "dict": lambda cls: row(1),
    "extra_field": lambda cls: row(1) | {"note": "a"},
    "subclass": lambda cls: dataclasses.make_dataclass("Special", [], bases=(cls,))(0, "s", 1),
    "other_class": lambda cls: dataclass(int).item(1),
}


def takes(writer, loose, **_):
    """Streams take anything that fits, and producers a subclass. The other writers require the class itself."""
    is_exact = writer.endswith(("write", "transact", "event_store", "source_function"))
    return "stream" in writer or (loose == "subclass" and not is_exact)


@cells(writer=WITH_CLASS, loose=LOOSE_VALUES, where=takes)
def test_readable_value_of_another_class_is_accepted(scene, writer, loose):
    model = dataclass(int)
    scene.declare_target(model.declared)
    writer(scene, [("k", loose(model.declared))])
    assert values_of(stored(scene)) == [model.item(1)]


# An event cannot be None, and a table deletes only a row that it has.
@cells(writer=WITH_CLASS, where=lambda writer, **_: not writer.endswith(("event_store", "table")))
def test_tombstone_is_accepted(scene, writer):
    scene.declare_target(dataclass(int).declared, table=True)
    writer(scene, [("k", None)])
    assert [(record.key, record.value) for record in stored(scene)] == [("k", None)]


@cells(writer=WITHOUT_CLASS)
def test_field_that_a_row_lacks_gets_its_default(scene, writer):
    defaults = [
        ("currency", str, "EUR"),
        ("tags", list[str], dataclasses.field(default_factory=lambda: ["new"])),
    ]
    cls = dataclasses.make_dataclass("Item", [*classes.fields(int), *defaults])
    scene.declare_target(cls)
    writer(scene, [("k", row(1))])
    assert values_of(stored(scene)) == [cls(**row(1))]


@cells(writer=WITHOUT_CLASS)
def test_row_that_only_a_validator_can_read_is_written(scene, warned, writer):
    model = classes.pydantic_model(Annotated[Color, pydantic.BeforeValidator(str.lower)])
    scene.declare_target(model.declared)
    writer(scene, [("k", row("RED"))])
    assert values_of(stored(scene)) == [model.item(Color.RED)]
    warned.take()


@cells(writer=QUERIES | only(WRITERS, "sql_values"))
def test_row_may_fit_any_stored_declaration(scene, warned, writer):
    wide = dataclass(str)
    narrow = dataclass(Color)
    for model in wide, narrow:
        scene.declare_target(model.declared)
    warned.take()
    writer(scene, [("k", row("pink"))])
    scene.declare_target(wide.declared)
    assert values_of(stored(scene)) == [wide.item("pink")]


def send_unchecked(scene, topic):
    with scene.cluster.producer(key_serializer="str", value_serializer="json") as producer:
        producer.send_many(topic, scene.written)


def stream_unchecked(scene, topic):
    scene.run_app(lambda app: app.stream(scene.source).map(dict).to(topic, value="json"))


@cells(writer={"send": send_unchecked, "stream": stream_unchecked}, by_name={"name": True, "handle": False})
def test_explicit_serializer_is_not_checked_and_read_gets_past_it(scene, writer, by_name):
    model = dataclass(int)
    failed = []
    scene.declare_source("json", [("k", row("many")), ("k", row(1))])
    scene.declare_target(model.declared)
    writer(scene, "copies" if by_name else scene.target)
    with pytest.raises(DeserializationError):
        stored(scene)
    records = scene.target.read(on_error=lambda record, error: failed.append(record.value))
    assert values_of(records) == [model.item(1)]
    assert list(map(msgspec.json.decode, failed)) == [row("many")]


def fail(_):
    raise ValueError("the handler failed")


def refuse(records):
    raise connectors.Refused((record, ValueError("the sink failed")) for record in records)


FAILING_READERS = {
    "run": lambda scene: scene.group().run(fail, dead_letters=scene.target, stop_at_end=True),
    "run_batches": lambda scene: scene.group().run_batches(fail, dead_letters=scene.target, stop_at_end=True),
    "on_error": lambda scene: scene.group().run(
        fail, on_error=connectors.dead_letters(scene.cluster, scene.target), stop_at_end=True
    ),
    "queue": lambda scene: scene.queue(scene.source).run(
        fail, retries=0, dead_letters=scene.target, stop_at_end=True
    ),
    "queue_option": lambda scene: scene.queue(scene.source, dead_letters=scene.target).run(
        fail, retries=0, stop_at_end=True
    ),
    "process": lambda scene: scene.cluster.process(
        scene.group(), fail, dead_letters=scene.target, stop_at_end=True
    ),
    "stream": lambda scene: scene.run_app(
        lambda app: app.stream(scene.source).map(fail).to("unused"), dead_letters=scene.target
    ),
    "sink": lambda scene: scene.run_sink(refuse, errors_deadletterqueue_topic_name=scene.target),
}


@cells(
    reader=FAILING_READERS,
    kind=only(CLASSES, "dataclass", "union"),
    is_early={"before": True, "after": False},
)
def test_dead_letters_have_their_sources_class_and_are_not_checked(scene, warned, reader, kind, is_early):
    model = kind(Decimal)
    key = KEYS["uuid"]
    unreadable = []
    scene.fill(model, FIELDS["decimal"].values, key)
    scene.target = "copies"
    if is_early:
        scene.declare_target(model.declared, key.type)
        scene.cluster.topic("items").write(b"no JSON")
    reader(scene)
    warned.take()
    letters = scene.cluster.declare_topic("copies", key=key.type, value=model.declared)
    assert pairs_of(letters.read(on_error=lambda record, _: unreadable.append(record.value))) == scene.written
    assert unreadable == [b"no JSON"] * is_early


# -- Event times -------------------------------------------------------------------------------------------


def timed_stream(steps):
    return lambda scene, **policy: scene.run_app(
        lambda app: steps(app.stream(scene.source, timestamp=col.detail)).to(scene.target), **policy
    )


def timed_query(statement):
    def run(scene, **policy):
        options = "".join(f"WITH ({option}='{value}')" for option, value in policy.items())
        scene.run_sql(
            "CREATE STREAM timed WITH (kafka_topic='items', timestamp='detail')",
            f"{statement.format(options)} SELECT * FROM timed",
        )

    return run


TIMED_WRITERS = {
    "stream": timed_stream(lambda items: items),
    "stream_repartition": timed_stream(lambda items: items.repartition(2)),
    "stream_aggregate": timed_stream(lambda items: items.group_by_key().aggregate("latest", last())),
    "sql_create": timed_query("CREATE STREAM copies {} AS"),
    "sql_insert": timed_query("INSERT INTO copies {}"),
}


def fill_with_fast_clock(scene, **target_options):
    """Write three items, of which the last is three hours ahead."""
    model = dataclass(datetime)
    now = datetime.now(UTC).replace(microsecond=0)
    scene.fill(model, [now, now, now + timedelta(hours=3)])
    scene.declare_target(model.declared, **target_options)


@cells(writer=TIMED_WRITERS)
def test_declared_output_takes_future_event_time(scene, writer):
    fill_with_fast_clock(scene)
    writer(scene)
    assert pairs_of(stored(scene)) == scene.written
    assert max(record.timestamp for record in stored(scene)) == scene.written[2][1].detail.timestamp() * 1000


# An aggregate gives the highest time of its store to all its results.
@cells(writer=TIMED_WRITERS, policy=POLICIES, where=lambda writer, **_: writer != "stream_aggregate")
def test_users_timestamp_limit_stays_and_follows_the_error_policy(scene, warned, writer, policy):
    fill_with_fast_clock(scene, message_timestamp_after_max_ms=3_600_000)
    writer(scene, **policy)
    assert pairs_of(stored(scene)) == scene.written[:2]
    if "dead_letters" in policy:
        assert [letter.key for letter in scene.cluster.topic("dead").read()] == [b"r"]
    warned.take()
