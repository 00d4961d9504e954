"""Law 2: a value keeps its meaning on every route.

A copy reads back equal. Apart from SQL's documented rules, a query gives Python's answer, whatever its form and
the number of partitions.
"""

from datetime import datetime
from decimal import Decimal
from typing import get_args

import msgspec
import pytest

from streamlog import StreamlogError, col, count_distinct, max_, max_by, min_, serde, sum_
from streamlog.testing import assert_records
from tests.laws.cells import cells
from tests.laws.classes import CLASSES, PYDANTIC_FIELDS, UNIONS, dataclass, dataclass_of, pydantic_model
from tests.laws.queries import FORMS, IN_ORDER, QUESTIONS, SELECTIONS, in_sql, literal, selected
from tests.laws.routes import KEYED_ROUTES, READERS, ROUTES, TABLE_READERS, TABLE_ROUTES
from tests.laws.samples import (
    AWARE,
    DECIMALS,
    FIELDS,
    JSON_KEYS,
    KEYS,
    LINES,
    ORDERED,
    PARTITIONS,
    UTC,
    Line,
    only,
)
from tests.laws.scenes import exists, in_order, pairs_of, values_of

SELECTED_ON_KAFKA = ["test_reader_gets_the_declared_key", "test_copy_of_any_field_is_equal"]
# JSON has no type for these, so a route that loses the declaration gets strings.
FRAGILE = only(FIELDS, "decimal", "aware")
FORMATS = {"json": serde.json, "msgpack": serde.msgpack}
# SQL infers the columns of these classes from their records.
UNTYPED = only(CLASSES, "generic", "attrs")
MODES = {"pull": False, "persistent": True}


def typed(values):
    """Add the type to each value, because 1 equals 1.0 and an enum's member can equal its value."""
    return [(value, type(value)) for value in values]


# -- Readers -----------------------------------------------------------------------------------------------


def check_reader(scene, reader, model, key):
    scene.fill(model, LINES, key, **({"table": True} if reader in TABLE_READERS.values() else {}))
    assert list(map(typed, pairs_of(reader(scene)))) == list(map(typed, scene.written))


@cells(reader=READERS, key=KEYS, where=exists)
def test_reader_gets_the_declared_key(scene, reader, key):
    check_reader(scene, reader, dataclass(Line), key)


@cells(reader=READERS, kind=CLASSES, where=exists)
def test_reader_gets_the_declared_class(scene, reader, kind):
    check_reader(scene, reader, kind(Line), KEYS["str"])


def knows_types(kind, by_name, **_):
    """Neither a topic's name nor an instance of a generic dataclass gives the type argument."""
    return (kind, by_name) != ("generic", "name")


@cells(kind=CLASSES, by_name={"handle": False, "name": True}, where=knows_types)
def test_assert_records_compares_instances(scene, kind, by_name):
    model = kind(Decimal)
    scene.fill(model, DECIMALS)
    topic = "items" if by_name else scene.source
    assert_records(scene.cluster, topic, scene.written)
    with pytest.raises(AssertionError):
        assert_records(scene.cluster, topic, [("p", model.item(Decimal(1))), *scene.written[1:]])


# -- Copies ------------------------------------------------------------------------------------------------


def check_copy(scene, route, kind, field):
    model = kind(field.type)
    scene.fill(model, field.values)
    scene.declare_target(model.declared)
    route(scene)
    assert values_of(scene.target.read()) == [item for _, item in scene.written]


def can_carry(route, field="", kind="", **_):
    """A column of a file has one type, and a query must select the tag of a union."""
    if route in ("csv", "jsonl", "parquet", "sql_join_star") and kind in (
        "struct_renamed",
        "pydantic_strict",
        "pydantic_computed",
    ):
        return False  # These routes add the column `key`, which these classes forbid.
    if kind.endswith("union") and route.startswith("sql"):
        return route in ("sql_filter", "sql_insert", "sql_chain", "sql_join_star")
    return (route, field) not in {
        ("csv", "int_or_str"),
        ("parquet", "int_or_str"),
        ("parquet", "naive_or_aware"),
        ("parquet", "aware_time"),
    }


@cells(route=ROUTES, field=FIELDS, where=can_carry)
def test_copy_of_any_field_is_equal(scene, route, field):
    check_copy(scene, route, dataclass, field)


@cells(route=ROUTES, kind=CLASSES, where=can_carry)
def test_copy_of_any_class_is_equal(scene, route, kind):
    check_copy(scene, route, kind, FIELDS["object"])


@cells(
    route=only(ROUTES, "stream_restart", "sql_filter", "sql_join", "csv"),
    field=FIELDS | PYDANTIC_FIELDS,
    where=can_carry,
)
def test_copy_of_pydantic_field_is_equal(scene, route, field):
    check_copy(scene, route, pydantic_model, field)


@cells(route=only(ROUTES, "csv", "jsonl", "parquet", "sql_join_star"))
def test_key_column_is_rejected_by_a_class_that_forbids_extra_fields(scene, warned, route):
    with pytest.raises(StreamlogError, match=r"'(key|_offset)': the class forbids extra fields"):
        check_copy(scene, route, CLASSES["pydantic_strict"], FIELDS["int"])
    assert not list(scene.target.read())
    warned.take()


@cells(route=ROUTES, partitions=PARTITIONS)
def test_copy_is_equal_with_any_partition_counts(scene, route, partitions):
    scene.partitions = partitions
    check_copy(scene, route, dataclass, FIELDS["object"])


@cells(
    route=only(ROUTES, "process", "stream_reduce", "sql_insert", "sql_chain"),
    field=only(FIELDS, "int", "str", "decimal", "aware", "enum", "dict", "objects"),
    where=lambda route, field, **_: (route, field) != ("process", "objects"),  # A list means several outputs.
)
def test_copy_of_a_value_without_a_class_is_equal(scene, route, field):
    scene.declare_source(field.type, zip("pqr", field.values, strict=True))
    scene.declare_target(field.type)
    route(scene)
    assert {record.key: record.value for record in scene.target.read()} == dict(scene.written)


@cells(
    route=only(ROUTES, "process", "stream_unchanged", "sql_filter", "sql_insert_join", "csv"),
    source_format=FORMATS,
    target_format=FORMATS,
)
def test_copy_between_formats_is_equal(scene, route, source_format, target_format):
    model = dataclass(Line)
    scene.fill(model._replace(declared=source_format(model.declared)), LINES)
    scene.declare_target(target_format(model.declared))
    route(scene)
    assert values_of(scene.target.read()) == [item for _, item in scene.written]


@cells(route=TABLE_ROUTES, key=KEYS | JSON_KEYS)
def test_copy_of_a_table_has_its_current_rows(scene, route, key):
    model = dataclass(Line)
    scene.fill(model, LINES, key, table=True)
    scene.source.write(None, key=key.values[1])
    scene.declare_target(model.declared, key.type, table=True)
    route(scene)
    expected = scene.written[::2]
    assert in_order(scene.target.items()) == expected
    assert [(value, scene.target.get(value)) for value, _ in expected] == expected


@cells(route=KEYED_ROUTES, key=JSON_KEYS)
def test_copy_keeps_its_json_key(scene, route, key):
    model = dataclass(int)
    scene.fill(model, range(3), key)
    scene.declare_target(model.declared, key.type)
    route(scene)
    assert pairs_of(scene.target.read()) == scene.written


@cells(route=KEYED_ROUTES, key=KEYS, target_type={"same": None, "bytes": bytes, "text": str})
def test_copy_keeps_its_key(scene, route, key, target_type):
    model, strings = dataclass(int), [str(in_sql(value)) for value in key.values]
    scene.fill(model, range(3), key)
    scene.declare_target(model.declared, target_type or key.type)
    route(scene)
    expected = {None: key.values, str: strings, bytes: list(map(str.encode, strings))}[target_type]
    assert [found for found, _ in pairs_of(scene.target.read())] == expected


@cells(
    selection=SELECTIONS,
    field=only(FIELDS, "aware", "naive", "naive_or_aware", "decimal"),
    is_declared={"declared": True, "created": False},
)
def test_selected_value_is_written_as_it_was(scene, selection, field, is_declared):
    model = dataclass(field.type)
    scene.fill(model, field.values)
    if is_declared:
        scene.declare_target(model.declared)
    scene.run_sql(f"CREATE {selection}")
    records = scene.cluster.topic("copies").read()
    copies = [msgspec.json.decode(record.value, type=model.declared) for record in records]
    assert sorted(copies, key=lambda item: item.n) == [item for _, item in scene.written]


@cells(
    statement={
        "group": "TABLE copies AS SELECT detail, MAX(n) AS n FROM items GROUP BY detail",
        "nested": "TABLE copies AS SELECT detail, MAX(n) AS n FROM (SELECT * FROM items) GROUP BY detail",
        "partition": "STREAM copies AS SELECT detail, n FROM items PARTITION BY detail",
        "join": "STREAM copies AS SELECT i.detail, j.n FROM items i JOIN items j WITHIN 1 HOUR ON i.detail = j.detail",
    },
    key=KEYS,
)
def test_query_writes_a_field_that_is_also_its_key(scene, statement, key):
    result = dataclass_of(n=int, detail=key.type)
    scene.fill(dataclass(key.type), key.values)
    scene.declare_target(result, key.type, table=statement.startswith("TABLE"))
    scene.run_sql(f"CREATE {statement}")
    assert pairs_of(scene.target.read()) == [(value, result(n, value)) for n, value in enumerate(key.values)]


@cells(
    middle={
        "group": "TABLE middle {} AS SELECT detail AS at, MAX(n) AS n FROM items GROUP BY detail",
        "groups": "TABLE middle {} AS SELECT detail AS at, n, COUNT(*) AS a FROM items GROUP BY detail, n",
        "distinct": "TABLE middle {} AS SELECT DISTINCT detail AS at, n FROM items",
        "partition": "STREAM middle {} AS SELECT detail AS at, n FROM items PARTITION BY detail",
        "join": "STREAM middle {} AS SELECT i.detail AS at, j.n "
        "FROM items i JOIN items j WITHIN 1 HOUR ON i.detail = j.detail",
    },
    stored={"key": None, "key_in_value": "option", "json_class": serde.json, "msgpack_class": serde.msgpack},
    field=only(FIELDS, "aware", "naive"),
)
def test_time_from_an_earlier_key_keeps_its_zone(scene, middle, stored, field):
    result = dataclass_of(n=int, detail=datetime)
    scene.fill(dataclass(field.type), field.values)
    scene.declare_target(result, table=True)
    if callable(stored):
        scene.cluster.declare_topic("middle", value=stored(dataclass_of(n=int, at=datetime)))
    scene.run_sql(
        "CREATE " + middle.format("WITH (key_in_value=true)" if stored == "option" else ""),
        "CREATE TABLE copies AS SELECT n, MAX(at) AS detail FROM middle GROUP BY n",
    )
    assert [item.detail for _, item in in_order(scene.target.items())] == field.values


# -- Queries -----------------------------------------------------------------------------------------------


def check_answer(scene, form, question, is_persistent, field, kind=dataclass):
    scene.fill(kind(field.type), field.values)
    details = list(map(selected, field.values))
    query = question.query.format(source=form.source, middle=literal(in_sql(details[1])))
    expected = question.answer(*details)
    if form.setup:
        scene.sql(form.setup)
    if is_persistent:
        scene.sql(f"CREATE {'TABLE' if form.is_table or question.is_table else 'STREAM'} answer AS {query}")
        query = f"SELECT {', '.join('abcd'[: len(expected[0])])} FROM answer"
    assert list(map(typed, sorted(scene.sql(query)))) == list(map(typed, expected))


def is_defined(form, question, is_persistent, field, **_):
    if (form, question, is_persistent) == ("aggregated", "join_on", "persistent"):
        return False  # A query's table is joined only on its key.
    return question != "arithmetic" or field in ("int", "float", "decimal")


@cells(form=FORMS, question=QUESTIONS, is_persistent=MODES, field=ORDERED, where=is_defined, sample=20)
def test_query_gives_pythons_answer(scene, form, question, is_persistent, field):
    check_answer(scene, form, question, is_persistent, field)


@cells(form=FORMS, partitions=PARTITIONS, field=FRAGILE)
def test_answer_is_the_same_with_any_partition_counts(scene, form, partitions, field):
    scene.partitions = partitions
    check_answer(scene, form, QUESTIONS["extremes"], True, field)


def fill_in_time_order(scene):
    """Write twelve items of one shop, a second apart and with different keys."""
    model, start_ms = dataclass(int), int(datetime.now(UTC).timestamp() - 60) * 1_000
    scene.declare_source(model.declared, [], int)
    for n in range(12):
        scene.source.write(model.item(n, n), key=n, timestamp=start_ms + 1_000 * n)
    return model


@cells(
    form=only(FORMS, "plain", "join", "nested", "chain", "rekeyed"),
    aggregate=IN_ORDER,
    is_persistent=MODES,
    partitions=PARTITIONS,
    # A persistent join with a table gives a table, whose rows have no order.
    where=lambda form, is_persistent, **_: (form, is_persistent) != ("join", "persistent"),
    sample=20,
)
def test_aggregate_takes_the_rows_of_all_partitions_in_time_order(
    scene, form, aggregate, is_persistent, partitions
):
    scene.partitions, (call, expected) = partitions, aggregate
    fill_in_time_order(scene)
    if form.setup:
        scene.run_sql(form.setup)
    query = f"SELECT i.shop, {call} AS answer FROM {form.source} GROUP BY i.shop"
    if is_persistent:
        scene.run_sql(f"CREATE TABLE answers AS {query}")
        query = "SELECT * FROM answers"
    assert scene.sql(query) == [("s", expected)]


@cells(partitions=PARTITIONS, batch={"small": 5, "large": 1_000})
def test_rekeyed_records_are_written_in_time_order(scene, partitions, batch):
    scene.partitions = partitions
    scene.declare_target(fill_in_time_order(scene).declared)
    scene.run_app(lambda app: app.stream(scene.source).rekey(col.shop).to(scene.target), commit_records=batch)
    assert [record.value.n for record in scene.target.read()] == list(range(12))


@cells(kind=CLASSES, is_persistent=MODES, field=FRAGILE, where=lambda kind, **_: kind not in UNTYPED)
def test_answer_is_the_same_for_any_class(scene, kind, is_persistent, field):
    check_answer(scene, FORMS["join"], QUESTIONS["extremes"], is_persistent, field, kind)


@cells(
    untyped={
        "generic_decimal": (UNTYPED["generic"], FIELDS["decimal"]),
        "generic_aware": (UNTYPED["generic"], FIELDS["aware"]),
        "attrs_decimal": (UNTYPED["attrs"], FIELDS["decimal"]),
        "attrs_aware": (UNTYPED["attrs"], FIELDS["aware"]),
        "duration": (dataclass, FIELDS["duration"]),
    },
    query={
        "order": "SELECT n FROM items ORDER BY detail LIMIT 1",
        "arg_min": "SELECT ARG_MIN(n, detail) AS n, shop FROM items GROUP BY shop",
        "min": "SELECT n FROM items WHERE detail = (SELECT MIN(detail) FROM items)",
        "compare": "SELECT i.n FROM items i JOIN items j ON i.detail < j.detail WHERE j.n = 1",
    },
    is_persistent=MODES,
)
def test_field_that_sql_reads_as_text_is_ordered_by_value(scene, untyped, query, is_persistent):
    kind, field = untyped
    scene.fill(kind(field.type), field.values)
    if is_persistent:
        scene.sql(f"CREATE TABLE answer AS {query}")
    assert [row[0] for row in scene.sql("SELECT n FROM answer" if is_persistent else query)] == [0]


@cells(
    expression={
        "coalesce": "COALESCE(detail, 1)",
        "case": "CASE WHEN n > 0 THEN detail ELSE 1 END",
        "greatest": "GREATEST(detail, 1)",
    },
    is_persistent=MODES,
)
def test_integer_alongside_a_decimal_is_divided_as_one(scene, expression, is_persistent):
    scene.fill(dataclass(Decimal | None), [None, *DECIMALS[:2]])
    query = f"SELECT {expression} / 4 AS a FROM items"
    if is_persistent:
        scene.sql(f"CREATE STREAM answer AS {query}")
    rows = scene.sql("SELECT a FROM answer" if is_persistent else query)
    assert sorted(rows) == [(value / 4,) for value in (Decimal(1), *DECIMALS[:2])]


@cells(
    spellings={
        "scales": list(map(Decimal, ["9.5", "9.50", "9.50"])),
        "zones": [AWARE[0], *[AWARE[0].astimezone(UTC)] * 2],
    },
    query={
        "group": ("SELECT detail, COUNT(*) AS a FROM items GROUP BY detail", 3),
        "distinct": ("SELECT shop, COUNT(DISTINCT detail) AS a FROM items GROUP BY shop", 1),
        "join": (
            "SELECT i.n, COUNT(*) AS a FROM (SELECT * FROM items WHERE n = 0) i "
            "JOIN (SELECT * FROM items WHERE n > 0) j ON i.detail = j.detail GROUP BY i.n",
            2,
        ),
    },
)
def test_equal_values_are_one_key(scene, spellings, query):
    select, count = query
    scene.fill(dataclass(type(spellings[0])), spellings)
    assert scene.sql(f"SELECT a FROM ({select})") == [(count,)]
    scene.sql(f"CREATE TABLE answer AS {select}")
    assert scene.sql("SELECT a FROM answer") == [(count,)]


@cells(field=ORDERED)
def test_topic_that_a_stream_creates_keeps_the_types(scene, field):
    scene.fill(dataclass(field.type), field.values)
    scene.run_app(lambda app: app.stream(scene.source).filter(col.n >= 0).to("created"))
    [extremes] = scene.sql("SELECT MIN(detail), MAX(detail) FROM created")
    assert typed(extremes) == typed(map(selected, field.values[::2]))


@cells(form=FORMS, field=FRAGILE)
def test_push_query_returns_the_types_of_a_pull_query(scene, form, field):
    scene.fill(dataclass(field.type), field.values)
    if form.setup:
        scene.run_sql(form.setup)
    rows = scene.sql(f"SELECT i.n, i.detail FROM {form.source} EMIT CHANGES LIMIT 3")
    assert typed(detail for _, detail in sorted(rows)) == typed(map(selected, field.values))


@cells(key=KEYS, is_table={"table": True, "events": False}, condition={"equal": "= ?", "in": "IN (?)"})
def test_query_finds_a_key(scene, key, is_table, condition):
    scene.fill(dataclass(int), range(3), key, table=is_table)
    for n, value in enumerate(key.values):
        assert scene.sql(f"SELECT key, n FROM items WHERE key {condition}", value) == [(selected(value), n)]


# -- Streams -----------------------------------------------------------------------------------------------

SELECTORS = {"expression": col.detail, "function": lambda item: item.detail}


@cells(field=ORDERED, detail=SELECTORS, kind=only(CLASSES, "dataclass", "pydantic", "union"))
def test_aggregate_gives_pythons_answer(scene, field, detail, kind):
    def build(app):
        shops = app.stream(scene.source).group_by(col.shop)
        shops.aggregate(
            "answer",
            low=min_(detail),
            high=max_(detail),
            last=max_by(detail, col.n),
            n=count_distinct(detail),
        )

    scene.fill(kind(field.type), field.values)
    low, _, high = field.values
    assert typed(scene.run_app(build).store("answer")["s"].values()) == typed([low, high, high, 3])


CONDITIONS = {
    "equal": (lambda value: col.detail == value, 1),
    "unequal": (lambda value: col.detail != value, 2),
    "in": (lambda value: col.detail.is_in([value]), 1),
    "default": (lambda value: col.get("detail", None) == value, 1),
}
SPELLINGS = {"object": lambda value: value, "plain": msgspec.to_builtins}


@cells(
    field=only(FIELDS, "str", "uuid", "enum", "int_enum", "plain_enum"),
    condition=CONDITIONS,
    spelling=SPELLINGS,
    options={"class": {}, "json": {"value": "json"}},
)
def test_condition_matches_a_value_and_its_plain_form(scene, field, condition, spelling, options):
    def build(app):
        items = app.stream(scene.source.name if options else scene.source, **options)
        items.filter(test(spelling(field.values[1]))).group_by(col.shop).count("answer")

    test, expected = condition
    scene.fill(dataclass(field.type), field.values)
    assert scene.run_app(build).store("answer")["s"] == expected


@cells(
    field=only(FIELDS, "uuid", "enum", "int_enum", "plain_enum"),
    condition=CONDITIONS,
    spelling=SPELLINGS,
    step={"object_first": 1, "plain_first": -1},
)
def test_condition_matches_in_a_field_with_both_forms(scene, field, condition, spelling, step):
    def in_both_forms(item):
        return [{"shop": item.shop, "detail": spell(item.detail)} for spell in SPELLINGS.values()][::step]

    def build(app):
        items = app.stream(scene.source).flat_map(in_both_forms)
        items.filter(test(spelling(field.values[1]))).group_by(col.shop).count("answer")

    test, expected = condition
    scene.fill(dataclass(field.type), field.values)
    assert scene.run_app(build).store("answer")["s"] == 2 * expected


def keys_in_function(scene, detail, **options):
    """Group the items by their detail. Return the keys that a function gets, and the store."""
    seen = {}

    def build(app):
        numbers = app.stream(scene.source).group_by(detail, **options).aggregate("numbers", max_(col.n))
        numbers.to_stream().peek(lambda key, n: seen.update({n: key}), with_key=True).to(scene.target)

    store = scene.run_app(build).store("numbers")
    return [seen[n] for n in sorted(seen)], store


@cells(key=KEYS, detail=SELECTORS)
def test_computed_key_has_the_type_of_its_format(scene, key, detail):
    scene.fill(dataclass(key.type), key.values)
    scene.declare_target(int, key.type)
    seen, store = keys_in_function(scene, detail, format=key.type)
    expected = {value: n for n, value in enumerate(key.values)}
    assert typed(seen) == typed(key.values)
    assert dict(store.items()) == {value: store[value] for value in key.values} == expected
    assert {record.key: record.value for record in scene.target.read()} == expected


@cells(key=only(KEYS, "uuid", "date", "int"), detail=SELECTORS)
def test_computed_key_without_a_format_keeps_its_type(scene, key, detail):
    scene.fill(dataclass(key.type), key.values)
    scene.declare_target(int, key.type)
    seen, _ = keys_in_function(scene, detail)
    assert typed(seen) == typed(key.values)


@cells(key=KEYS, detail=SELECTORS)
def test_computed_key_that_no_function_gets_needs_no_format(scene, key, detail):
    scene.fill(dataclass(key.type), key.values)
    scene.declare_target(int, key.type)
    scene.run_app(lambda app: app.stream(scene.source).group_by(detail).count("counts").to(scene.target))
    assert {record.key: record.value for record in scene.target.read()} == dict.fromkeys(key.values, 1)


@cells(
    kind=UNIONS,
    steps={
        "source": lambda items: items,
        "filter": lambda items: items.filter(lambda item: True),
        "map": lambda items: items.map(lambda item: item),
        "repartition": lambda items: items.repartition(2),
    },
)
def test_tag_of_a_union_is_a_column(scene, kind, steps):
    def build(app):
        items = steps(app.stream(scene.source)).filter(col.type == tag)
        items.group_by(col.type).aggregate("totals", sum_(col.detail))

    model = kind(Decimal)
    scene.fill(model, DECIMALS)
    tag = msgspec.json.decode(next(scene.cluster.topic("items").read()).value)["type"]
    scene.source.write(get_args(model.declared)[0](reason="late"), key="p")
    assert dict(scene.run_app(build).store("totals").items()) == {tag: sum(DECIMALS)}
    assert scene.sql("SELECT SUM(detail) FROM items WHERE type = ?", tag) == [(sum(DECIMALS),)]
