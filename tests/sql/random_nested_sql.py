"""Compose random nested queries, in both streamlog's dialect and DuckDB's.

Every relation has the columns `a BIGINT, b VARCHAR, v BIGINT, t TIMESTAMP`, so that any can be the input of any
other. Rankings order by all columns, so rows that tie are equal and the result is unique.
"""

import random
from typing import NamedTuple

STREAMS = ("s1", "s2")
TABLE = "users"
LOOKUP = "names"
"""A table that never changes, with the columns `id` and `name`."""
COLUMNS = "a, b, v, t"
ALL = "v DESC, t, a, b"


class Relation(NamedTuple):
    streamlog: str
    duckdb: str
    is_stream: bool = False
    """Whether its rows are known to be only appended."""
    has_time: bool = False
    """Whether `t` is known to follow event time."""
    is_window: bool = False
    """Whether `t` is the bound of a window."""


def _filled(template: str, *inputs: Relation, **properties: bool) -> Relation:
    """Fill a template, which has a second form after ` => ` if DuckDB needs one."""
    own, _, other = template.partition(" => ")
    return Relation(
        own.format(*(f"({one.streamlog})" for one in inputs)),
        (other or own).format(*(f"({one.duckdb})" for one in inputs)),
        **properties,
    )


def _seconds(count: int) -> str:
    return f"INTERVAL '{count}' SECOND"


class Generator:
    """Generates queries. If `is_final` is true, they are written for a statement with EMIT FINAL."""

    def __init__(self, rng: random.Random, is_final: bool) -> None:
        self._rng, self._choice, self._is_final = rng, rng.choice, is_final
        self.has_windows = False

    def relation(self, depth: int) -> Relation:
        if not depth:
            return self._source()
        one = self.relation(depth - 1)
        steps = [self._select, self._group, self._rank, self._join, self._join, self._distinct, self._union]
        steps += [self._over, self._with_maximum, self._lookup]
        if one.is_stream and one.has_time:
            steps += [self._window, self._window, self._window, self._interval_join, self._window_rank]
        if one.is_window:
            steps += [self._regroup, self._window_join, self._with_maximum] * 2
        return self._choice(steps)(one)

    def _source(self) -> Relation:
        if self._rng.random() < 0.15:
            return _filled(f"SELECT {COLUMNS} FROM {TABLE}", is_stream=False)
        # The records that end the streams have a negative `v`.
        template = f"SELECT {COLUMNS} FROM {self._choice(STREAMS)} WHERE COALESCE(v, 0) >= 0"
        return _filled(template, is_stream=True, has_time=True)

    def _condition(self, prefix: str = "") -> str:
        return self._choice(
            ["@v > 3", "@a <> 1", "@b IS NOT NULL", "@v % 2 = 0", "(@a IS NULL OR @v < 7)"]
        ).replace("@", prefix)

    def _aggregate(self) -> str:
        calls = [
            "COUNT(*)",
            "SUM(v)",
            "MAX(v)",
            "MIN(v)",
            "COUNT(DISTINCT v)",
            "COUNT(*) FILTER (WHERE v > 4)",
        ]
        return f"CAST({self._choice(calls)} AS BIGINT)"

    def _select(self, one: Relation) -> Relation:
        columns = self._choice(
            ["*", "a, b, v + a AS v, t", "v AS a, b, a AS v, t", "a, UPPER(b) AS b, a AS v, t"]
        )
        return _filled(f"SELECT {columns} FROM {{0}} x WHERE {self._condition()}", one)._replace(**_like(one))

    def _distinct(self, one: Relation) -> Relation:
        time = self._choice(["t", "TIMESTAMP '2026-01-01 00:00:00' AS t"])
        return _filled(f"SELECT DISTINCT a, b, v % 2 AS v, {time} FROM {{0}} x", one, is_stream=one.is_stream)

    def _union(self, one: Relation) -> Relation:
        other, kind = self.relation(self._rng.randrange(2)), self._choice(["UNION ALL", "UNION ALL", "UNION"])
        return _filled(
            f"SELECT * FROM {{0}} x {kind} SELECT * FROM {{1}} y",
            one,
            other,
            is_stream=one.is_stream and other.is_stream,
            has_time=one.has_time and other.has_time,
        )

    def _group(self, one: Relation) -> Relation:
        columns, keys = self._choice(
            [
                ("a, MAX(b) AS b", "GROUP BY a"),
                ("a, b", "GROUP BY a, b"),
                ("MIN(a) AS a, b", "GROUP BY b"),
                ("v % 3 AS a, MIN(b) AS b", "GROUP BY x.v % 3"),
                ("MAX(a) AS a, MAX(b) AS b", ""),
            ]
        )
        having = self._choice(["COUNT(*) > 0", "COUNT(*) > 1", "SUM(x.v) > 6"])
        template = f"SELECT {columns}, {self._aggregate()} AS v, MAX(t) AS t FROM {{0}} x {keys}"
        return _filled(
            template + (f" HAVING {having}" if not keys or self._rng.random() < 0.4 else ""),
            one,
            is_stream=False,
        )

    def _rank(self, one: Relation) -> Relation:
        by = self._choice(
            ["PARTITION BY a", "PARTITION BY a, b", "PARTITION BY b", "", *["PARTITION BY t"] * one.is_window]
        )
        function, order = self._choice(
            [
                ("ROW_NUMBER", ALL),
                ("ROW_NUMBER", "t DESC, v, a, b"),
                ("ROW_NUMBER", "t, v NULLS FIRST, a, b"),
                ("RANK", "v DESC"),
                ("DENSE_RANK", "v"),
            ]
        )
        columns = self._choice([COLUMNS, "a, b, n AS v, t"])
        limit = self._choice(["n = 1", "n <= 1", "n <= 3", "n = 2", "3 > n AND a > 0"])
        ranked = f"SELECT *, {function}() OVER ({by} ORDER BY {order}) AS n FROM {{0}} x"
        return _filled(f"SELECT {columns} FROM ({ranked}) r WHERE {limit}", one, is_stream=False)

    def _over(self, one: Relation) -> Relation:
        call = self._choice(
            [
                "SUM(v) OVER (PARTITION BY a ORDER BY t)",
                f"COUNT(*) OVER (PARTITION BY b ORDER BY t RANGE {_seconds(3)} PRECEDING)",
                f"MAX(v) OVER (PARTITION BY a ORDER BY {ALL} ROWS 2 PRECEDING)",
                "MIN(v) OVER (PARTITION BY a, b)",
                f"LAG(v) OVER (PARTITION BY b ORDER BY {ALL})",
            ]
        )
        return _filled(f"SELECT a, b, CAST({call} AS BIGINT) AS v, t FROM {{0}} x", one, is_stream=False)

    def _join(self, one: Relation) -> Relation:
        other, kind = self.relation(self._rng.randrange(2)), self._choice(["", "", "LEFT", "RIGHT", "FULL"])
        on = self._choice(
            ["x.a = y.a AND x.v = y.v", "x.v = y.a AND y.b = x.b", "x.a = y.a AND x.b = y.b AND x.v < y.v"]
        )
        on += self._choice(
            ["", "", f" AND {self._condition('x.')}", f" AND {self._condition('y.')}", " AND x.t <= y.t"]
        )
        where = self._choice(["TRUE", self._condition("x."), self._condition("y.")])
        joined = f"{{0}} x {kind} JOIN {{1}} y ON {on} WHERE {where}"
        if not kind and self._rng.random() < 0.5:
            joined = f"{{0}} x, {{1}} y WHERE {on} AND {where}"
        template = f"SELECT x.a, y.b, COALESCE(x.v, y.a) AS v, y.t FROM {joined}"
        return _filled(template, one, other, is_stream=one.is_stream and other.is_stream and not kind)

    def _lookup(self, one: Relation) -> Relation:
        kind, extra = self._choice(["", "LEFT"]), self._choice(["", " AND name <> 'x'", " AND x.b <> name"])
        template = (
            f"SELECT a, name AS b, v, t FROM {{0}} x {kind} JOIN {LOOKUP} ON {self._choice('av')} = id{extra}"
        )
        return _filled(template, one, is_stream=one.is_stream, has_time=one.has_time)

    def _interval_join(self, one: Relation) -> Relation:
        kind, before, after = (
            self._choice(["", "", "LEFT", "RIGHT", "FULL"]),
            self._choice([0, 2, -1]),
            self._choice([1, 4]),
        )
        between = f"y.t BETWEEN x.t - {_seconds(before)} AND x.t + {_seconds(after)}"
        extra = self._choice(["", " AND x.v <> y.v", f" AND {self._condition('y.')}"])
        template = (
            f"SELECT x.a, y.b, y.v, {self._choice('xy')}.t FROM {{0}} x {kind} JOIN {{1}} y ON x.a = y.a AND "
        )
        other = _filled(f"SELECT * FROM {self._choice(STREAMS)} WHERE v >= 0", is_stream=True)
        return _filled(template + between + extra, one, other, is_stream=True, has_time=True)

    def _with_maximum(self, one: Relation) -> Relation:
        key = "t" if one.is_window else "a"
        if not one.is_window and self._rng.random() < 0.4:
            test = self._choice(["v IN (SELECT a FROM {0} y)", "v >= (SELECT MAX(v) FROM {0} y) - 2"])
            return _filled(f"SELECT * FROM {{0}} x WHERE {test}", one, is_stream=False)
        maximum = f"SELECT {key}, MAX(v) AS most FROM w GROUP BY {key}"
        template = (
            f"WITH w AS {{0}} SELECT w.* FROM w JOIN ({maximum}) m ON w.{key} = m.{key} AND w.v >= m.most"
        )
        return _filled(template, one)._replace(
            **self._after_window(one) if one.is_window else {"is_stream": False}
        )

    # -- windows -----------------------------------------------------------------------------------------

    def _after_window(self, one: Relation) -> dict[str, bool]:
        is_stream = self._is_final and one.is_stream
        return {"is_stream": is_stream, "has_time": is_stream, "is_window": True}

    def _windows(self) -> tuple[str, str]:
        """Return a window table function over `{0}` in both dialects."""
        self.has_windows = True
        advance, size = self._choice([(5, 5), (10, 10), (2, 6), (4, 10)])
        intervals = _seconds(size) if advance == size else f"{_seconds(advance)}, {_seconds(size)}"
        start = f"epoch_ms(epoch_ms(t) // {advance * 1000} * {advance * 1000} - i * {advance * 1000})"
        return (
            f"TABLE({'TUMBLE' if advance == size else 'HOP'}(TABLE {{0}}, DESCRIPTOR(t), {intervals})) w",
            f"(SELECT x.*, {start} AS window_start, window_start + {_seconds(size)} AS window_end "
            f"FROM {{0}} x, range(5) r(i) WHERE t < window_end) w",
        )

    def _window(self, one: Relation) -> Relation:
        if self._rng.random() < 0.2:
            return self._session(one)
        columns, keys = self._choice(
            [("a, MAX(b) AS b", "a, "), ("a, b", "b, a, "), ("MAX(a) AS a, MIN(b) AS b", "")]
        )
        where = self._choice(["TRUE", "TRUE", self._condition(), f"w.t < window_start + {_seconds(4)}"])
        bound, aggregate = self._choice(["window_start", "window_end"]), self._aggregate()
        template = " => ".join(
            f"SELECT {columns}, {aggregate} AS v, {bound} AS t FROM {windows} WHERE {where} "
            f"GROUP BY {keys}window_start, window_end"
            for windows in self._windows()
        )
        return _filled(template, one, **self._after_window(one))

    def _session(self, one: Relation) -> Relation:
        self.has_windows = True
        gap, aggregate = _seconds(self._choice([1, 3])), self._aggregate()
        gaps = f"SELECT *, t - LAG(t) OVER (PARTITION BY a ORDER BY t) > {gap} AS is_new FROM {{0}} x WHERE t IS NOT NULL"
        numbered = (
            f"SELECT *, COUNT(*) FILTER (WHERE is_new) OVER (PARTITION BY a ORDER BY t) AS n FROM ({gaps})"
        )
        template = (
            f"SELECT a, MAX(b) AS b, {aggregate} AS v, SESSION_END(t, {gap}) AS t FROM {{0}} x "
            f"GROUP BY a, SESSION(t, {gap})"
            f" => SELECT a, MAX(b) AS b, {aggregate} AS v, MAX(t) + {gap} AS t FROM ({numbered}) GROUP BY a, n"
        )
        return _filled(template, one, is_stream=self._is_final)

    def _window_rank(self, one: Relation) -> Relation:
        by, limit = self._choice(["", "a, "]), self._choice([1, 2])
        template = " => ".join(
            f"SELECT a, b, v, window_end AS t FROM (SELECT *, ROW_NUMBER() OVER (PARTITION BY {by}window_start, "
            f"window_end ORDER BY {ALL}) AS n FROM {windows}) r WHERE n <= {limit}"
            for windows in self._windows()
        )
        return _filled(template, one, **self._after_window(one))

    def _regroup(self, one: Relation) -> Relation:
        columns, keys = self._choice([("MAX(a) AS a, b", "b, t"), ("MAX(a) AS a, MAX(b) AS b", "t")])
        template = f"SELECT {columns}, {self._aggregate()} AS v, t FROM {{0}} x GROUP BY {keys}"
        return _filled(template, one, **self._after_window(one))

    def _window_join(self, one: Relation) -> Relation:
        other, kind = (
            self._window(_filled("SELECT * FROM s2 WHERE v >= 0", is_stream=True)),
            self._choice(["", "LEFT", "FULL"]),
        )
        template = f"SELECT x.a, y.b, y.v, x.t FROM {{0}} x {kind} JOIN {{1}} y ON x.a = y.a AND x.t = y.t"
        return _filled(template, one, other, is_stream=False)


def _like(one: Relation) -> dict[str, bool]:
    return {"is_stream": one.is_stream, "has_time": one.has_time, "is_window": one.is_window}
