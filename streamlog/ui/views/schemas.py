"""Schemas: subjects, their versions and differences, and a compatibility trial."""

from contextlib import suppress
from typing import Any, Final
lazy from difflib import unified_diff

import msgspec
from flask import Blueprint, Response, request

from streamlog.client.declarations.descriptions import description_of
from streamlog.errors import InvalidSchemaError, SchemaNotFoundError
from streamlog.ui.browsing.values import SCHEMA_FORMATS, highlighted
from streamlog.ui.formatting import visible
from streamlog.ui.views.pages import (
    action,
    choice,
    confirmed,
    current_site,
    integer,
    page,
    paged,
    render,
    url,
)
from streamlog.ui.views.topics import find_topic, heading
lazy from streamlog.client.schema_registry import RegisteredSchema

TEXT_CHARACTERS_MAX: Final = 100_000
DIFF_LINES_MAX: Final = 2_000
VERSIONS_SHOWN: Final = 12
TRIALS_MAX: Final = 10
LEVELS: Final = (
    *("BACKWARD", "BACKWARD_TRANSITIVE", "FORWARD", "FORWARD_TRANSITIVE", "FULL", "FULL_TRANSITIVE", "NONE"),
)

blueprint = Blueprint("schemas", __name__)


def _text(schema: RegisteredSchema) -> str:
    """Return a schema's text with one property on each line."""
    with suppress(ValueError, RecursionError):
        if schema.type != "PROTOBUF":
            return msgspec.json.format(schema.schema, indent=2)
    return schema.schema


def _described(schema: RegisteredSchema) -> dict[str, Any]:
    return {
        "subject": schema.subject,
        "version": schema.version,
        "id": schema.id,
        "type": schema.type,
        "format": SCHEMA_FORMATS[schema.type],
        "references": [reference._asdict() for reference in schema.references],
    }


def _pieces(schema: RegisteredSchema) -> list[tuple[str, str]]:
    text = visible(_text(schema), TEXT_CHARACTERS_MAX)
    return [("", text)] if schema.type == "PROTOBUF" else list(highlighted(text))


def differences(before: str, after: str) -> list[tuple[str, str]]:
    """Return the changed lines with some context, as pairs of "+", "-", " " or "@" (a gap) and the line."""
    old, new = before.splitlines(), after.splitlines()
    if max(len(old), len(new)) > DIFF_LINES_MAX:
        return [("@", f"Schemas with more than {DIFF_LINES_MAX:,} lines are not compared.")]
    lines = list(unified_diff(old, new, lineterm="", n=4))[3:]
    return [(line[0], "⋯" if line[0] == "@" else visible(line[1:], 400)) for line in lines]


@page(blueprint, "/schemas", is_sampled=False)
def subjects() -> Response:
    site, text = current_site(), request.args.get("q", "").strip().lower()
    registry, topics = site.cluster.schemas, site.sampler.partitions.result.topics
    names, paging = paged([name for name in registry.subjects() if text in name.lower()])
    rows = []
    for name in names:
        topic, _, part = name.rpartition("-")
        with suppress(SchemaNotFoundError):  # it was deleted in the meantime
            row = {**_described(registry.get(name)), "compatibility": registry.compatibility(name)}
            rows.append({**row, "topic": topic if part in ("key", "value") and topic in topics else None})
    return render("schemas.html", {"subjects": rows, "paging": paging}, is_live=False)


@page(blueprint, "/schema", is_sampled=False)
def subject() -> Response:
    site, name = current_site(), request.args.get("subject", "")
    registry = site.cluster.schemas
    versions = registry.versions(name)
    schema = registry.get(name, integer("version", 1) or versions[-1])
    earlier = [version for version in versions if version < (schema.version or 0)]
    against = integer("against", 1) or (earlier[-1] if earlier else None)
    at = versions.index(schema.version or versions[-1])
    trial = site.trials.get(request.args.get("trial", ""))
    data = {
        "schema": {**_described(schema), "text": schema.schema},
        "versions": versions,
        "compatibility": registry.compatibility(name),
        "against": against,
        "differences": None
        if against is None
        else differences(_text(registry.get(name, against)), _text(schema)),
        "trial": trial,
    }
    return render(
        "schema.html",
        data,
        is_live=False,
        pieces=_pieces(schema),
        near=versions[max(0, at - VERSIONS_SHOWN // 2) :][:VERSIONS_SHOWN],
        draft=_text(schema) if trial is None else trial["text"],
        levels=LEVELS,
    )


@page(blueprint, "/topics/<name>/schema", is_sampled=False)
def of_topic(name: str) -> Response:
    topic, registry = find_topic(name), current_site().cluster.schemas
    subjects = set(registry.subjects())
    found = [registry.get(subject) for subject in (f"{name}-value", f"{name}-key") if subject in subjects]
    holds = description_of(current_site().cluster, name, waits=False)
    data = {
        "topic": heading(topic),
        "holds": None if holds is None else holds.summary(),
        "schemas": [{**_described(schema), "text": schema.schema} for schema in found],
    }
    return render("topic_schema.html", data, is_live=False, pieces=[_pieces(schema) for schema in found])


def _draft() -> tuple[str, str, RegisteredSchema]:
    name = request.args.get("subject", "")
    return (
        name,
        request.form.get("schema", "").replace("\r\n", "\n"),
        current_site().cluster.schemas.get(name),
    )


@action(blueprint, "/schema/check", needs=None)
def check() -> str:
    site = current_site()
    name, text, latest = _draft()
    try:
        result = site.cluster.schemas.check(name, text, latest.type, latest.references)
        verdict = "Compatible" if result.is_compatible else "Not compatible"
        messages = [*result.messages, *result.warnings]
    except InvalidSchemaError as error:
        verdict, messages = "Invalid", [str(error)]
    trial_id = site.new_id()
    trial = {
        "verdict": verdict,
        "messages": [visible(message, 1_000) for message in messages[:50]],
        "text": text,
    }
    site.trials = dict([*site.trials.items(), (trial_id, trial)][-TRIALS_MAX:])
    return url("/schema", subject=name, trial=trial_id)


@action(blueprint, "/schema/register")
def register() -> str:
    name, text, latest = _draft()
    with current_site().changing() as cluster:
        version = cluster.schemas.register(name, text, latest.type, latest.references).version
    return confirmed(f"The schema is version {version}.", url("/schema", subject=name, version=version))


@action(blueprint, "/schema/compatibility")
def set_level() -> str:
    name, level = request.args.get("subject", ""), choice("level", LEVELS)
    with current_site().changing() as cluster:
        cluster.schemas.set_compatibility(level, name)
    return confirmed(f"Set the compatibility level to {level}.", url("/schema", subject=name))
