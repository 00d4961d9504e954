"""Law 2 for the outputs of applications that are undeclared or windowed: SQL gives Python's answer, or a warning."""

from dataclasses import make_dataclass
from decimal import Decimal
from uuid import UUID

import msgspec
import pytest

from streamlog import Streams, col, tumbling
from streamlog.errors import SqlError
from tests.laws.cells import cells
from tests.laws.classes import dataclass
from tests.laws.queries import in_sql
from tests.laws.samples import DECIMALS, FIELDS, KEYS, ORDERED, only
from tests.laws.scenes import Shop

SELECTED_ON_KAFKA = ["test_computed_key_is_found"]
MODES = {"pull": False, "persistent": True}
NUMBERS = only(FIELDS, "int", "float", "decimal")


def text(value):
    return str(msgspec.to_builtins(value))


def as_key(value):
    return value if isinstance(value, (Decimal, UUID)) else text(value)


def write_output(scene, field, build, topic="results"):
    """Write what `build(items, type)` makes of three items."""
    scene.fill(dataclass(field.type), field.values)
    scene.run_app(lambda app: build(app.stream(scene.source), field.type).to(topic))


def answer(scene, query, is_persistent, *parameters, kind="STREAM", name="answers"):
    """Return the column `a` of a query."""
    if is_persistent:
        scene.sql(f"CREATE {kind} {name} AS {query}", *parameters)
        return sorted(row[0] for row in scene.sql(f"SELECT a FROM {name}"))
    return sorted(row[0] for row in scene.sql(query, *parameters))


def returning(of_type, function):
    function.__annotations__["return"] = of_type
    return function


# -- Keys --------------------------------------------------------------------------------------------------


def last_in_windows(groups):
    return groups.window(tumbling("1h")).reduce(lambda _, item: item, "last")


REKEYED = {
    "format": lambda items, of_type: items.rekey(lambda item: item.detail, format=of_type),
    "field": lambda items, _: items.rekey(col.detail),
    "function": lambda items, _: items.rekey(lambda item: item.detail),
    "mapped": lambda items, _: items.rekey(col.detail).map(lambda item: {"n": item.n}),
    "table": lambda items, _: items.rekey(col.detail).to_table("latest"),
    "window_values": lambda items, _: (
        last_in_windows(items.group_by(col.detail)).to_stream(windows=True).map(lambda window: window.value)
    ),
}
WINDOWED = {
    "format": lambda items, of_type: last_in_windows(items.group_by(col.detail, format=of_type)),
    "function": lambda items, _: last_in_windows(items.group_by(lambda item: item.detail)),
    "rekeyed": lambda items, _: last_in_windows(items.rekey(col.detail).group_by_key()),
}
COMPUTED_KEYS = KEYS | only(FIELDS, "decimal", "time", "naive", "duration")
JOIN = "SELECT r.n AS a FROM results r JOIN owners o ON r.key = o.key"


def declare_owner(scene, key):
    owners = scene.cluster.declare_topic("owners", key=key.type, value=Shop, table=True, partitions=3)
    owners.write(Shop("Oslo"), key=key.values[1], timestamp=1)


@cells(route=REKEYED, key=COMPUTED_KEYS, is_persistent=MODES)
def test_computed_key_is_found(scene, route, key, is_persistent):
    write_output(scene, key, route)
    assert answer(scene, "SELECT key FROM results", False) == sorted(map(as_key, key.values))
    query = "SELECT n AS a FROM results WHERE key = ?"
    assert answer(scene, query, is_persistent, text(key.values[1])) == [1]


@cells(route=REKEYED, key=KEYS, is_persistent=MODES)
def test_computed_key_joins_a_declared_key(scene, route, key, is_persistent):
    declare_owner(scene, key)
    write_output(scene, key, route)
    assert answer(scene, JOIN, is_persistent) == [1]


@cells(route=WINDOWED, key=KEYS, is_declared={"declared": True, "created": False}, is_persistent=MODES)
def test_windowed_key_is_found(scene, route, key, is_declared, is_persistent):
    topic = "results"
    if is_declared:
        topic = scene.cluster.declare_topic(topic, key=str, value=dict, table=True, partitions=2)
    write_output(scene, key, route, topic)
    wanted = text(key.values[1])
    assert answer(scene, "SELECT n AS a FROM results WHERE key LIKE ?", is_persistent, f"{wanted}@%") == [1]
    scene.sql(
        "CREATE TABLE hours (id STRING PRIMARY KEY, n INT) "
        "WITH (kafka_topic='results', window_type='TUMBLING', window_size='1 HOUR')"
    )
    query = "SELECT n AS a, id FROM hours WHERE id = ?"
    assert answer(scene, query, is_persistent, wanted, kind="TABLE", name="found") == [1]


@cells(key=only(KEYS, "str", "uuid"))
def test_lookup_without_the_window_raises(scene, key):
    write_output(scene, key, WINDOWED["format"])
    condition = f"key LIKE '{key.values[1]}@%'"
    for statement in (
        "SELECT n FROM results WHERE key = ?",
        "CREATE TABLE t AS SELECT n FROM results WHERE key IN (?)",
    ):
        with pytest.raises(SqlError, match=condition):
            scene.cluster.sql(statement, key.values[1])
    ((whole,),) = scene.sql(f"SELECT key FROM results WHERE {condition}")
    for _ in range(3):  # The plan must not be reused for a key without its window.
        assert scene.sql("SELECT n FROM results WHERE key = ?", whole) == [(1,)]
    with pytest.raises(SqlError, match=condition):
        scene.cluster.sql("SELECT n FROM results WHERE key = ?", str(key.values[1]))


@cells(
    route=only(REKEYED, "format", "field", "function"), key=only(KEYS, "uuid", "plain_enum", "str"), sample=9
)
def test_query_that_is_older_than_the_first_record(scene, warned, route, key):
    def run():
        scene.run_app(lambda app: route(app.stream(scene.source), key.type).to("results"))

    model = dataclass(key.type)
    declare_owner(scene, key)
    scene.declare_source(model.declared, [])
    run()
    assert answer(scene, JOIN, True) == []
    scene.source.write(model.item(key.values[1], 1), key="p")
    run()
    if route is REKEYED["function"] and key.type is not str:
        with pytest.raises(SqlError, match="with JSON's quotes"):
            scene.sql("SELECT a FROM answers")
        assert all("query answers has failed" in message for message in warned.take())
        scene.sql("DROP STREAM answers DELETE TOPIC")
        assert answer(scene, JOIN, True) == [1]
    else:
        assert scene.sql("SELECT a FROM answers") == [(1,)]


@cells(key=COMPUTED_KEYS)
def test_unchanged_key_is_its_text(scene, key):
    scene.fill(dataclass(int), range(3), key)
    scene.run_app(lambda app: app.stream(scene.source).filter(col.n > 0).to("results"))
    expected = key.values[1:] if key.type is Decimal else map(text, key.values[1:])
    assert answer(scene, "SELECT key FROM results", False) == sorted(expected)


@cells(
    route=only(REKEYED, "field", "mapped"),
    key=only(KEYS, "uuid", "date"),
    columns={"all": "*", "no_key": "n"},
)
def test_query_passes_the_key_on(scene, route, key, columns):
    write_output(scene, key, route)
    scene.sql(f"CREATE STREAM copies AS SELECT {columns} FROM results")
    assert scene.sql("SELECT n FROM copies WHERE key = ?", key.values[1]) == [(1,)]


def test_decimals_that_are_newer_than_the_query_can_be_cast(scene):
    def run():
        scene.run_app(lambda app: app.stream(scene.source).map(lambda price: price * 2).to("results"))

    scene.declare_source(Decimal, [])
    run()
    assert answer(scene, "SELECT CAST(value AS DECIMAL(18, 2)) AS a FROM results", True) == []
    for price in "9.25", "100":
        scene.source.write(Decimal(price), key=price)
    run()
    assert answer(scene, "SELECT a FROM answers", False) == [Decimal("18.50"), 200]


def test_copy_of_an_output_has_the_same_keys(scene):
    key = KEYS["uuid"]
    write_output(scene, key, REKEYED["field"])
    app = Streams(scene.cluster, "copier")
    app.stream("results").to("copies")
    app.run(stop_at_end=True)
    assert answer(scene, "SELECT r.n FROM results r JOIN copies c ON r.key = c.key", False) == [0, 1, 2]
    stored = {record.key for record in scene.cluster.topic("copies").read()}
    assert stored == set(map(msgspec.json.encode, key.values))


@pytest.mark.parametrize(
    ("select", "strings"),
    [(col.detail, ['"a"', '"b"', '"c"']), (lambda item: item.detail, ['"9.50"', '"a"', "a"])],
)
def test_strings_keep_their_own_quotes(scene, select, strings):
    write_output(
        scene, FIELDS["str"]._replace(values=strings), lambda items, _: items.rekey(select).map(select)
    )
    assert sorted(scene.sql("SELECT key, value FROM results")) == [(string, string) for string in strings]


# -- Values ------------------------------------------------------------------------------------------------

BARE = {
    "field": lambda items, _: items.map(col.detail),
    "annotated": lambda items, of_type: items.map(returning(of_type, lambda item: item.detail)),
    "filtered": lambda items, _: items.map(col.detail).filter(lambda _: True),
    "reduced": lambda items, _: items.map(col.detail).group_by_key().reduce(max, "largest"),
    "reduced_field": lambda items, _: items.group_by_key().reduce(max, "largest", of=col.detail),
    "table": lambda items, _: items.to_table("latest").map(col.detail),
}


@cells(route=BARE, field=ORDERED | only(FIELDS, "duration"), is_persistent=MODES)
def test_value_without_fields_is_ordered(scene, route, field, is_persistent):
    write_output(scene, field, route)
    _, middle, high = map(in_sql, field.values)
    assert scene.sql("SELECT key FROM results ORDER BY value DESC") == [("r",), ("q",), ("p",)]
    assert answer(scene, "SELECT MAX(value) FROM results", False) in ([high], [text(high)], field.values[2:])
    query = "SELECT UCASE(key) AS a FROM results WHERE value >= ?"
    assert answer(scene, query, is_persistent, middle) == ["Q", "R"]


@cells(route=BARE | {"format": lambda items, of_type: items.map(lambda item: item.detail, value=of_type)})
def test_decimal_without_fields_is_a_decimal(scene, route):
    write_output(scene, FIELDS["decimal"], route)
    assert scene.sql("SELECT SUM(value), MIN(value) FROM results") == [(sum(DECIMALS), DECIMALS[0])]


@cells(field=ORDERED | only(FIELDS, "duration", "plain_enum", "path"))
def test_value_of_unknown_type_is_its_text_unless_that_has_another_order(scene, field):
    write_output(scene, field, lambda items, _: items.map(lambda item: item.detail))
    expected = sorted(str(msgspec.to_builtins(value, enc_hook=str)) for value in field.values)
    expected = field.values if field in (FIELDS["decimal"], FIELDS["duration"]) else expected
    assert answer(scene, "SELECT value FROM results", False) == expected


@cells(field=NUMBERS | only(FIELDS, "duration", "date", "naive"), is_persistent=MODES)
def test_fields_of_an_annotated_result_are_compared_by_value(scene, field, is_persistent):
    low, middle, _ = field.values
    bill = make_dataclass("Bill", [("paid", field.type), ("due", field.type)])
    write_output(
        scene, field, lambda items, _: items.map(returning(bill, lambda item: bill(item.detail, middle)))
    )
    query = "SELECT paid AS a FROM results WHERE paid < due"
    assert answer(scene, query, is_persistent) in ([low], [msgspec.to_builtins(low)])


def bills(items, _):
    return items.map(lambda item: {"paid": item.detail, "due": Decimal("50.00"), "nothing": Decimal(0)})


# A route, and a condition that the first two items satisfy.
AS_TEXT = {
    "columns": (bills, "{paid} < {due}"),
    "between": (bills, "{paid} BETWEEN {nothing} AND {due}"),
    "string": (bills, "{paid} < {limit}"),
    "value": (lambda items, _: items.map(lambda item: item.detail), "{value} < 50"),
    "key": (lambda items, _: items.rekey(col.n), "{key} < 2"),
}


@cells(case=AS_TEXT, is_persistent=MODES)
def test_numbers_are_compared_by_value(scene, case, is_persistent):
    route, condition = case
    write_output(scene, FIELDS["decimal"], route)
    query = f"SELECT 1 AS a FROM results WHERE {condition}"
    names = ("paid", "due", "nothing", "value", "key")
    casts = {name: f"CAST({name} AS DECIMAL(18, 2))" for name in names}
    assert answer(scene, query.format(**casts, limit="50.00"), is_persistent, name="converted") == [1, 1]
    assert answer(scene, query.format(**{name: name for name in names}, limit="'50.00'"), is_persistent) == [
        1,
        1,
    ]


@pytest.mark.parametrize(
    "condition", ["a.detail < b.detail", "a.detail >= '5'", "CAST(a.detail AS STRING) < '5.0'"]
)
def test_identifiers_are_compared_as_text_without_a_warning(scene, condition):
    write_output(scene, FIELDS["str"]._replace(values=["9", "10", "100"]), lambda items, _: items)
    assert scene.sql(f"SELECT a.n FROM results a JOIN results b ON a.shop = b.shop WHERE {condition}")
