"""The SQL console: statements, their live or final results, a chart, name completion and history.

A URL can only run a statement read-only. One that changes something must come from the form.
"""

import re
from contextlib import AbstractContextManager
from functools import partial
from typing import Any, Final

from flask import Blueprint, Response, request
from werkzeug.exceptions import BadRequest, Conflict, NotFound

from streamlog import Cluster
from streamlog.client.services.staleness import topic_ids
from streamlog.errors import ReadOnlyError, SqlError
from streamlog.ui.browsing import export
from streamlog.ui.browsing.queries import Query
from streamlog.ui.browsing.values import cell
from streamlog.ui.formatting import visible
from streamlog.ui.result_charts import drawing, is_numeric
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

WAIT_MS: Final = 250
JSON_WAIT_MS: Final = 5_000
URL_CHARACTERS_MAX: Final = 4_000
HISTORY_MAX: Final = 20
PAGE_ROWS: Final = 100
COLUMNS_MAX: Final = 100
_GROUP_BY: Final = re.compile(r"\bGROUP\s+BY\b", re.IGNORECASE)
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
    sampled, is_internal = site.sampler.partitions.result.topics, site.sampler.components.result.is_internal
    internal = dict.fromkeys(filter(is_internal, sampled))
    topics = [
        name for name, topic in sampled.items() if topic.records and name[0] != "_" and name not in internal
    ]
    data: dict[str, Any] = {"statement": "", "result": None, "history": site.statements}
    if query is None:
        return render("sql.html", data, is_live=False, topics=topics[:3], internal=internal)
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
    numeric = [at for at in range(min(len(columns), COLUMNS_MAX)) if is_numeric(rows, at)]
    is_grouped = bool(query.key_columns or _GROUP_BY.search(query.text))
    return render(
        "sql.html",
        data,
        is_live=is_running,
        poll_url=here(run=run_id),
        internal=internal,
        cells=cells,
        names=[visible(name, 80) for name in columns[:COLUMNS_MAX]],
        numeric=numeric,
        kind=kind,
        drawing=None
        if kind == "none" or is_json()
        else drawing(kind, columns[:COLUMNS_MAX], rows, is_grouped),
    )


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
    site.sampler.freshen()
    found = dict.fromkeys(site.sampler.partitions.result.topics, "topic")
    for kind in ("stream", "table"):
        found.update({row[0]: kind for row in site.cluster.sql(f"SHOW {kind}s", read_only=True)})
    functions = {row[0]: "function" for row in site.cluster.sql("SHOW FUNCTIONS", read_only=True)}
    return json_response([*found.items(), *functions.items(), *((word, "keyword") for word in KEYWORDS)])
