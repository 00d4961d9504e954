"""Single records: their details, their download, and the form that produces or edits one."""

import re
from contextlib import suppress
from typing import Any, Final

import msgspec
from flask import Blueprint, Response, request
from werkzeug.exceptions import BadRequest, NotFound

from streamlog import Cluster, Record
from streamlog.client.declarations.descriptions import declarations_of
from streamlog.client.declarations.typed_input import TypedInput
from streamlog.client.services.internals import internal_producer
from streamlog.connectors.running.resending import resend_corrected
from streamlog.errors import OffsetOutOfRangeError, StreamlogError
from streamlog.ui.browsing import values
from streamlog.ui.browsing.descriptions import recent_description
from streamlog.ui.browsing.failures import failure_of
from streamlog.ui.browsing.values import Value, decode, decode_plain, preview
from streamlog.ui.formatting import size, visible
from streamlog.ui.sampling.contents import traceback_of
from streamlog.ui.sampling.partitions import TopicSample
from streamlog.ui.views.pages import (
    action,
    changing,
    choice,
    confirmed,
    current_site,
    download,
    integer,
    page,
    render,
    url,
)
from streamlog.ui.views.topics import check_online, find_topic, heading
from streamlog.values.branches import TAG, without_tags
from streamlog.values.described_values import from_text

HEADERS_MAX: Final = 100
EDITED_BYTES_MAX: Final = 1_000_000
KEY_BYTES_MAX: Final = 1_000
"""The longest key that fits in the URL of a search for the same key."""
SEND_MS: Final = 10_000
FORMATS: Final = ("text", "json", "hex", "null", "schema")
OWN_SCHEMA: Final = "schema:"
"""The prefix of the format that uses the schema of a record, whose position follows."""
_ID_BYTES, _GUID_BYTES = 5, 17
"""The sizes of the two prefixes that identify a schema."""
_POSITION: Final = re.compile(r"(\d{1,9})@(\d{1,18})")

blueprint = Blueprint("records", __name__)


def find_record(topic: TopicSample, position: str) -> Record:
    """Return the record at a position such as 2@100, or raise NotFound."""
    found = _POSITION.fullmatch(position)
    if found is None:
        raise BadRequest(
            f"Invalid record {position[:50]!r}: expected a partition and an offset, such as 2@100."
        )
    number, offset = int(found[1]), int(found[2])
    check_online(topic, number)
    with suppress(OffsetOutOfRangeError):
        for record in (
            current_site()
            .cluster.topic(topic.name)[number]
            .read(offset, 1, isolation_level="read_uncommitted")
        ):
            if record.offset == offset:
                return record
    raise NotFound(f"{topic.name}-{number} has no record at offset {offset}. It may have been deleted.")


def _described(value: Value, subject: str) -> dict[str, Any]:
    text, is_truncated = values.full_text(value)
    is_hex = value.format == "Binary" or choice("view", ("decoded", "hex")) == "hex"
    if is_hex and value.raw:
        text, is_truncated = "\n".join(values.hex_lines(value.raw)), len(value.raw) > values.HEX_BYTES_MAX
    return {
        "format": value.format,
        "size_bytes": None if value.raw is None else len(value.raw),
        "pieces": list(values.highlighted(text)) if value.json and not is_hex else [("", text)],
        "is_hex": is_hex,
        "is_truncated": is_truncated,
        "problem": value.problem,
        "schema": None if value.schema_id is None else _schema(value.schema_id, subject),
    }


def _schema(schema_id: int, subject: str) -> dict[str, Any]:
    schemas = current_site().cluster.schemas
    with suppress(StreamlogError):
        schema = schemas.by_id(schema_id)
        version = schemas.lookup(subject, schema.schema, schema.type, schema.references).version
        return {"id": schema_id, "subject": subject, "version": version}
    return {"id": schema_id, "subject": None, "version": None}


def record_parts(record: Record) -> dict[str, Any]:
    """Describe the key, value and headers of a record in full."""
    cluster = current_site().cluster
    return {
        "key": _described(decode(cluster, record, is_key=True), f"{record.topic}-key"),
        "value": _described(decode(cluster, record), f"{record.topic}-value"),
        "headers": [
            (visible(name, 80), None if value is None else preview(decode_plain(value), 400))
            for name, value in record.headers[:HEADERS_MAX]
        ],
    }


def record_detail(topic: TopicSample, position: str) -> dict[str, Any]:
    """Describe one record. If it has been deleted, the result has only `position` and `missing`."""
    site = current_site()
    try:
        record = find_record(topic, position)
    except NotFound as error:
        return {"position": position, "missing": error.description}
    committed = [
        group.name
        for group in site.sampler.groups.result.values()
        if topic.name in group.topics
        for partition in group.partitions
        if (partition.topic, partition.partition) == (topic.name, record.partition)
        and (partition.committed or 0) > record.offset
    ]
    has_short_key = record.key is not None and len(record.key) <= KEY_BYTES_MAX
    return {
        "position": position,
        "missing": None,
        "timestamp": record.timestamp,
        **record_parts(record),
        "key_hex": f"0x{record.key.hex()}" if has_short_key else None,
        "header_count": len(record.headers),
        "traceback": traceback_of(record),
        "committed_by": committed,
        "failure": failure_of(site.sampler.queues, record),
    }


@blueprint.get("/topics/<name>/download")
def download_part(name: str) -> Response:
    record, part = (
        find_record(find_topic(name), request.args.get("record", "")),
        choice("part", ("value", "key")),
    )
    content = getattr(record, part)
    if content is None:
        raise NotFound(f"The record has no {part}.")
    return download(content, f"{name}-{record.partition}-{record.offset}.{part}")


# -- producing -----------------------------------------------------------------------------------------------


def _editable(value: Value, position: str) -> tuple[str, str]:
    """Return a key or value as form text and its format, such that sending it unchanged loses nothing."""
    if value.raw is None:
        return "", "null"
    if len(value.raw) > EDITED_BYTES_MAX:
        raise BadRequest(f"Keys and values above {size(EDITED_BYTES_MAX)} cannot be edited.")
    if value.schema_id is not None and value.json is not None:
        return msgspec.json.format(value.json, indent=2).decode(), f"{OWN_SCHEMA}{position}"
    if (
        value.format in ("Binary", *values.DESCRIBED_FORMATS.values())
        or value.schema_id is not None
        or b"\r" in value.raw
    ):  # forms change line endings
        return value.raw.hex(" "), "hex"
    return value.raw.decode(), "json" if value.format == "JSON" else "text"


def _header_line(name: str, value: bytes | None) -> str:
    if value is not None and "=" not in name and name[:1] != "[":
        line = f"{name}={value.decode(errors='surrogateescape')}"
        if line.isprintable():
            return line
    return msgspec.json.encode([name, None if value is None else value.hex()]).decode()


@page(blueprint, "/topics/<name>/produce", is_sampled=False)
def produce_form(name: str) -> Response:
    site, topic = current_site(), find_topic(name)
    record = find_record(topic, request.args["record"]) if request.args.get("record") else None
    if record is not None and (failure := failure_of(site.sampler.queues, record)):
        record = failure.original(record)
    else:
        failure = None
    target = name if record is None else record.topic
    subjects = {
        part: f"{target}-{part}" in site.sampler.components.result.subjects for part in ("key", "value")
    }
    form: dict[str, Any] = {
        "partition": None,
        "key": ("", "null"),
        "value": ("", "schema" if subjects["value"] else "text"),
        "headers": "",
        "messages": {},
    }
    if record is not None:
        for part in subjects:
            value = decode(site.cluster, record, is_key=part == "key")
            form[part], form["messages"][part] = _editable(value, request.args["record"]), value.message
        lines = [_header_line(*header) for header in record.headers]
        form.update(partition=record.partition, headers="\n".join(lines))
    data = {"topic": heading(topic), "form": form, "subjects": subjects, "failure": failure}
    return render("produce.html", data, is_live=False)


def _like(cluster: Cluster, record: Record, part: str, text: str) -> bytes:
    """Encode JSON with the schema of a record's key or value. If it is unchanged, return the record's bytes."""
    raw: bytes = getattr(record, part)
    decoded = cluster.schemas.decode(record, key=part == "key")
    if decoded is None:
        raise BadRequest(f"The {part} of the original record has no registered schema.")
    has_lost_tags = decoded.schema.type == "AVRO" and f'"{TAG}"' not in text
    original = without_tags(decoded.json) if has_lost_tags else decoded.json
    with suppress(ValueError, RecursionError):  # the encoder reports invalid JSON
        if msgspec.json.format(text.encode(), indent=-1) == msgspec.json.format(original, indent=-1):
            return raw
    found = _schema(decoded.schema.id, f"{record.topic}-{part}")
    if found["subject"] is None:
        raise BadRequest(
            f"The {part}'s schema is not a version of {record.topic}-{part}. Choose another format."
        )
    encode = cluster.schemas.json_encoder(found["subject"], found["version"], message=decoded.message)
    edited, unedited = (encode(data)[_ID_BYTES:] for data in (text, original))
    header = dict(record.headers).get(f"__{part}_schema_id") or b""
    framed = header + raw
    start = _GUID_BYTES if framed[0] else _ID_BYTES
    # Maps have no fixed order.
    if decoded.schema.type != "JSON" and sorted(unedited) != sorted(framed[start:]):
        raise BadRequest(
            f"The {part} has data that its JSON does not show, such as the branch of a union, so editing it "
            "could change other fields. To send it anyway, choose the format that uses the latest schema."
        )
    return (framed[:start] + edited)[len(header) :]


def _encoded(cluster: Cluster, topic: str, part: str, original: Record | None) -> bytes | None:
    """Encode the form's key or value for a topic. `original` is the failed record, if the form corrects one."""
    text, kind = request.form.get(part, "").replace("\r\n", "\n"), request.form.get(f"{part}_format", "")
    if kind.startswith(OWN_SCHEMA):
        record = original or find_record(find_topic(topic), kind.removeprefix(OWN_SCHEMA))
        return _like(cluster, record, part, text)
    kind = choice(f"{part}_format", FORMATS)
    if part == "key" and not text and "key_format" not in request.form:
        return None
    if kind == "null":
        if text.strip():
            raise BadRequest(f"The {part} is not empty, but its format is null. Choose a format or clear it.")
        return None
    if kind == "schema":
        message = request.form.get(f"{part}_message") or None
        return cluster.schemas.json_encoder(f"{topic}-{part}", message=message)(text)
    try:
        if kind == "json":
            msgspec.json.decode(text, type=msgspec.Raw)
        if kind == "hex":
            return bytes.fromhex(text)
    except (ValueError, RecursionError) as error:
        raise BadRequest(
            f"The {part} is not valid {'hexadecimal' if kind == 'hex' else 'JSON'}: {error}"
        ) from None
    encoding = getattr(recent_description(cluster, topic), part)
    try:
        if declarations := declarations_of(cluster, topic):
            return TypedInput(topic, declarations, is_key=part == "key").converted(text.encode())
        if encoding is None or encoding.format not in values.DESCRIBED_FORMATS:
            return text.encode()
        return from_text(text.encode(), encoding, is_key=part == "key")
    except ValueError as error:
        raise BadRequest(f"The {part} is not valid: {error}") from None


def _header(line: str) -> tuple[str, bytes | None]:
    try:
        if line.startswith("["):
            name, digits = msgspec.json.decode(line, type=tuple[str, str | None])
            return name, None if digits is None else bytes.fromhex(digits)
        name, text = line.split("=", 1)
    except ValueError:
        raise BadRequest(
            f'Invalid header {line[:50]!r}: expected name=value, or ["name", "hex digits"].'
        ) from None
    return name, text.encode()


def _form_record(topic: str, original: Record | None = None) -> Record:
    """Return the key, value and headers of the form, encoded for a topic."""
    key, value = (_encoded(current_site().cluster, topic, part, original) for part in ("key", "value"))
    headers = [_header(line) for line in re.split(r"\r?\n", request.form.get("headers", "")) if line.strip()]
    replaced = [
        f"__{part}_schema_id" for part in ("key", "value") if request.form.get(f"{part}_format") == "schema"
    ]
    return Record(
        topic, key=key, value=value, headers=tuple(one for one in headers if one[0] not in replaced)
    )


def _correct(letter: Record) -> str:
    """Send the form's record in place of a dead letter's original, and resolve the letter in the same transaction."""
    site = current_site()
    if (failure := failure_of(site.sampler.queues, letter)) is None:
        raise BadRequest("Nothing was sent, because the topic of the failed record does not exist.")
    edited = _form_record(failure.topic, failure.original(letter))

    def correct(original: Record) -> Record:
        partition = original.partition if edited.key == original.key else -1  # another key chooses its own
        return msgspec.structs.replace(edited, partition=partition, timestamp=original.timestamp)

    with changing(letter.topic) as cluster:
        resent = resend_corrected(cluster, letter.topic, (letter.partition, letter.offset), correct)
    if resent.skipped:
        raise BadRequest(
            f"Nothing was sent: the failed record is obsolete, or its queue no longer reads {failure.topic}."
        )
    if not resent.topics:
        raise BadRequest("Nothing was sent, because this failure has already been retried or discarded.")
    site.sampler.refresh(site.sampler.partitions, site.sampler.queues, site.sampler.contents)
    if failure.queue is None:
        return confirmed(
            f"Sent the corrected record to {failure.topic}.", url(f"/topics/{failure.topic}/messages")
        )
    text = f"Enqueued the corrected job in place of {visible(failure.name or '', 280)}."
    return confirmed(text, url("/queue", name=failure.queue))


@action(blueprint, "/topics/<name>/produce")
def produce(name: str) -> str:
    topic, number = find_topic(name), integer("partition")
    if "letter" in request.form:
        return _correct(find_record(topic, request.form["letter"]))
    if number is not None:
        check_online(topic, number)
    record = _form_record(name)
    timeouts = {"max_block_ms": SEND_MS, "request_timeout_ms": SEND_MS // 2, "delivery_timeout_ms": SEND_MS}
    with (
        changing(name) as cluster,
        internal_producer(cluster, timeouts, client_id="streamlog-ui") as producer,
    ):
        sent = producer.send(name, record.value, record.key, record.headers, number).result()
    position = f"{sent.partition}@{sent.offset}"
    return confirmed(f"Sent {name}-{position}.", url(f"/topics/{name}/messages", record=position))
