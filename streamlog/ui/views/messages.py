"""The message browser: seek, filter, follow and export the records of a topic.

The URL holds all state. `cursor` has the ranges of offsets to search, which keeps a list unchanged while the
user inspects its records. `topic_id` identifies the topic that those offsets belong to.
"""

import math
import re
from collections.abc import Generator, Iterator
from itertools import accumulate, chain
from typing import Final

from flask import Blueprint, Response, request
from msgspec.structs import replace
from werkzeug.exceptions import BadRequest, TooManyRequests

from streamlog import Cancellation
from streamlog.client.services.staleness import check_topics
from streamlog.ui import charts
from streamlog.ui.browsing import export
from streamlog.ui.browsing.histogram import Bars, Histogram
from streamlog.ui.browsing.scanning import Filter, Ranges, Scanner
from streamlog.ui.browsing.search import Follow, Found, Listing, RecordPreview, Search, length
from streamlog.ui.formatting import DAY_MS, instant, parse_time
from streamlog.ui.sampling.partitions import TopicSample
from streamlog.ui.views.pages import (
    action,
    back,
    choice,
    current_site,
    download,
    here,
    is_json,
    is_poll,
    page,
    parse_integer,
    render,
)
from streamlog.ui.views.records import record_detail
from streamlog.ui.views.topics import find_topic, heading

WAIT_MS: Final = 250
JSON_WAIT_MS: Final = 5_000
HISTOGRAM_MS: Final = 5_000
FILTER_CHARACTERS_MAX: Final = 4_000
EXPORTS_MAX: Final = 2
COLUMNS_MAX: Final = 200
LATE_OFFSETS_MAX: Final = 1_000_000
"""The number of offsets after a period that are searched for late records."""
_RANGE: Final = re.compile(r"(\d{1,9}):(\d{1,18})-(\d{1,18})")

blueprint = Blueprint("messages", __name__)


def _filter() -> Filter:
    typed, key = request.args.get("q", ""), request.args.get("key")
    if len(typed) > FILTER_CHARACTERS_MAX:
        raise BadRequest(f"The filter has {len(typed):,} characters; the limit is {FILTER_CHARACTERS_MAX:,}.")
    since, until = request.args.get("since"), request.args.get("until")
    bounds = parse_time(since) if since else 0, parse_time(until) if until else math.inf
    period = bounds if since or until else None
    try:
        wanted = None if key is None else bytes.fromhex(key.removeprefix("0x"))
    except ValueError:
        raise BadRequest("Invalid key: expected hexadecimal digits.") from None
    return replace(Filter.parse(typed), key=wanted, period=period)


def _statement(topic: str, filter: Filter, found: Found) -> str | None:
    """Return a query with the page's conditions, or None until a record shows how SQL spells the key."""
    if filter.key is not None and found.key_condition is None:
        return None
    conditions = [found.key_condition] if filter.key is not None and found.key_condition else []
    if partitions := _selected_partitions():
        conditions.append(f"rowpartition IN ({', '.join(map(str, sorted(partitions)))})")
    if filter.period:
        since, until = filter.period
        conditions += [f"rowtime >= {since}"] * (since > 0) + [f"rowtime < {until}"] * (until < math.inf)
    if filter.where:  # The newline ends a comment in the user's condition.
        conditions.append(f"(\n{filter.where}\n)" if conditions else filter.where)
    where = f"\nWHERE {' AND '.join(conditions)}" * bool(conditions)
    note = "\n-- The text filter is not included, because SQL has no search in whole records." * bool(
        filter.text
    )
    return f'SELECT * FROM "{topic}"{where}\nLIMIT 100{note}'


def _selected_partitions() -> set[int]:
    """Return the partitions that the URL selects. An empty set stands for all."""
    return {parse_integer("partition", text) for text in request.args.getlist("partition") if text}


def _clipped(ranges: Ranges, bounds: Ranges) -> Ranges:
    """Return the parts of the ranges that are within the bounds."""
    pairs = {number: (ranges[number], bounds[number]) for number in sorted(ranges.keys() & bounds.keys())}
    return {n: (max(a[0], b[0]), max(a[0], b[0], min(a[1], b[1]))) for n, (a, b) in pairs.items()}


def _between(topic: str, ranges: Ranges, since: str, until: str) -> Ranges:
    """Narrow the ranges to those from the first record at one time to the first record at another."""
    if not since and not until:
        return ranges
    with Scanner(current_site().cluster, topic, Filter(), Cancellation()) as scanner:
        starts, ends = (scanner.first_at(ranges, parse_time(text)) if text else {} for text in (since, until))
    bounds = {}
    for number, (start, end) in ranges.items():
        first, last = starts.get(number, start), ends.get(number, end)
        bounds[number] = (end if first is None else first, end if last is None else last)
    return _clipped(ranges, bounds)


def _committed(topic: TopicSample) -> Ranges:
    """Return the committed offsets in the partitions that the URL selects."""
    wanted = _selected_partitions()
    if wanted and max(wanted) >= len(topic.partitions):
        raise BadRequest(f"Topic {topic.name} has no partition {max(wanted)}.")
    return {
        partition.number: (
            partition.log_start_offset,
            max(partition.log_start_offset, partition.last_stable_offset),
        )
        for partition in topic.partitions
        if partition.log_start_offset is not None and partition.last_stable_offset is not None
        if not wanted or partition.number in wanted
    }


def _of_period(topic: str, ranges: Ranges) -> tuple[Ranges, Ranges]:
    """Return the offsets that the time index gives for the URL's period, and those to search for its records."""
    indexed = _between(topic, ranges, request.args.get("since", ""), request.args.get("until", ""))
    margin = LATE_OFFSETS_MAX // max(1, len(ranges))
    return indexed, _clipped(
        {number: (start, end + margin) for number, (start, end) in indexed.items()}, ranges
    )


def _from_start(topic: str, ranges: Ranges, start: str) -> Ranges:
    at = request.args.get("at", "")
    if start == "offset":
        offset = parse_integer("offset", at)
        return _clipped(ranges, {number: (offset, end) for number, (_, end) in ranges.items()})
    return _between(topic, ranges, at or "?", "") if start == "time" else ranges


def _cursor(ranges: Ranges) -> str:
    return (
        ",".join(f"{number}:{start}-{end}" for number, (start, end) in ranges.items() if start < end) or "end"
    )


def _at_cursor(ranges: Ranges) -> Ranges:
    cursor = request.args.get("cursor")
    if not cursor:
        return ranges
    found = [] if cursor == "end" else [_RANGE.fullmatch(part) for part in cursor.split(",")]
    if None in found:
        raise BadRequest("Invalid cursor: expected ranges such as 0:100-200,1:0-50.")
    return _clipped({int(match[1]): (int(match[2]), int(match[3])) for match in found if match}, ranges)


def _listing(topic: TopicSample, filter: Filter, ranges: Ranges, start: str) -> Listing:
    """Find or start the job for the current URL, and give it a moment to produce results."""
    site, is_opened = current_site(), not is_poll() and "cursor" not in request.args
    arguments = site.runtime, site.cluster, topic.name, filter, ranges
    wait_ms = JSON_WAIT_MS if is_json() else WAIT_MS
    if request.args.get("follow"):
        key = ("follow", topic.name, topic.topic_id, filter, tuple(ranges))
        follow = site.jobs.get(key, lambda: Follow(*arguments), lambda job: is_opened or job.is_cancelled)
        follow.update(wait_ms)
        return follow
    is_forward = start != "newest"
    search = site.jobs.get(
        ("search", topic.name, topic.topic_id, filter, is_forward, _cursor(ranges)),
        lambda: Search(*arguments, is_forward),
        lambda job: is_opened and (job.is_done or job.is_cancelled),
    )
    search.wait(wait_ms)
    return search


def _histogram(topic: TopicSample, ranges: Ranges, whole: Ranges) -> Histogram:
    site, args = current_site(), request.args
    key = ("histogram", topic.name, topic.topic_id, tuple(ranges), args.get("since"), args.get("until"))
    previous = site.jobs.find(key)

    def create() -> Histogram:
        reusable = previous if isinstance(previous, Histogram) and is_poll() else None
        return Histogram(site.runtime, site.cluster, topic.name, ranges, whole, reusable)

    def is_outdated(job: Histogram) -> bool:
        is_old = site.runtime.clock.monotonic_ms() - job.started_ms > max(HISTOGRAM_MS, 50 * job.elapsed_ms)
        is_opened = not is_poll() and "cursor" not in args
        return job.is_done and job.ranges != ranges and (is_opened or ("follow" in args and is_old))

    histogram = site.jobs.get(key, create, is_outdated)
    histogram.wait(JSON_WAIT_MS if is_json() else 0 if is_poll() else 25)
    return histogram


def _lit(bars: Bars, found: Found, before: int, is_searched: bool, is_forward: bool) -> tuple[float, float]:
    """Return the period to emphasize: that of the searched offsets, or else that of the listed records."""
    if not is_searched:
        times = [entry.timestamp for entry in found.entries]
        return (min(times), max(times)) if times else (0, -1)
    first = before if is_forward else sum(bars.counts) - before - found.scanned
    ends = list(accumulate(bars.counts))
    lit = [at for at, end in enumerate(ends) if end > first and end - bars.counts[at] < first + found.scanned]
    return (bars.start_ms + lit[0] * bars.step_ms, bars.start_ms + lit[-1] * bars.step_ms) if lit else (0, -1)


def _columns(entries: list[RecordPreview], is_narrow: bool) -> tuple[dict[str, str], list[str]]:
    """Return the type of each field of the records, and the fields to show."""
    kinds: dict[str, str] = {}
    widths: dict[str, int] = {}
    for entry in entries:
        for name, cell in (entry.fields or {}).items():
            if kinds.get(name, "null") == "null" and (name in kinds or len(kinds) < COLUMNS_MAX):
                kinds[name] = cell.kind
                widths[name] = min(32, max(len(name) + 6, len(cell.text))) + 3
    if "columns" in request.args:
        return kinds, [name for name in request.args.getlist("columns") if name in kinds]
    filled = [name for name, kind in kinds.items() if kind != "null"]
    used, space = accumulate(widths[name] for name in filled), 68 if is_narrow else 112
    return kinds, [name for name, width in zip(filled, used, strict=True) if width <= space]


def _declared_types(entries: list[RecordPreview]) -> dict[str, str]:
    """Return the column types from the records' headers. Files in one topic can differ, and so can their rows."""
    found: dict[str, set[str]] = {}
    for name, type in (pair for entry in entries for pair in entry.types.items()):
        found.setdefault(name, set()).add(type)
    return {
        name: " or ".join(sorted(types - {"integer"} if types & {"double", "decimal"} else types))
        for name, types in found.items()
    }


@page(blueprint, "/topics/<name>/messages", is_sampled=False)
def messages(name: str) -> Response:
    topic, filter = find_topic(name), _filter()
    first_id, is_following = _first_id(topic), bool(request.args.get("follow"))
    start = choice("from", ("newest", "oldest", "offset", "time"))
    committed = _committed(topic)
    indexed, selected = _of_period(name, committed)
    ranges = _at_cursor(_from_start(name, selected, start))
    job = _listing(topic, filter, ranges, start)
    is_running, found = not job.is_done, job.found
    histogram = _histogram(topic, indexed, committed)
    is_drawing, bars = not histogram.is_done, histogram.bars
    detail = record_detail(topic, request.args["record"]) if request.args.get("record") else None
    kinds, shown = _columns(found.entries, detail is not None)
    data = {
        "topic": heading(topic),
        "records": found.entries,
        "columns": kinds,
        "types": _declared_types(found.entries),
        "times": {
            part: instant(request.args[part])
            for part in ("since", "until", "at")
            if request.args.get(part) and (part != "at" or start == "time")
        },
        "search": {
            "id": job.id,
            "is_running": is_running,
            "is_cancelled": job.is_cancelled,
            "error": None if job.error is None else str(job.error),
            "matches": found.matches,
            "scanned": found.scanned,
            "total": length(ranges),
            "skipped": job.skipped if isinstance(job, Follow) else None,
            "elapsed_ms": job.elapsed_ms,
            "warnings": [
                *_omissions(topic),
                *_time_warnings(histogram, selected, committed),
                *found.warnings,
            ],
            "next": here(cursor=_cursor(found.rest), record=None, topic_id=topic.topic_id)
            if length(found.rest) and not is_following
            else None,
        },
        "histogram": bars,
        "record": detail,
    }
    chart = None
    if bars is not None and not is_json():
        is_searched = bool(filter) and not (is_following or filter.period)
        before = length(selected) - length(ranges)
        lit = _lit(bars, found, before, is_searched, start != "newest")
        chart = charts.histogram(bars.start_ms, bars.step_ms, bars.counts, lit)
    pinned = None if is_following else _cursor(ranges)
    today = current_site().runtime.clock.wall_ms() // DAY_MS
    return render(
        "messages.html",
        data,
        is_live=is_running or is_drawing,
        poll_url=here(cursor=pinned, topic_id=first_id if is_following else topic.topic_id),
        topic_id=topic.topic_id,
        list_url=here(cursor=pinned, record=None, topic_id=topic.topic_id),
        shown=shown,
        filter=filter,
        statement=_statement(name, filter, found),
        start=start,
        is_following=is_following,
        is_drawing=is_drawing,
        has_dates=any(entry.timestamp // DAY_MS != today for entry in found.entries),
        chart=chart,
    )


def _first_id(topic: TopicSample) -> str:
    """Return the id that the topic had when the URL was made."""
    return request.args.get("topic_id") or topic.topic_id


def _omissions(topic: TopicSample) -> Iterator[str]:
    if _first_id(topic) != topic.topic_id:
        yield "The topic was deleted and recreated. These records are from the new topic."
    if offline := [
        str(partition.number) for partition in topic.partitions if partition.high_watermark is None
    ]:
        yield f"Partitions without a leader are not shown: {', '.join(offline[:20])}."
    if pending := sum(
        (partition.high_watermark or 0) - (partition.last_stable_offset or 0)
        for partition in topic.partitions
    ):
        yield f"The newest {pending:,} offsets are hidden until an open transaction ends."


def _time_warnings(histogram: Histogram, selected: Ranges, committed: Ranges) -> Iterator[str]:
    if histogram.is_unordered:
        yield "The records are not in time order, so there is no histogram, and each partition is listed by offset."
    if skipped := sum(committed[number][1] - end for number, (_, end) in selected.items()):
        yield f"The newest {skipped:,} offsets are far past this period, and were not searched for late records."


@action(blueprint, "/cancel", needs=None)
def cancel() -> str:
    current_site().jobs.cancel(request.form.get("job", ""))
    return back("/")


@blueprint.get("/topics/<name>/export")
def export_records(name: str) -> Response:
    site, topic, filter = current_site(), find_topic(name), _filter()
    kind = choice("format", ("jsonl", "csv"))
    layout = choice("layout", ("records", "fields") if kind == "csv" else ("records",))
    if topic.records is None:
        raise BadRequest("The export would be incomplete, because a partition has no leader.")
    selected = _between(name, _committed(topic), request.args.get("since", ""), "")
    ranges = _from_start(name, selected, choice("from", ("newest", "oldest", "offset", "time")))
    if len(site.exports) >= EXPORTS_MAX:
        raise TooManyRequests(f"{EXPORTS_MAX} exports are already running. Try again when one has finished.")

    def pieces() -> Generator[bytes]:
        cancellation = Cancellation()
        site.exports.add(cancellation)
        try:
            with Scanner(site.cluster, name, filter, cancellation) as scanner:
                scanner.scan({0: (0, 1)} if filter.where else {})  # report an invalid filter as an error page
                yield b""
                if layout == "fields":
                    yield from export.fields_as_csv(site.cluster, scanner, ranges)
                else:
                    rows = (
                        export.record_row(site.cluster, record) for record in export.matching(scanner, ranges)
                    )
                    yield from (export.as_csv if kind == "csv" else export.as_json_lines)(
                        export.COLUMNS, rows
                    )
                # Break off a download that may be incomplete.
                check_topics(site.cluster, {name: topic.topic_id})
        finally:
            site.exports.discard(cancellation)

    body = pieces()
    response = download(chain([next(body)], body), f"{name}.{kind}")
    response.call_on_close(body.close)
    return response
