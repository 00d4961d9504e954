"""The SQL console: statements, their live or final results, a chart, name completion and history.

A URL can only run a statement read-only. One that changes something must come from the form.
"""

from __future__ import annotations

import math
import re
from collections.abc import Sequence
from contextlib import AbstractContextManager
from datetime import date, datetime, timezone
from decimal import Decimal
from functools import partial
from typing import Any, Final

from flask import Blueprint, Response, request
from werkzeug.exceptions import BadRequest, Conflict, NotFound

from streamlog import Cluster
from streamlog.client.cluster.staleness import topic_ids
from streamlog.errors import ReadOnlyError, SqlError
from streamlog.ui.browsing import export
from streamlog.ui.browsing.queries import Query
from streamlog.ui.browsing.values import as_text, cell
from streamlog.ui.charts import COLORS, Chart, Line, bar_chart, line_chart, value_ticks
from streamlog.ui.formatting import compact, number, timestamp, visible
from streamlog.ui.site import Site
from streamlog.ui.views.pages import (
    action,
    choice,
    current_site,
    download,
    here,
    is_json,
    is_poll,
    json_response,
    note_topics,
    page,
    paged,
    render,
    sent_form_token,
    url,
)
from streamlog.values.numbers import with_finite_numbers
from streamlog.values.times import EPOCH

WAIT_MS: Final = 250
JSON_WAIT_MS: Final = 5_000
URL_CHARACTERS_MAX: Final = 4_000
HISTORY_MAX: Final = 20
PAGE_ROWS: Final = 100
COLUMNS_MAX: Final = 100
BARS_MAX: Final = 60
POINTS_MAX: Final = 1_000
CHART_SIZE: Final = (1186, 260)
KEYWORDS: Final = (
    *("SELECT", "DISTINCT", "FROM", "WHERE", "GROUP BY", "HAVING", "ORDER BY", "LIMIT", "JOIN", "LEFT JOIN"),
    *("BETWEEN", "WINDOW", "TUMBLING", "HOPPING", "SESSION", "EMIT CHANGES", "CREATE STREAM", "CREATE TABLE"),
    *("INSERT INTO", "DESCRIBE", "EXPLAIN", "SHOW TOPICS", "SHOW STREAMS", "SHOW TABLES", "SHOW QUERIES"),
)

blueprint = Blueprint("sql", __name__)


@action(blueprint, "/sql/run", needs=None)
def run() -> str:
    site, text = current_site(), request.form.get("q", "").replace("\r\n", "\n").strip()
    if not text:
        return "/sql"
    site.jobs.cancel(request.form.get("job", ""))
    run_id = site.new_id()
    changing = partial(_changing, site, sent_form_token(), text) if site.allow_changes else None
    site.jobs.get(("run", run_id), lambda: Query(site.runtime, site.cluster, text, changing))
    is_short = len(text) <= URL_CHARACTERS_MAX
    if is_short:
        site.statements = tuple(dict.fromkeys((text, *site.statements)))[:HISTORY_MAX]
    return url("/sql", q=text if is_short else None, run=run_id, chart=request.form.get("chart"))


def _changing(site: Site, form_token: str, text: str) -> AbstractContextManager[Cluster]:
    """Provide a writable cluster, unless a topic that the statements name, or its stream or table, was recreated."""
    words = {word.upper() for pattern in (r"\w+", r"[\w.-]+") for word in re.findall(pattern, text)}
    topics = {name for name in site.cluster.topics if name.upper() in words}
    for kind in ("STREAMS", "TABLES"):
        rows = site.cluster.sql(f"SHOW {kind}", read_only=True)
        topics.update(row.topic for row in rows if row.name.upper() in words)
    return site.changing(form_token, topics)


def _query() -> tuple[Query | None, str | None]:
    """Return the job that the URL refers to and its id. If it has expired, run the statement again."""
    site, text, run_id = current_site(), request.args.get("q", "").strip(), request.args.get("run")
    job = site.jobs.find(("run", run_id))
    if isinstance(job, Query):
        return job, run_id
    if not text:
        return None, None
    run_id = (run_id or site.new_id())[:20]
    return site.jobs.get(("run", run_id), lambda: Query(site.runtime, site.cluster, text)), run_id


def _error(query: Query) -> dict[str, Any] | None:
    error, site = query.error, current_site()
    if error is None:
        return None
    message = str(error.description if isinstance(error, Conflict) else error)
    if isinstance(error, ReadOnlyError):
        message = f"This statement changes something. {site.changes_denied or 'Press Run to execute it.'}"
    position = (error.line, error.column) if isinstance(error, SqlError) else (None, None)
    return {"message": visible(message, 4_000), "line": position[0], "column": position[1]}


@page(blueprint, "/sql", is_sampled=False)
def sql() -> Response:
    site = current_site()
    if not site.is_kafka:
        note_topics(topic_ids(site.cluster))
    query, run_id = _query()
    topics = [
        name
        for name, topic in site.sampler.partitions.result.topics.items()
        if topic.records and name[0] != "_"
    ]
    data: dict[str, Any] = {"statement": "", "result": None, "history": site.statements}
    if query is None:
        return render("sql.html", data, is_live=False, topics=topics[:3])
    if not is_poll():
        query.wait(JSON_WAIT_MS if is_json() and not query.is_live else WAIT_MS)
    is_running, rows, columns = not query.is_done, query.rows, query.columns
    shown, paging = paged(rows, PAGE_ROWS)
    data["statement"] = query.text
    data["result"] = {
        "job": query.id,
        "run": run_id,
        "is_running": is_running,
        "is_cancelled": query.is_cancelled,
        "is_live": query.is_live,
        "is_truncated": query.is_truncated,
        "updates": query.updates,
        "elapsed_ms": query.elapsed_ms,
        "error": _error(query),
        "message": query.message,
        "warnings": query.warnings,
        "columns": columns,
        "key_columns": query.key_columns,
        "rows": with_finite_numbers(shown) if is_json() else shown,
        "paging": paging,
    }
    kind = choice("chart", ("none", "line", "bar"))
    cells = [] if is_json() else [[cell(value) for value in row[:COLUMNS_MAX]] for row in shown]
    numeric = [at for at in range(min(len(columns), COLUMNS_MAX)) if _is_numeric(rows, at)]
    return render(
        "sql.html",
        data,
        is_live=is_running,
        poll_url=here(run=run_id),
        cells=cells,
        names=[visible(name, 80) for name in columns[:COLUMNS_MAX]],
        numeric=numeric,
        kind=kind,
        drawing=None if kind == "none" or is_json() else _drawing(kind, columns, rows, numeric),
    )


def _number(value: Any) -> float | None:
    if isinstance(value, bool) or not isinstance(value, (int, float, Decimal)):
        return None
    try:
        return float(value) if math.isfinite(value) and abs(float(value)) < 1e300 else None
    except OverflowError:
        return None


def _is_numeric(rows: Sequence[Sequence[Any]], at: int) -> bool:
    present = [row[at] for row in rows[:200] if row[at] is not None]
    return bool(present) and all(
        isinstance(value, (int, float, Decimal)) and not isinstance(value, bool) for value in present
    )


def _milliseconds(value: Any) -> float | None:
    if not isinstance(value, date):
        return None
    time = value if isinstance(value, datetime) else datetime(value.year, value.month, value.day)
    return ((time if time.tzinfo else time.replace(tzinfo=timezone.utc)) - EPOCH).total_seconds() * 1000


def _drawing(
    kind: str, columns: Sequence[str], rows: list[tuple[Any, ...]], numeric: list[int]
) -> tuple[Chart, list[Line], int] | None:
    """Chart the numeric columns against the first column. Return the chart, its series and its row count."""
    series = [at for at in numeric if at > 0][: len(COLORS)] or numeric
    if not series:
        return None

    def lines(points: Sequence[tuple[float, Sequence[Any]]]) -> list[Line]:
        return [
            Line(
                visible(columns[at], 40),
                color,
                [(x, _number(row[at])) for x, row in points],
                len(series) == 1,
            )
            for at, color in zip(series, COLORS, strict=False)
        ]

    if kind == "bar":
        drawn = lines(list(enumerate(rows[:BARS_MAX])))
        labels = [as_text(row[0]) for row in rows[:BARS_MAX]]
        return bar_chart(labels, drawn, CHART_SIZE), drawn, len(labels)
    rows = rows[:POINTS_MAX]
    is_epoch = columns[0].lower() in ("rowtime", "windowstart", "windowend") and 0 in numeric
    is_time = is_epoch or any(isinstance(row[0], date) for row in rows)
    if is_time or (0 in numeric and series != [0]):
        position = _milliseconds if is_time and not is_epoch else _number
        points = sorted(
            ((x, row) for row in rows if (x := position(row[0])) is not None), key=lambda point: point[0]
        )
        span = (points[0][0], points[-1][0]) if points else (0, 1)
        ticks = None if is_time else [(tick, compact(tick)) for tick in value_ticks(*span)]
        drawn = lines(points)
        chart = line_chart(drawn, span, CHART_SIZE, heading=timestamp if is_time else number, ticks=ticks)
        return chart, drawn, len(points)
    drawn, labels = lines(list(enumerate(rows))), [visible(as_text(row[0]), 18) for row in rows]
    every = list(enumerate(labels))[:: len(labels) // 8 + 1]
    chart = line_chart(
        drawn, (-0.5, len(rows) - 0.5), CHART_SIZE, heading=lambda at: labels[int(at or 0)], ticks=every
    )
    return chart, drawn, len(rows)


@blueprint.get("/sql/export")
def export_result() -> Response:
    query, _ = _query()
    if query is None:
        raise NotFound("This result has expired. Run the statement again.")
    query.wait(0 if query.is_live else JSON_WAIT_MS)
    if query.error is not None or not (query.is_done or query.is_live):
        raise BadRequest(str(query.error or "The statement is still running."))
    if query.is_cancelled and not query.columns:
        raise BadRequest("The statement was stopped before it had a result.")
    rows = query.rows
    part = f"-{'latest' if query.is_live else 'first'}-{len(rows)}-rows" if query.is_truncated else ""
    return download(export.as_csv(query.columns, rows), f"result{part}.csv")


@blueprint.get("/sql/names.json")
def names() -> Response:
    """Return the names to complete: the columns of `source`, or else all sources, functions and keywords."""
    site = current_site()
    if source := request.args.get("source"):
        quoted = source[:250].replace('"', '""')
        try:
            rows = site.cluster.sql(f'DESCRIBE "{quoted}"', read_only=True)
        except SqlError:
            return json_response([])
        return json_response([(row[0], row[1].lower()) for row in rows[:500]])
    found = dict.fromkeys(site.sampler.partitions.result.topics, "topic")
    for kind in ("stream", "table", "function"):
        found.update({row[0]: kind for row in site.cluster.sql(f"SHOW {kind}s", read_only=True)})
    return json_response([*found.items(), *((word, "keyword") for word in KEYWORDS)])
