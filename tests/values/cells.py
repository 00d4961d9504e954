"""Check one cell of the table: a type, in a format, along a path."""

import logging
import os
import re
import warnings
from base64 import b64decode
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from math import isfinite
from pathlib import Path
from typing import Any
from unittest import mock
from uuid import UUID

import streamlog
from streamlog.errors import StreamlogError
from tests.connectors.http_server import serving
from tests.ui.consoles import client_of
from tests.values.inexact import INEXACT
from tests.values.logical_types import Stored
from tests.values.oracles import Oracles, Sample, from_json
from tests.values.paths import JSON, KEY_TEXT, MESSAGES, PATHS, SINKS, Bench, CommandError, Row

PARSERS = {
    UUID: UUID,
    bytes: lambda text: b64decode(text, validate=True),
    date: date.fromisoformat,
    time: time.fromisoformat,
    datetime: lambda text: datetime.fromisoformat(text.replace("Z", "+00:00")),
    Decimal: Decimal,
    float: float,
}


@contextmanager
def bench_in(folder: Path) -> Iterator[Bench]:
    """Start an empty cluster, its console, and a server that accepts documents and webhooks."""
    with (
        mock.patch.dict(os.environ, NO_PROXY="127.0.0.1", no_proxy="127.0.0.1"),
        streamlog.open(folder / "data", sync="off") as cluster,
        streamlog.open(folder / "shared", sync="off", shared=True) as shared,
        client_of(cluster) as console,
        serving(lambda request: (200, {}, b'{"errors":false}')) as server,
    ):
        yield Bench(cluster, folder, Oracles(cluster), Oracles(shared), console, server)


def is_exact(found: Any, sent: Any, forms: frozenset[Any]) -> bool:
    """Return whether a value is the one that was sent. `forms` has the types that may have become text."""
    kind = int if type(sent) is Stored else type(sent)
    if sent is None:
        return found is None or (found == "" and "empty" in forms)
    is_text = kind in forms or (kind is float and not isfinite(sent) and "non-finite" in forms)
    if "quoted" in forms and isinstance(found, str) and re.fullmatch(r'"[^"]*"', found):
        return is_exact(from_json(found), sent, forms - {"quoted"})
    if isinstance(found, str) and is_text:
        try:
            found = PARSERS.get(kind, from_json)(found)
        except ValueError, ArithmeticError:
            return False
        forms = JSON if kind in (dict, list) else forms
    if kind is dict and isinstance(found, dict) and "sparse" in forms:
        found = {name: item for name, item in found.items() if item is not None}
    if kind is dict:
        return (
            isinstance(found, dict)
            and found.keys() == sent.keys()
            and all(is_exact(found[name], sent[name], forms) for name in sent)
        )
    if kind is list:
        return (
            type(found) is list
            and len(found) == len(sent)
            and all(map(is_exact, found, sent, [forms] * len(sent)))
        )
    if kind in (int, float, Decimal) and type(found) in (int, float, Decimal):
        if kind is float and type(found) is not int:
            return repr(float(found)) == repr(sent)
        return found == sent or (kind is Decimal and Decimal(str(found)) == sent)
    if kind is datetime and "naive" in forms and isinstance(found, datetime) and not found.utcoffset():
        return found.replace(tzinfo=None) == sent.replace(tzinfo=None)
    if kind is time and isinstance(found, timedelta):  # PyMySQL's TIME
        found = (datetime.min + found).time()
    return found == sent and (type(found) is kind or (kind is bool and "bit" in forms))


def _forms(forms: frozenset[Any], sample: Sample, effects: set[str]) -> frozenset[Any]:
    if sample.format == "json_schema":  # its dates, times and bytes are strings to begin with
        forms |= JSON
    if sample.type in forms:
        forms |= {type(sample.values[0]), "quoted"}
    return forms | KEY_TEXT if "text" in effects else forms


def wrong_parts(row: Row, sample: Sample, path: str, effects: set[str]) -> Iterator[str]:
    """Describe the parts of a row that are not exact."""
    route, sent = PATHS[path], sample.values[row.id]
    if row.key is not ...:
        key, forms = row.key, _forms(route.keys, sample, effects)
        if isinstance(key, str) and (dict in forms or sample.format == "json") and not sample.has_bare_keys:
            key, forms = from_json(key), JSON | (forms & {"naive"})
        is_complete = sample.has_bare_keys or key.get("zone") in ("", None)
        if not is_complete or not is_exact(key if sample.has_bare_keys else key["k"], sent, forms):
            yield f"record {row.id} has the key {key!r}"
    if row.fields is not ...:
        if not is_exact(row.fields.get("v"), sent, _forms(route.values, sample, effects)):
            yield f"record {row.id} has the value {row.fields.get('v')!r}"
        defaults = [""] if route.resolves and sample.format != "json" else ["", None]
        if "id" in row.fields and row.fields.get("note") not in (
            ["new"] if sample.is_new(row.id) else defaults
        ):
            yield f"record {row.id} has the note {row.fields.get('note')!r}"


@contextmanager
def _collecting(report: Callable[[str], None]) -> Iterator[None]:
    """Pass streamlog's logged warnings, and those of the `warnings` module, to a function."""
    logger, handler = logging.getLogger("streamlog"), logging.Handler(logging.WARNING)
    handler.emit = lambda record: report(record.getMessage())
    logger.addHandler(handler)
    try:
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")
            warnings.simplefilter("always", UserWarning)
            warnings.showwarning = lambda message, *_: report(str(message))
            yield
    finally:
        logger.removeHandler(handler)


def outcomes(bench: Bench, samples: list[Sample], path: str) -> list[tuple[list[Row] | None, list[str]]]:
    """Return the rows that arrive from each sample, or None after an error, and its errors and warnings."""
    for sample in samples:
        if sample.topic not in bench.cluster.topics:
            bench.oracles.write(sample)
    started: list[list[str]] = []

    def outcome(sample: Sample) -> tuple[list[Row] | None, list[str]]:
        MESSAGES.set(messages := [])
        started.append(messages)
        try:
            return PATHS[path].follow(bench, sample), messages
        except (StreamlogError, CommandError) as error:
            return None, [str(error)]

    # Sinks mostly wait, so they run concurrently. Their threads inherit MESSAGES, unlike those of SQL queries.
    with (
        _collecting(lambda message: MESSAGES.get(started[-1]).append(message)),
        ThreadPoolExecutor(32) as pool,
    ):
        return list((pool.map if path in SINKS else map)(outcome, samples))


def faults(sample: Sample, path: str, rows: list[Row] | None, messages: list[str]) -> Iterator[str]:
    """Describe how an outcome differs from an exact one, or from the cell's entries in `INEXACT`."""
    entries = [entry for entry in INEXACT if entry.covers(sample, path)]
    effects, lost = {entry.effect for entry in entries}, [value for entry in entries for value in entry.lost]
    entries = [entry for entry in entries if entry.message]
    for message in messages:
        if not any(entry.message in message for entry in entries):
            yield f"unexpected message: {message}"
    for entry in entries:
        if not any(entry.message in message for message in messages):
            yield f"no message with {entry.message!r}"
    if rows is None or "error" in effects:
        yield from [] if rows is None and "error" in effects else [f"the rows are {rows}"]
        return
    for row in rows:
        yield from wrong_parts(row, sample, path, effects)
    found = [row.id for row in rows]
    wanted = [id for id, value in enumerate(sample.values) if value not in lost]
    if PATHS[path].is_by_key:  # either record of the repeated key may be the one that remains
        groups = list(map(sample.values.index, sample.values))
        found, wanted = [groups[id] for id in found], {groups[id] for id in wanted}
    if sorted(set(found) if "spelling" in effects else found) != sorted(wanted):
        yield f"the records {sorted(found)} arrived instead of {sorted(wanted)}"


def check(bench: Bench, samples: list[Sample], path: str) -> None:
    """Assert that each sample's cell is as the table says."""
    found = {
        sample.topic: problems
        for sample, outcome in zip(samples, outcomes(bench, samples, path), strict=True)
        if (problems := list(faults(sample, path, *outcome)))
    }
    assert not found, "\n".join(f"{topic}: {problems!s:.600}" for topic, problems in found.items())
