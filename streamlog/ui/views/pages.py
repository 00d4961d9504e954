"""Helpers for all views: routes with a `.json` form, URL parameters, paging, and the permissions of actions."""

from bisect import bisect_left
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import AbstractContextManager, suppress
from functools import wraps
from typing import Any, Final, NamedTuple
from urllib.parse import quote, urlencode

import msgspec
from flask import Blueprint, Response, current_app, g, redirect, render_template, request
from jinja2 import BytecodeCache
from jinja2.bccache import Bucket
from werkzeug.exceptions import BadRequest, Forbidden

from streamlog import Cluster
from streamlog.ui import shown_topics
from streamlog.ui.charts import Mark
from streamlog.ui.sampling.history import History, Window
from streamlog.ui.site import Notice, Site
from streamlog.ui.views.health import badges, marks

PAGE_ROWS: Final = 50
PERIODS: Final = {"5m": ("5 min", 300_000), "15m": ("15 min", 900_000), "1h": ("1 h", 3_600_000)}
INTEGER_MAX: Final = 2**63 - 1

type View = Callable[..., Any]
_encode: Final = msgspec.json.Encoder(decimal_format="number", enc_hook=str).encode


class _CompiledTemplates(BytecodeCache):
    """Keeps compiled templates in memory, so that a process with several consoles compiles them once."""

    def __init__(self) -> None:
        self._code: dict[tuple[str, str], Any] = {}

    def load_bytecode(self, bucket: Bucket) -> None:
        bucket.code = self._code.get((bucket.key, bucket.checksum))

    def dump_bytecode(self, bucket: Bucket) -> None:
        self._code[bucket.key, bucket.checksum] = bucket.code


COMPILED_TEMPLATES: Final = _CompiledTemplates()


def current_site() -> Site:
    site: Site = current_app.extensions["streamlog"]
    return site


def is_scripted() -> bool:
    """Return whether the console's script made this request, as opposed to a navigation or another client."""
    return "X-Console" in request.headers


def is_poll() -> bool:
    return request.headers.get("X-Console") == "poll"


def is_json() -> bool:
    return request.path.endswith(".json")


# -- the topics that a page shows ----------------------------------------------------------------------------


def note_topics(ids: Mapping[str, str]) -> None:
    """Note the ids of topics that this page shows. Look them up before the data, so that they are never newer."""
    g.topic_ids = {**ids, **g.get("topic_ids", {})}


def form_token() -> str:
    """Return the token for this page's forms."""
    return shown_topics.form_token(current_site().form_token, g.get("topic_ids", {}))


def sent_form_token() -> str:
    return request.form.get("form_token", "")


def changing(*topics: str) -> AbstractContextManager[Cluster]:
    """Provide a writable cluster, unless one of the topics was recreated since the form's page was loaded."""
    return current_site().changing(sent_form_token(), topics)


# -- URLs and parameters -------------------------------------------------------------------------------------


def url(path: str, /, **parameters: Any) -> str:
    """Return a URL on this site. Parameters that are None or empty are omitted."""
    given = {name: value for name, value in parameters.items() if value is not None and value != ""}
    query = urlencode(given, doseq=True, safe=":,@", errors="replace")
    return f"{path}?{query}" if query else path


def here(path: str | None = None, /, **changes: Any) -> str:
    """Return the URL of the current page, with some parameters changed."""
    current = {**request.args.to_dict(flat=False), "token": None, "done": None}
    return url(path or "/" + quote(request.path.lstrip("/")), **{**current, **changes})


def parse_integer(name: str, text: str, least: int = 0, most: int = INTEGER_MAX) -> int:
    """Parse a parameter or form field as an integer. Commas may separate thousands."""
    try:
        number = int(text.replace(",", "")[:30])
    except ValueError:
        number = None
    if number is None or not least <= number <= most:
        limits = (
            f" from {least} to {most:,}" if most < INTEGER_MAX else f" of at least {least}" * (least >= 0)
        )
        raise BadRequest(f"Invalid {name} {text[:50]!r}: expected an integer{limits}.")
    return number


def integer(name: str, least: int = 0) -> int | None:
    """Return an optional integer parameter or form field."""
    text = request.values.get(name, "").strip()
    return parse_integer(name, text, least) if text else None


def choice(name: str, allowed: Sequence[str]) -> str:
    """Return a parameter or form field that must be one of `allowed`, the first of which is the default."""
    value = request.values.get(name) or allowed[0]
    if value not in allowed:
        raise BadRequest(f"Invalid {name} {value[:50]!r}: expected one of {', '.join(allowed)}.")
    return value


class Paging(msgspec.Struct, frozen=True):
    """The position of a page in a table. `first` and `last` are row numbers that start at 1."""

    page: int
    pages: int
    first: int
    last: int
    total: int


def paged[T](rows: Sequence[T], size: int = PAGE_ROWS) -> tuple[Sequence[T], Paging]:
    """Return the rows of the page that the URL selects."""
    pages = max(1, -(-len(rows) // size))
    page = min(integer("page", 1) or 1, pages)
    first = (page - 1) * size
    return rows[first : first + size], Paging(page, pages, first + 1, min(len(rows), first + size), len(rows))


def sorted_by[T](rows: list[T], keys: Mapping[str, Callable[[T], float | None]]) -> list[T]:
    """Sort rows by the column that the URL selects, largest first. Otherwise keep their order by name."""
    key = keys.get(choice("sort", ["name", *keys]))
    if key is None:
        return rows
    return sorted(rows, key=lambda row: -1 if (value := key(row)) is None else value, reverse=True)


class Period(NamedTuple):
    """The time that charts cover. It is shorter than the selected period while the console is new."""

    name: str
    start_ms: int
    end_ms: int

    @property
    def span(self) -> tuple[int, int]:
        return self.start_ms, self.end_ms

    def of(self, history: History, points: int = 100) -> Window:
        return history.window(self.start_ms, self.end_ms, points)

    def marks(self, *kinds: str, about: Sequence[str] = ()) -> list[Mark]:
        """Return marks for the events of some kinds, optionally only those about the named components."""
        events = current_site().sampler.events.result.events
        recent = events[bisect_left(events, self.start_ms, key=lambda event: event.timestamp) :]
        return marks(
            [
                event
                for event in recent
                if event.kind in kinds and (not about or (event.group or event.name) in about)
            ]
        )


def period() -> Period:
    site, name = current_site(), choice("period", list(PERIODS))
    now_ms = site.runtime.clock.wall_ms()
    return Period(name, now_ms - min(PERIODS[name][1], max(30_000, now_ms - site.sampler.started_ms)), now_ms)


# -- responses -----------------------------------------------------------------------------------------------


def json_response(data: Any, status: int = 200) -> Response:
    return Response(_encode(data), status, mimetype="application/json")


def download(content: bytes | Iterable[bytes], file_name: str) -> Response:
    """Respond with a file that the browser saves and never displays."""
    response = Response(
        content, mimetype="text/csv" if file_name.endswith(".csv") else "application/octet-stream"
    )
    response.headers.set("Content-Disposition", "attachment", filename=file_name)
    return response


def render(template: str, data: Mapping[str, Any], /, *, is_live: bool = True, **drawing: Any) -> Response:
    """Respond with a page, or with its `data` if the path ends with `.json`. `drawing` is for the page only."""
    site = current_site()
    if g.get("is_sampled") and (ages := site.sampler.outdated()):
        data = {**data, "sample_ages_ms": ages}
    if is_json():
        return json_response({**data, "form_token": form_token()})
    frame = {
        "badges": badges(site.sampler),
        "notice": _take_notice(site),
        "is_live": is_live,
        "poll_url": None,
        "sample_ages_ms": {},
        "now_ms": site.runtime.clock.wall_ms(),
        "periods": PERIODS,
    }
    return Response(render_template(template, **{**frame, **data, **drawing}).encode(errors="replace"))


def _take_notice(site: Site) -> str | None:
    """Return the confirmation that the URL names, and remove it so that a reload does not repeat it."""
    for notice in site.notices.copy():
        if notice.id == request.args.get("done"):
            with suppress(ValueError):  # another request was faster
                site.notices.remove(notice)
                return notice.text
    return None


def page(blueprint: Blueprint, rule: str, *, is_sampled: bool = True) -> Callable[[View], View]:
    """Register a view at `rule` and at `rule` with `.json`. A page that is being opened gets fresh samples."""

    def register(view: View) -> View:
        @wraps(view)
        def respond(**arguments: Any) -> Any:
            g.is_sampled = is_sampled
            if is_sampled and not is_poll():
                current_site().sampler.freshen()
            return view(**arguments)

        for path in (rule, f"{rule}.json"):
            blueprint.add_url_rule(path, view_func=respond)
        return respond

    return register


def action(blueprint: Blueprint, rule: str, needs: str | None = "changes") -> Callable[[View], View]:
    """Register a POST handler, which returns the URL to show next.

    `needs` is "changes", "faults", or None for an action that does not affect the cluster.
    """

    def register(handler: View) -> View:
        @wraps(handler)
        def respond(**arguments: Any) -> Any:
            site = current_site()
            denied = site.changes_denied if needs == "changes" else site.faults_denied if needs else None
            if denied is not None:
                raise Forbidden(denied)
            location = handler(**arguments)
            return json_response({"location": location}) if is_scripted() else redirect(location, 303)

        blueprint.add_url_rule(rule, view_func=respond, methods=["POST"])
        return respond

    return register


def confirmed(text: str, location: str) -> str:
    """Return a URL whose page confirms a change. The text stays on the server, so a link cannot forge it."""
    site = current_site()
    notice = Notice(site.new_id(), text)
    site.notices.append(notice)
    return f"{location}{'&' if '?' in location else '?'}done={notice.id}"


def back(default: str) -> str:
    """Return the page that a form was sent from, if it is on this site."""
    location = request.form.get("back", "")
    is_local = (
        location[:1] == "/" and location[1:2] != "/" and "\\" not in location and location.isprintable()
    )
    return location if is_local else default


def require_name(name: str) -> None:
    """Reject a deletion unless the user has typed the name of what is deleted."""
    if request.form.get("confirm") != name:
        raise BadRequest(f"Nothing was deleted. Type {name} to confirm.")
