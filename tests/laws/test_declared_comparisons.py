"""Law 2, for the declared values that JSON has as strings: they are compared by value, and keep their type."""

from contextlib import closing
from datetime import timedelta
from decimal import Decimal
from itertools import islice
from time import time
from uuid import UUID

import msgspec
import pytest

from streamlog.errors import SqlError
from tests.laws.cells import cells
from tests.laws.classes import CLASSES, Box, dataclass, dataclass_of
from tests.laws.queries import FORMS, QUESTIONS
from tests.laws.samples import DECIMALS, Samples, only
from tests.laws.writers import import_csv, import_json, row, write

SELECTED_ON_KAFKA = []
MODES = {"pull": False, "persistent": True}


def answer(scene, query, kind=None):
    """Return the rows of a pull query, or of a new STREAM or TABLE with the query, in any order."""
    if kind is None:
        return sorted(scene.sql(query), key=repr)
    scene.run_sql(f"CREATE {kind} result AS {query}")
    names = sorted(name for name in scene.cluster.sql("SELECT * FROM result").columns if len(name) == 1)
    return answer(scene, f"SELECT {', '.join(names)} FROM result")


# -- Durations and decimals --------------------------------------------------------------------------------

DURATIONS = Samples(timedelta, [timedelta(seconds=9), timedelta(seconds=100), timedelta(days=400)])
STRINGS = {
    **{
        f"duration_{name}": (CLASSES[name], DURATIONS) for name in ("dataclass", "pydantic", "attrs", "union")
    },
    **{f"decimal_{name}": (CLASSES[name], Samples(Decimal, DECIMALS)) for name in ("attrs", "generic")},
}


def fill(scene, field, **options):
    """Write three ascending values, and return their text."""
    kind, samples = field
    scene.fill(kind(samples.type), samples.values, **options)
    rows = [msgspec.json.decode(record.value) for record in scene.cluster.topic("items").read()]
    return [stored["detail"] for stored in sorted(rows, key=lambda stored: stored["n"])]


@cells(
    form=FORMS,
    question=only(QUESTIONS, "compare", "extremes", "top"),
    is_persistent=MODES,
    field=STRINGS,
    sample=20,
    # ksqlDB's rules have no MIN or MAX of a table.
    where=lambda form, question, is_persistent, **_: (
        (form, question, is_persistent) != ("aggregated", "extremes", "persistent")
    ),
)
def test_order_is_that_of_the_values(scene, form, question, is_persistent, field):
    details = fill(scene, field)
    if form.setup:
        scene.run_sql(form.setup)
    query = question.query.format(source=form.source, middle=repr(details[1]))
    kind = "TABLE" if question.is_table or form.is_table else "STREAM"
    assert answer(scene, query, kind if is_persistent else None) == sorted(
        question.answer(*field[1].values), key=repr
    )


# The first value of each result is the largest detail.
LARGEST = {
    "position": "SELECT detail FROM items ORDER BY 1 DESC",
    "star": "SELECT detail FROM (SELECT * FROM (SELECT n, detail FROM items) ORDER BY 2 DESC LIMIT 1)",
    "alias": "SELECT MAX(detail) AS n FROM items GROUP BY key ORDER BY n DESC",
    "default_name": "SELECT max FROM (SELECT MAX(detail) FROM items)",
    "distinct": "SELECT DISTINCT detail FROM items ORDER BY detail DESC",
    "distinct_on": "SELECT DISTINCT ON (shop) detail FROM items ORDER BY shop, detail DESC",
    "having": "SELECT MIN(detail) AS d FROM items GROUP BY n HAVING d > {middle}",
    "between": "SELECT detail FROM items WHERE detail NOT BETWEEN {low} AND {middle} ORDER BY n",
    "scalar": "SELECT detail FROM items WHERE detail >= (SELECT MAX(detail) FROM items) ORDER BY n",
    "union": "SELECT detail FROM items UNION SELECT detail FROM items ORDER BY detail DESC",
    "with": "WITH w AS (SELECT detail AS d FROM items) SELECT MAX(d) FROM w",
    "over": "SELECT MAX(detail) OVER () FROM items",
    "qualify": "SELECT detail FROM items QUALIFY RANK() OVER (ORDER BY detail) = 3",
    "string_agg": "SELECT SPLIT(STRING_AGG(detail, ',' ORDER BY detail), ',')[3] FROM items",
    "percentile": "SELECT PERCENTILE_DISC(detail, 1) FROM items",
    "columns": "SELECT a.detail FROM items a JOIN items b ON a.detail > b.detail WHERE b.n = 1 ORDER BY a.n",
}
AGGREGATED = {
    "arg_max": "MAX_BY(detail, detail)",
    "topk": "TOPK(detail, 2)[1]",
    "topk_rows": "TOPK(detail, n, 2)[1]->sort_col",
    "filter": "MAX(detail) FILTER (WHERE n >= 0)",
    "coalesce": "MAX(COALESCE(detail, {low}))",
    "greatest": "GREATEST(MIN(detail), MAX(detail), {middle})",
    "array_max": "ARRAY_MAX(COLLECT_LIST(detail))",
    "array_sort": "ARRAY_SORT(COLLECT_SET(detail), 'DESC')[1]",
    "lambda": "FILTER(COLLECT_LIST(detail), d => d > {middle})[1]",
}


@cells(query=LARGEST, field=STRINGS)
def test_clause_orders_by_value(scene, query, field):
    low, middle, high = fill(scene, field)
    largest = high if "STRING_AGG" in query else field[1].values[2]
    assert scene.sql(query.format(low=repr(low), middle=repr(middle)))[0][0] == largest


@cells(call=AGGREGATED, field=STRINGS, kind={"pull": None, "persistent": "TABLE"}, sample=14)
def test_function_orders_by_value(scene, call, field, kind):
    low, middle, _ = fill(scene, field)
    query = f"SELECT shop, {call.format(low=repr(low), middle=repr(middle))} AS a FROM items GROUP BY shop"
    assert [result[-1] for result in answer(scene, query, kind)] == [field[1].values[2]]


@cells(field=STRINGS)
def test_maximum_of_a_table_follows_its_changes_and_keeps_its_type(scene, field):
    fill(scene, field, table=True)
    _, middle, high = field[1].values
    assert answer(scene, "SELECT shop, MAX(detail) AS a FROM items GROUP BY shop", "TABLE") == [(high,)]
    scene.source.write(None, key="r")
    assert scene.sql("SELECT a FROM result") == [(middle,)]
    assert dict(map(tuple, scene.sql("DESCRIBE result")))["a"] == (
        "DECIMAL" if high in DECIMALS else "INTERVAL"
    )


def test_query_that_precedes_the_records_orders_by_value(scene):
    model = dataclass(timedelta)
    scene.declare_source(model.declared, [])
    scene.sql("CREATE TABLE result AS SELECT shop, MAX(detail) AS a FROM items GROUP BY shop")
    for detail in DURATIONS.values[:2]:
        scene.source.write(model.item(detail), key="k")
        scene.run_sql()
    assert scene.sql("SELECT a FROM result") == [(timedelta(seconds=100),)]
    for seconds, count in (99, 1), (100, 0), (9, 1):
        assert len(scene.sql("SELECT a FROM result WHERE a > ?", timedelta(seconds=seconds))) == count


def test_duration_is_compared_with_intervals_but_not_with_numbers(scene):
    fill(scene, STRINGS["duration_dataclass"])
    assert answer(scene, "SELECT n FROM items WHERE detail > INTERVAL 1 MINUTE") == [(1,), (2,)]
    assert scene.sql("SELECT n FROM items WHERE detail = 'PT1M40S' AND detail <> ''") == [(1,)]
    with closing(scene.cluster.sql("SELECT n FROM items WHERE detail < 'PT10S' EMIT CHANGES")) as changes:
        assert [change.n for change in islice(changes, 1)] == [0]
    for number in "10", "n":
        with pytest.raises(SqlError, match="cannot be compared"):
            scene.sql(f"SELECT n FROM items WHERE detail > {number}")


def test_nested_decimal_is_compared_with_numbers(scene):
    scene.fill(dataclass(Box[Decimal]), [Box(0, "s", price) for price in DECIMALS])
    assert answer(scene, "SELECT n FROM items WHERE detail->detail > 9.5") == [(1,), (2,)]
    assert scene.sql("SELECT MAX(detail.detail), MIN(detail->detail) FROM items") == [
        (DECIMALS[2], DECIMALS[0])
    ]


@cells(imported={"whole_sample": [1, 2, 3.5, 50] * 600, "few": [50]})
def test_imported_and_written_decimals_are_ordered_together(scene, imported):
    model = CLASSES["attrs"](Decimal)
    scene.declare_target(model.declared)
    import_json(scene, [("k", row(number)) for number in imported])
    write(scene, [("k", model.item(price)) for price in DECIMALS])
    ordered = [Decimal(detail) for (detail,) in scene.sql("SELECT detail FROM copies ORDER BY detail")]
    assert ordered == sorted([*imported, *DECIMALS])
    assert str(scene.sql("SELECT MAX(detail) FROM copies")[0][0]) == "100.01"
    assert scene.sql("SELECT COUNT(*) FROM copies WHERE detail > 60") == [(1,)]


# -- UUIDs -------------------------------------------------------------------------------------------------

IDS = [UUID(f"{n}f9619ff-8b86-4011-b42d-00c04fc964ff") for n in range(3)]
SPELLINGS = {
    "standard": str,
    "upper": lambda id: str(id).upper(),
    "hex": lambda id: id.hex,
    "braces": lambda id: f"{{{id}}}".upper(),
    "urn": lambda id: id.urn,
}
CONDITIONS = {
    "equal": "{column} = {id}",
    "mirrored": "{id} = {column}",
    "unequal": "NOT {column} <> {id}",
    "in": "{column} IN ({id}, 'other')",
    "between": "{column} BETWEEN {id} AND {id}",
    "distinct": "{column} IS NOT DISTINCT FROM {id}",
    "case": "CASE {column} WHEN {id} THEN TRUE END",
    "nullif": "NULLIF({column}, {id}) IS NULL",
    "array": "ARRAY_CONTAINS(ARRAY[{column}], {id})",
}
UUID_CLASSES = only(CLASSES, "dataclass", "pydantic", "attrs", "generic")


@cells(
    condition=CONDITIONS,
    spelled=SPELLINGS,
    column={"field": "detail", "key": "key"},
    model=UUID_CLASSES,
    kind={"pull": None, "persistent": "STREAM"},
    sample=20,
)
def test_uuid_equals_its_other_spellings(scene, condition, spelled, column, model, kind):
    scene.fill(model(UUID), IDS, Samples(UUID, IDS))
    where = condition.format(column=column, id=repr(spelled(IDS[1])))
    assert answer(scene, f"SELECT detail AS a FROM items WHERE {where}", kind) == [(IDS[1],)]


@cells(source={"key": "items WHERE key", "field": "items WHERE detail", "result": "totals WHERE detail"})
def test_repeated_lookup_takes_any_spelling(scene, source):
    scene.fill(dataclass(UUID), IDS, Samples(UUID, IDS), table=True)
    scene.run_sql(
        "CREATE STREAM changes WITH (kafka_topic='items')",
        "CREATE TABLE totals AS SELECT detail, SUM(n) AS n FROM changes GROUP BY detail",
    )
    for spelled in SPELLINGS.values():
        for n, id in enumerate(IDS):
            assert scene.sql(f"SELECT n FROM {source} = ?", spelled(id)) == [(n,)]


def test_stored_spelling_is_matched(scene):
    text = str(IDS[0]).upper()
    scene.declare_source(dataclass(UUID).declared, [])
    scene.cluster.topic("items").write(msgspec.json.encode({"n": 0, "shop": text, "detail": text}))
    assert scene.sql("SELECT detail FROM items WHERE detail = ? GROUP BY detail", IDS[0]) == [(IDS[0],)]
    assert scene.sql("SELECT n FROM items WHERE shop = ?", IDS[0]) == []


def pairs(source, text="m.id"):
    return f"SELECT {text} AS a, i.detail AS b FROM {source}"


# `items` has declared UUIDs. The events `machines` and the table `current` have text, in their keys and in `id`.
# Each query comes with the kind of its result, and whether `items` is a table.
JOINS = {
    "streams": (pairs("items i JOIN machines m WITHIN 1 HOUR ON i.detail = m.id"), "STREAM", False),
    "stream_keys": (
        pairs("items i JOIN machines m WITHIN 1 HOUR ON i.key = m.key", "m.key"),
        "STREAM",
        False,
    ),
    "unlimited": (pairs("items i JOIN machines m ON i.detail = m.id"), "STREAM", False),
    "using": (
        pairs("items i JOIN (SELECT id, id AS detail FROM machines) m USING (detail)"),
        "STREAM",
        False,
    ),
    "text_lookup": (pairs("items i JOIN current m ON i.detail = m.key", "m.key"), "STREAM", False),
    "swapped_lookup": (pairs("keyed m JOIN items i ON i.key = m.code", "m.code"), "STREAM", False),
    "composite_lookup": (
        pairs("items i JOIN parts m ON i.shop = m.shop AND i.detail = m.id"),
        "STREAM",
        False,
    ),
    "nested_lookup": (
        pairs("(SELECT * FROM items) i LEFT JOIN current m ON i.detail = m.key"),
        "STREAM",
        False,
    ),
    "uuid_lookup": (pairs("machines m LEFT JOIN items i ON m.id = i.key"), "STREAM", True),
    "uuid_lookup_by_key": (pairs("machines m JOIN items i ON m.key = i.key", "m.key"), "STREAM", True),
    "tables": (pairs("items i JOIN current m ON i.key = m.key", "m.key"), "TABLE", True),
    "text_table_first": (pairs("keyed m LEFT JOIN latest i ON m.code = i.key", "m.code"), "TABLE", True),
    "full": (pairs("keyed m FULL JOIN latest i ON m.code = i.key", "m.code"), "TABLE", True),
    "foreign_key": (pairs("latest i JOIN keyed m ON i.detail = m.code"), "TABLE", True),
}
Machine = dataclass_of(id=str)


def fill_machines(scene, spelled, query):
    """Create the sources with text that a query names. They are older than the items, so that lookups find them."""
    for name in "machines", "current":
        topic = scene.cluster.declare_topic(
            name, key=str, value=Machine, partitions=2, table=name == "current"
        )
        for text in map(spelled, IDS):
            topic.write(Machine(text), key=text)
    if "keyed" in query:
        scene.sql("CREATE TABLE keyed (code STRING PRIMARY KEY, id STRING) WITH (kafka_topic='current')")
    if "parts" in query:
        scene.sql(
            "CREATE TABLE parts (id STRING PRIMARY KEY, shop STRING PRIMARY KEY, n INT) WITH (partitions=2)"
        )
        for text in map(spelled, IDS):
            scene.sql("INSERT INTO parts VALUES (?, 's', 1)", text)


@cells(join=JOINS, spelled=only(SPELLINGS, "upper", "hex"))
def test_join_matches_other_spellings_and_keeps_them(scene, join, spelled):
    query, kind, is_table = join
    if is_table:
        scene.fill(dataclass(UUID), IDS, Samples(UUID, IDS), table=True)
    if "latest" in query:
        scene.run_sql("CREATE TABLE latest AS SELECT key, detail FROM items")
    fill_machines(scene, spelled, query)
    if not is_table:
        scene.fill(dataclass(UUID), IDS, Samples(UUID, IDS))
    expected = [(spelled(id), id) for id in IDS]
    assert answer(scene, query) == expected
    assert answer(scene, query, kind) == expected


@cells(
    query={
        "in": "items WHERE detail IN (SELECT id FROM machines)",
        "key_in": "items WHERE key IN (SELECT DISTINCT id FROM machines ORDER BY machines.id LIMIT 5)",
        "text_in": "machines WHERE id IN (SELECT detail FROM items UNION SELECT key FROM items)",
        "exists": "machines m WHERE EXISTS (SELECT 1 FROM items WHERE detail = m.id)",
    }
)
def test_subquery_matches_other_spellings(scene, query):
    fill_machines(scene, SPELLINGS["upper"], query)
    scene.fill(dataclass(UUID), IDS, Samples(UUID, IDS))
    assert scene.sql(f"SELECT COUNT(*) FROM {query}") == [(3,)]


@cells(clause={"plain": "", "as_of": "FOR SYSTEM_TIME AS OF i.rowtime"})
def test_lookup_by_another_spelling_gets_the_row_of_its_time(scene, clause):
    model = dataclass(UUID)
    scene.declare_source(model.declared, [])
    table = scene.cluster.declare_topic("current", key=str, value=Machine, partitions=2, table=True)
    start_ms = int(time() - 60) * 1_000
    for n, machine in enumerate([Machine("old"), Machine("new"), None]):
        table.write(machine, key=IDS[0].hex, timestamp=start_ms + 2_000 * n)
        scene.source.write(model.item(IDS[0], n), key=str(n), timestamp=start_ms + 2_000 * n + 1_000)
    query = f"SELECT i.n AS a, m.id AS b FROM items i LEFT JOIN current {clause} AS m ON i.detail = m.key"
    assert answer(scene, query, "STREAM") == [(0, "old"), (1, "new"), (2, None)]


# -- Blank cells -------------------------------------------------------------------------------------------

CELLS = [("k", row("desk")), ("k", row("", 1))]
MEETS_BLANK = {
    "is_null": "copies WHERE detail IS NULL",
    "is_not_null": "copies WHERE detail IS NOT NULL",
    "subquery": "(SELECT n, detail AS agent FROM copies) WHERE agent IS NULL",
    "other_column_tested": "copies WHERE detail IS NULL OR shop = ''",
    "preserved_side": "copies c LEFT JOIN shops s ON c.shop = s.key WHERE c.detail IS NULL",
}


@cells(source=MEETS_BLANK, kind=only(CLASSES, "dataclass", "pydantic", "attrs"))
def test_blank_cell_of_a_required_string_is_not_null(scene, source, kind):
    assert scene.shops is not None
    scene.declare_target(kind(str).declared)
    import_csv(scene, CELLS)
    assert len(answer(scene, f"SELECT n FROM {source}", "STREAM")) == (2 if "NOT NULL" in source else 0)


def test_blank_cell_of_an_optional_field_is_null(scene):
    model = dataclass(str | None)
    scene.declare_target(model.declared)
    import_csv(scene, CELLS)
    write(scene, [("k", model.item("", 2))])
    assert scene.sql("SELECT n FROM copies WHERE detail IS NULL") == [(1,)]


def test_empty_string_of_a_program_is_no_blank_cell(scene):
    scene.fill(dataclass(str), ["", "a", "b"])
    assert scene.sql("SELECT n FROM items WHERE detail IS NULL") == []
