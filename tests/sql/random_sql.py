"""Generate random typed rows, and random queries in both streamlog's dialect and DuckDB's.

A template is the same in both dialects unless it has a second form after ` => `. Each second form adapts DuckDB to
a difference that the manual lists, or expresses a streaming construct (a window or WITHIN) in standard SQL.
"""

import random
import re
from datetime import date, datetime
from decimal import Decimal
from typing import NamedTuple

COLUMNS = {
    "i": ("INT", [0, 1, 2, -3, 7, 12]),
    "n": ("BIGINT", [0, 1, 7, -40, 3_000_000_000]),
    # Sums and products of these doubles are exact, so they do not depend on the order of the rows.
    "x": ("DOUBLE", [0.0, -0.0, 0.5, 2.25, -1.5, 7.0, 1024.125]),
    "m": (
        "DECIMAL(8, 2)",
        list(map(Decimal, ["0.00", "0.10", "0.20", "7.00", "7.95", "-2.50", "123456.78"])),
    ),
    "s": ("VARCHAR", ["", "a", "Ab", "a%b", "ba", "ä'b", "5", "null"]),
    "u": ("VARCHAR", ["a", "ba", "k1"]),
    "b": ("BOOLEAN", [True, False]),
    "d": ("DATE", [date(1969, 12, 31), date(2024, 1, 31), date(2024, 2, 29), date(2024, 12, 30)]),
    "t": (
        "TIMESTAMP",
        [
            datetime(2024, 1, 31),
            datetime(2024, 2, 29, 10, 30, 5),
            datetime(2023, 12, 31, 23, 59, 59, 250_000),
        ],
    ),
}
STREAMS = ("events", "views")
TABLES = ("users", "places")
KEYS = ["a", "ba", "k1", "k2", "k3", "k4"]
FIRST_MS = 1_700_000_040_000

LEAVES = {
    "int": ["@i", "@i", "@n", "1", "-3", "7", "CAST(NULL AS INT)"],
    "double": ["@x", "@x", "@x", "0.5e0", "-1.5e0"],
    "decimal": ["@m", "@m", "@m", "CAST('7.95' AS DECIMAL(4, 2))"],
    "string": ["@s", "@s", "@u", "'a'", "''"],
    "bool": ["@b", "@b", "@b", "TRUE"],
    "date": ["@d", "@d", "DATE '2024-02-29'"],
    "timestamp": ["@t", "@t", "TIMESTAMP '2024-01-31 00:00:00'"],
}
_ANY_TYPE = ["COALESCE({0}, {0})", "NULLIF({0}, {0})", "(CASE WHEN {{bool}} THEN {0} ELSE {0} END)"]
_ORDERED = ["GREATEST({0}, {0})", "LEAST({0}, {0})"]
_COMPARISONS = [
    "({0} < {1})", "({0} = {1})", "({0} >= {1})", "({0} <> {1})", "({0} IS DISTINCT FROM {1})",
    "({0} BETWEEN {1} AND {1})", "({0} NOT BETWEEN {1} AND {1})", "({0} IN ({1}, {1}))", "({0} NOT IN ({1}, {1}))",
]  # fmt: skip
_COMPARABLE = [
    *((kind, kind) for kind in ("int", "double", "decimal", "string", "date", "timestamp")),
    *(("int", "double"), ("decimal", "int"), ("timestamp", "date")),
]
OPERATIONS = {
    "int": [
        "(CAST({int} AS BIGINT) + {int})", "(CAST({int} AS BIGINT) - {int})", "({int} % 100 * @i)", "ABS({int})",
        "({int} / {int}) => ({int} // NULLIF({int}, 0))", "({int} % {int}) => ({int} % NULLIF({int}, 0))",
        "LENGTH({string})", "YEAR({date})",
        "EXTRACT(HOUR FROM {timestamp})", "({date} - {date})", "DATE_DIFF('day', {timestamp}, {timestamp})",
        "CAST({bool} AS INT)", "SIGN({int})", "INSTR({string}, 'b')", "DAYOFYEAR({timestamp})", "WEEK({date})",
        "CAST({double} AS BIGINT) => CAST(trunc({double}) AS BIGINT)",
        "CAST({decimal} AS BIGINT) => CAST(trunc({decimal}) AS BIGINT)",
    ],
    "double": [
        "({double} + {double})", "({double} - {int} % 100)", "({double} * @x)", "({double} / 4)", "(- {double})",
        "ABS({double})", "FLOOR({double})", "CAST({int} % 100 AS DOUBLE)", "COALESCE({double}, @i)",
        "CEIL({double})", "ROUND(ABS({double}), 1)", "({double} % 2)", "CAST(@m * 100 AS DOUBLE)", "POWER(@i, 2)",
    ],
    "decimal": [
        "({decimal} + {decimal})", "({decimal} - @i)", "(@m * @m)", "(@m * @i)", "(@m + 0.1)", "(@m * 1.19)",
        "ABS({decimal})", "(- {decimal})", "CAST(@i AS DECIMAL(12, 1))", "CAST({decimal} AS DECIMAL(20, 1))",
        "COALESCE({decimal}, @i)", "FLOOR({decimal})", "ROUND(ABS({decimal}), 1)", "CEIL({decimal})",
        "({decimal} % 2)", "CAST(@x AS DECIMAL(10, 3))", "TRUNC({decimal})",
    ],
    "string": [
        "({string} || {string})", "UPPER({string})", "SUBSTR({string}, 2)", "REPLACE({string}, 'a', 'zz')",
        "LEFT({string}, 1)", "CONCAT({string}, {string})", "SPLIT_PART({string}, 'a', 1)", "LPAD({string}, 3, '*')",
        "CAST({int} AS VARCHAR)", "CAST(@m AS VARCHAR)", "CAST({date} AS VARCHAR)", "CAST({bool} AS VARCHAR)",
        "RIGHT({string}, 2)", "REVERSE({string})", "LOWER({string})", "STRFTIME({timestamp}, '%Y/%m/%d %H')",
    ],
    "date": ["CAST({timestamp} AS DATE)", "({date} + @i)", "LAST_DAY({date})"],
    "timestamp": [
        "CAST({date} AS TIMESTAMP)", "DATE_TRUNC('hour', {timestamp})", "({timestamp} + INTERVAL 1 MONTH)",
        "({timestamp} - INTERVAL 90 MINUTES)", "CAST(DATE_TRUNC('week', {timestamp}) AS TIMESTAMP)",
    ],
    "bool": [
        *["({bool} AND {bool})", "({bool} OR {bool})", "(NOT {bool})"] * 8,
        "({string} LIKE 'a%')", "({string} NOT ILIKE '_b%')", "({bool} = {bool})", "({int} IN (1, 7, 12))",
        "({decimal} = 7.95)", "({decimal} > 0.1)", "({decimal} IN (0.1, 7.95))", "({double} <= 0.5)",
        "({timestamp} < '2024-02-01')", "({date} = '2024-02-29')",
        *(f"({{{kind}}} IS NULL)" for kind in LEAVES),
        *(form.format(f"{{{left}}}", f"{{{right}}}") for form in _COMPARISONS for left, right in _COMPARABLE),
    ],
}  # fmt: skip
for _kind, _forms in OPERATIONS.items():
    _forms += [form.format(f"{{{_kind}}}") for form in _ANY_TYPE + _ORDERED * (_kind != "bool")]

_SUMS = ["SUM({int})", "SUM({decimal})", "SUM({double})"]
_OTHERS = [
    "COUNT(*)",
    "COUNT({any})",
    "AVG({int})",
    "AVG({decimal})",
    "AVG({double})",
    "STDDEV_SAMP({double})",
]
RETRACTABLE = [*_SUMS, *_OTHERS]
AGGREGATES = [
    *_SUMS, *_OTHERS, "MIN({ordered})", "MAX({ordered})", "COUNT(DISTINCT {any})",
    "SUM(DISTINCT {int})", "MEDIAN({double})", "QUANTILE_DISC({ordered}, 0.3)", "SUM(DISTINCT {decimal})",
    "VARIANCE({decimal})", "COUNT(*) FILTER (WHERE {bool})",
]  # fmt: skip
OVER = [
    "ROW_NUMBER() OVER (ORDER BY id)", "RANK() OVER (PARTITION BY {any} ORDER BY {ordered} DESC)",
    "DENSE_RANK() OVER (ORDER BY {ordered})", "LAG({any}) OVER (PARTITION BY {any} ORDER BY id)",
    "LEAD(id, 2, -1) OVER (ORDER BY id)", "SUM({decimal}) OVER (ORDER BY {ordered})",
    "COUNT({any}) OVER (PARTITION BY {any})", "NTILE(3) OVER (PARTITION BY b ORDER BY id)",
    "AVG({double}) OVER (ORDER BY id ROWS BETWEEN 2 PRECEDING AND CURRENT ROW)",
    "MAX({ordered}) OVER (ORDER BY id ROWS BETWEEN 1 FOLLOWING AND 3 FOLLOWING)",
    "FIRST_VALUE(id) OVER (PARTITION BY u ORDER BY id ROWS BETWEEN 1 FOLLOWING AND UNBOUNDED FOLLOWING)",
]  # fmt: skip
POSITIONS = [
    "rowtime >= {time}", "rowtime < {time}", "rowtime BETWEEN {time} AND {time}", "{time} < rowtime",
    "rowoffset = {offset}", "rowoffset > {offset}", "rowoffset <= {offset}", "rowoffset IN ({offset}, {offset})",
    "rowoffset < {offset}.5", "rowpartition = 1", "rowpartition <> 0", "NOT rowoffset > {offset}",
]  # fmt: skip

_WINDOWED = {
    "TUMBLING (SIZE 10 SECONDS)": """
        SELECT *, rowtime // 10000 * 10000 AS windowstart, windowstart + 10000 AS windowend FROM filtered""",
    "HOPPING (SIZE 9 SECONDS, ADVANCE BY 3 SECONDS)": """
        SELECT *, (rowtime // 3000 - hop) * 3000 AS windowstart, windowstart + 9000 AS windowend
        FROM filtered, range(3) AS hops(hop)""",
    "SESSION (2 SECONDS)": """
        SELECT *, MIN(rowtime) OVER visit AS windowstart, MAX(rowtime) OVER visit AS windowend FROM (
            SELECT *, SUM(is_first) OVER (PARTITION BY {groups} ORDER BY rowtime) AS number FROM (
                SELECT *, CAST(COALESCE(rowtime - LAG(rowtime) OVER (PARTITION BY {groups} ORDER BY rowtime) > 2000, TRUE)
                    AS INT) AS is_first FROM filtered))
        WINDOW visit AS (PARTITION BY {groups}, number)""",
}


class Sql(NamedTuple):
    """An expression or a clause in both dialects."""

    streamlog: str
    duckdb: str


class Query(NamedTuple):
    """A query in both dialects."""

    streamlog: str
    duckdb: str
    creates: str | None = None
    """STREAM or TABLE, or None if the query can only run as a pull query."""
    is_ordered: bool = False


def random_row(rng: random.Random) -> dict[str, object]:
    return {name: None if rng.random() < 0.2 else rng.choice(values) for name, (_, values) in COLUMNS.items()}


class Generator:
    """A seeded generator of queries over the streams and tables."""

    def __init__(self, rng: random.Random) -> None:
        self._rng = rng
        self._aliases = [""]

    def query(self) -> Query:
        self._aliases = [""]
        kinds = [
            self._projection, self._projection, self._grouping, self._grouping, self._window, self._table_grouping,
            self._persistent_join, self._pull_join, self._top, self._over, self._nested, self._seek,
        ]  # fmt: skip
        return self._rng.choice(kinds)()

    def _fill(self, template: str, depth: int = 1, **parts: Sql) -> Sql:
        """Replace each `{type}` with a random expression, `{name}` with a given part and `@column` with a column."""
        template = re.sub("@", lambda _: self._rng.choice(self._aliases), template)
        first, _, second = template.partition(" => ")
        kinds = [name for name in re.findall(r"\{(\w+)\}", first) if name not in parts]
        expressions = [self._expression(kind, depth) for kind in kinds]

        def filled(form: str, dialect: int) -> str:
            rest = iter(expressions)
            return re.sub(r"\{(\w+)\}", lambda match: (parts.get(match[1]) or next(rest))[dialect], form)

        return Sql(filled(first, 0), filled(second or first, 1))

    def _expression(self, kind: str, depth: int) -> Sql:
        rng = self._rng
        if kind in ("time", "offset"):
            number = str(FIRST_MS + rng.randrange(-2, 130) * 500 if kind == "time" else rng.randrange(-1, 25))
            return Sql(number, number)
        if kind in ("any", "ordered"):
            kind = rng.choice([one for one in LEAVES if kind == "any" or one != "bool"])
        if depth <= 0 or rng.random() < 0.15:
            return self._fill(rng.choice(LEAVES[kind]))
        return self._fill(rng.choice(OPERATIONS[kind]), depth - 1)

    def _key(self, kind: str = "any") -> Sql:
        """Return an expression with a column in it. GROUP BY and ORDER BY treat a constant as a position."""
        while True:
            key = self._expression(kind, self._rng.randrange(2))
            if re.search(rf"(?<!['\w])({'|'.join(COLUMNS)})(?!['\w%])", key.streamlog):
                return key

    def _where(self) -> Sql:
        return self._fill(self._rng.choice(["TRUE", "{bool}", "{bool} OR {bool}"]), 2)

    def _aggregates(self, choices: list[str] = AGGREGATES) -> Sql:
        first, second = (self._fill(self._rng.choice(choices), self._rng.randrange(2)) for _ in range(2))
        return self._fill("{first} AS r1, {second} AS r2", first=first, second=second)

    def _groups(self) -> tuple[Sql, Sql]:
        """Return the select list and GROUP BY list for one or two keys."""
        first, second = self._key(), self._key()
        if first == second or self._rng.random() < 0.6:
            return self._fill("{key} AS g1", key=first), first
        keys = {"first": first, "second": second}
        return self._fill("{first} AS g1, {second} AS g2", **keys), self._fill("{first}, {second}", **keys)

    def _projection(self) -> Query:
        template = "SELECT id, {any} AS r1, {any} AS r2, {any} AS r3 FROM events WHERE {where}"
        return Query(*self._fill(template, 2, where=self._where()), "STREAM")

    def _grouping(self, source: str = "events", choices: list[str] = AGGREGATES) -> Query:
        keys, groups = self._groups()
        having = self._rng.choice(["", "", " HAVING COUNT(*) > 1"])
        template = f"SELECT {{keys}}, {{results}} FROM {source} WHERE {{where}} GROUP BY {{groups}}{having}"
        sql = self._fill(
            template, keys=keys, groups=groups, results=self._aggregates(choices), where=self._where()
        )
        return Query(*sql, "TABLE")

    def _table_grouping(self) -> Query:
        return self._grouping("users", RETRACTABLE)

    def _window(self) -> Query:
        keys, groups = self._groups()
        window, windowed = self._rng.choice(list(_WINDOWED.items()))
        select = "SELECT {keys}, {results}, windowstart, windowend"
        template = (
            f"{select} FROM events WINDOW {window} WHERE {{where}} GROUP BY {{groups}} => "
            f"WITH filtered AS (SELECT * FROM events WHERE {{where}}) "
            f"{select} FROM ({windowed}) GROUP BY {{groups}}, windowstart, windowend"
        )
        sql = self._fill(template, keys=keys, groups=groups, results=self._aggregates(), where=self._where())
        return Query(*sql, "TABLE")

    def _equality(self) -> str:
        pairs = [*(f"l.{name} = r.{name}" for name in COLUMNS), "l.k = r.k", "l.u = r.s", "r.n = l.i"]
        return " AND ".join(self._rng.sample(pairs, self._rng.choice([1, 1, 2])))

    def _persistent_join(self) -> Query:
        rng, self._aliases = self._rng, ["l.", "r."]
        on, kind = self._equality(), rng.choice(["", "LEFT"])
        streams = "events l JOIN views r"
        within = "r.rowtime BETWEEN l.rowtime - 4000 AND l.rowtime + 4000"
        creates, source = rng.choice(
            [
                ("STREAM", f"{streams} WITHIN 4 SECONDS ON {on} => {streams} ON {on} AND {within}"),
                ("STREAM", f"events l {kind} JOIN places r ON l.{rng.choice('ku')} = r.k"),
                ("TABLE", f"users l {kind} JOIN places r ON l.u = r.k"),
                ("TABLE", f"users l {rng.choice(['', 'LEFT', 'RIGHT', 'FULL'])} JOIN places r ON l.k = r.k"),
            ]
        )  # fmt: skip
        template = "SELECT l.id AS id1, r.id AS id2, {any} AS r1 FROM {source} WHERE {where}"
        return Query(*self._fill(template, source=self._fill(source), where=self._where()), creates)

    def _pull_join(self) -> Query:
        rng, self._aliases = self._rng, ["l.", "r."]
        kinds = ["", "LEFT", "RIGHT", "FULL"]
        on = rng.choice(
            [self._equality(), "l.m = r.i", "l.x = r.n", "l.d = r.t", "l.x > r.x", "l.i = r.i OR l.s = r.s"]
        )
        left, right = rng.choice(STREAMS + TABLES), rng.choice(STREAMS + TABLES)
        source = f"{left} l {rng.choice(kinds)} JOIN {right} r ON ({on}){rng.choice(['', ' AND {bool}'])}"
        source += rng.choice(["", "", f" {rng.choice(kinds)} JOIN places p ON p.k = {rng.choice('lr')}.u"])
        self._aliases = [rng.choice(self._aliases)]
        where = self._fill(rng.choice(["TRUE", "{bool}", "@rowoffset > {offset}", "@i IS NULL"]))
        self._aliases = ["l.", "r."]
        template = rng.choice(
            [
                f"SELECT l.id, r.id, {{any}} FROM {source} WHERE {{where}}",
                f"SELECT l.u, {{results}} FROM {source} WHERE {{where}} GROUP BY l.u",
            ]
        )
        return Query(*self._fill(template, where=where, results=self._aggregates()))

    def _top(self) -> Query:
        rng = self._rng
        order = rng.choice(["", " DESC", " NULLS FIRST", " DESC NULLS FIRST"])
        limit = rng.choice(
            ["", f" LIMIT {rng.randrange(8)}", f" LIMIT {rng.randrange(1, 8)} OFFSET {rng.randrange(9)}"]
        )
        template = f"SELECT id, {{any}} FROM events WHERE {{where}} ORDER BY {{key}}{order}, id DESC{limit}"
        return Query(*self._fill(template, where=self._where(), key=self._key("ordered")), is_ordered=True)

    def _over(self) -> Query:
        return Query(
            *self._fill(
                f"SELECT id, {self._rng.choice(OVER)} FROM events WHERE {{where}}", where=self._where()
            )
        )

    def _nested(self) -> Query:
        rng = self._rng
        kind, operation = rng.choice(list(LEAVES)), rng.choice(["UNION", "UNION ALL", "EXCEPT", "INTERSECT"])
        template = rng.choice(
            [
                f"SELECT {{{kind}}}, b FROM events WHERE {{bool}} {operation} SELECT {{{kind}}}, b FROM views",
                f"SELECT id FROM events WHERE {{{kind}}} {rng.choice(['', 'NOT'])} IN "
                f"(SELECT {{{kind}}} FROM users WHERE {{bool}})",
                f"SELECT id FROM events WHERE {{{kind}}} >= (SELECT MAX({{{kind}}}) FROM users)",
                "SELECT {results} FROM (SELECT * FROM events WHERE {bool} ORDER BY id LIMIT 20) WHERE {bool}",
                "SELECT {results} FROM (SELECT * FROM events UNION ALL SELECT * FROM views) WHERE {bool}",
                "SELECT DISTINCT {any}, {any} FROM events",
            ]
        )
        return Query(*self._fill(template, results=self._aggregates()))

    def _seek(self) -> Query:
        rng = self._rng
        first, second, third = (f"({rng.choice(POSITIONS)})" for _ in range(3))
        where = rng.choice(
            [first, f"{first} AND {second}", f"{first} OR {second}", f"{first} AND ({second} OR {third})"]
        )
        source = rng.choice(["events", "users", "(SELECT id, rowtime, rowoffset, rowpartition FROM events)"])
        return Query(*self._fill(f"SELECT id FROM {source} WHERE {where}"))
