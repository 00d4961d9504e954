"""Index topics in OpenSearch or Elasticsearch.

    value b'{"n":1}', key b"7"  -->  {"index":{"_index":"orders","_id":"7"}}
                                     {"@timestamp":"2026-05-01T12:00:00.000Z","n":1}
    value b"GET / 200", no key  -->  {"create":{"_index":"lines","_id":"lines-0-TOPIC-17"}}
                                     {"@timestamp":"...","message":"GET / 200","log.file.path":"logs/app.log"}

JSON objects are validated and passed through without being decoded into Python objects, except that the cells
of CSV rows are converted to their column types. Any other value becomes the `message` field of a document,
and the record's headers become additional fields. The field names match Filebeat's, so existing Kibana and
OpenSearch Dashboards setups work.

Invariants:
 1. Writes are idempotent. For records with a key the last one wins, so no document version is needed
    (versions would be offsets, which restart when a topic is recreated). Without a key, the document ID is
    built from the record's partition, its offset and part of the topic ID, and an existing document is left
    unchanged.
 2. Each document is a single line, so a value cannot inject bulk actions.
 3. A rejected document rejects exactly one record. Index and server errors are never attributed to a record.

Source: the `_bulk` API of OpenSearch 3 and Elasticsearch 8, which returns results in document order.
"""

import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from datetime import UTC
from itertools import chain, repeat
from typing import Any, Final
lazy from urllib.parse import unquote

import msgspec

from streamlog.connectors.running.refusals import Refusal, Refused
from streamlog.connectors.running.sink import Repeated
from streamlog.connectors.servers.http_client import AwayError, HttpClient, HttpSink
from streamlog.dates import datetime
from streamlog.errors import ConnectorError
from streamlog.files.column_types import types_of
from streamlog.record import Headers, Record
lazy from streamlog.connectors.running.schema_headers import (
    SCHEMA_HEADERS,
    key_schema,
    key_spellings,
    value_schema,
)

BODY_BYTES_MAX: Final = 5_000_000
"""The request size limit. Servers accept 100 MB, but some hosted services accept only 10 MB."""
ID_BYTES_MAX: Final = 512
TOPIC_INDEX: Final = "{topic}"
"""Selects the default index in a URL whose path has a prefix."""
URL_ESCAPE: Final = re.compile(
    r"%%|%[2-7][0-9a-f]|(%c[2-9a-f]|%d[0-9a-f]|(%e[0-9a-f]|%f[0-4]%[89ab][0-9a-f])%[89ab][0-9a-f])%[89ab][0-9a-f]",
    re.IGNORECASE,
)
"""Matches `%%` or one percent-encoded UTF-8 character, but not a date pattern such as the `%d` in `%d01`."""
RESPONSE_FILTER: Final = "filter_path=errors,ingest_took,error.reason,items.*.status,items.*.error.*"
DOCUMENT_ERRORS: Final = frozenset(
    {
        *("document_parsing_exception", "mapper_parsing_exception", "strict_dynamic_mapping_exception"),
        *("json_parse_exception", "not_x_content_exception", "x_content_parse_exception", "parse_exception"),
        *("mapper_exception", "number_format_exception", "illegal_argument_exception"),
        *("script_exception", "timestamp_error"),
    }
)
"""The error types that a document can cause. Any other error is the fault of the index or the server."""
PROCESSOR_ERRORS: Final = frozenset({"fail_processor_exception", "find_match"})
"""The error types of an ingest pipeline's `fail` and `dissect` processors. Their status is 500."""
JAVA_ERRORS: Final = re.compile(
    r"(class_cast|null_pointer|\w*index_out_of_bounds|arithmetic|date_time\w*|json_\w+|no_such_element"
    r"|unsupported_operation|runtime)_exception"
)
"""Matches the general error types, also with status 500, that other processors throw for unexpected values."""
SETUP_ERROR: Final = re.compile(
    r"pipeline with id \[|no write index is defined|only write ops with an op_type|failed to parse mapping"
    r"|alias \[[^]]*\] has more than one|compile error|there are no ingest nodes|routing is required"
    r"|(index )?template \[|pipeline processor configured for non-existent|cycle detected for pipeline",
    re.IGNORECASE,
)
"""Matches the start of reasons that have one of those types, but apply to every document."""
TRANSIENT_ERRORS: Final = frozenset({"cluster_block_exception", "index_closed_exception"})
"""Errors from an index that temporarily rejects writes, for example because the disk is full."""
SHARD_LIMIT: Final = re.compile(r"(Validation Failed: \d+: )?this action would add \[\d+\]")
NO_ERRORS: Final = re.compile(rb'{("ingest_took":\d+,)?"errors":false')
NDJSON: Final = {"content-type": "application/x-ndjson"}
FILE: Final = {"file": "log.file.path"}
"""Maps the header set by the `files` source to Filebeat's field name."""


class _Document(msgspec.Struct, gc=False):
    """The only field that is read from a JSON object. Decoding still validates the whole object."""

    timestamp: msgspec.Raw | msgspec.UnsetType = msgspec.field(default=msgspec.UNSET, name="@timestamp")


class _Cause(msgspec.Struct):
    reason: str | None = None


class _Error(msgspec.Struct):
    type: str = ""
    reason: str | None = None
    caused_by: _Cause | None = None

    def __str__(self) -> str:
        reasons = [self.reason, self.caused_by and self.caused_by.reason]
        return ": ".join(reason.partition("\n")[0] for reason in reasons if reason) or self.type


class _Item(msgspec.Struct):
    status: int
    error: _Error | None = None


class _Response(msgspec.Struct):
    items: list[dict[str, _Item]]
    ingest_took: int | None = None
    """Present if an ingest pipeline has run, which may be the default one of the index."""


_decode_document = msgspec.json.Decoder(_Document).decode
_decode_object = msgspec.json.Decoder(dict[str, Any]).decode
_encode_typed = msgspec.json.Encoder(decimal_format="number").encode
_decode_response = msgspec.json.Decoder(_Response).decode

MILLISECONDS: Final = [b'%03dZ",' % ms for ms in range(1000)]
OBJECT_STARTS: Final = b"{ \t\r\n"
"""The bytes that a JSON object can start with."""
QUOTE: Final = ord('"')
DELETE: Final = b'{"delete":{"_index":%b,"_id":%b}}\n'
NO_FIELDS: Final = b"}"


def search(
    url: str,
    *,
    key_ignore: bool | None = None,
    timestamp: bool = True,
    compression: bool = False,
    headers: Mapping[str, str] | None = None,
    append: bool = False,
    ssl_ca_location: str | None = None,
    ssl_certificate_location: str | None = None,
    ssl_key_location: str | None = None,
) -> SearchSink:
    """Create a sink that indexes records in OpenSearch or Elasticsearch.

    The sink writes one document per key, or one per record for records without a key.

    Args:
        url: `https://user:password@host:9200/INDEX`. The index name may contain a date pattern, such as
            `logs-%Y.%m.%d`, and defaults to the topic name. After a path prefix, write that default as
            `{topic}`. A query string such as `?pipeline=NAME` is passed to the server.
        key_ignore: Whether to write one document per record even if it has a key. Data streams require this
            for records with keys. The default is `True` for event stores and declared topics of events.
            For tables it is `False`. Otherwise the sink stops before a record replaces another, or if the
            index name has a date.
        timestamp: Whether to add the record's timestamp to documents that have no `@timestamp`.
        compression: Whether to compress requests with gzip, which helps with distant servers.
        headers: Extra request headers, such as `{"Authorization": "ApiKey ..."}`.
        append: Whether the index is meant to keep the records of a topic that was deleted and created again.
            Otherwise the sink stops.
        ssl_ca_location: The file with the CA certificates that verify the server.
        ssl_certificate_location: The client certificate file.
        ssl_key_location: The client's private key file.

    Raises:
        ConfigError: `url` or a header is invalid, or urllib3 is not installed.
    """
    place, mark, query = url.partition("?")
    place = place.rstrip("/")
    server, _, index = place.rpartition("/")
    if server.endswith("/"):  # the slash belongs to "http://", so the URL has no path
        server, index = place, ""
    index = URL_ESCAPE.sub(lambda match: unquote(match[0]), index)
    client = HttpClient(
        server + mark + query,
        headers,
        compression=compression,
        ssl_ca_location=ssl_ca_location,
        ssl_certificate_location=ssl_certificate_location,
        ssl_key_location=ssl_key_location,
    )
    return SearchSink(client, "" if index == TOPIC_INDEX else index, key_ignore, timestamp, append)


class SearchSink(HttpSink):
    """A sink that writes records as documents."""

    records_max = 5_000
    reads = "json"

    def __init__(
        self, client: HttpClient, index: str, key_ignore: bool | None, timestamp: bool, append: bool
    ) -> None:
        self._client = client
        self.checks_topic_ids = True
        self.appends = append
        self._index = index
        self._key_ignore = key_ignore
        self.keeps_rows = not (append or key_ignore)
        self.stores_keys_as_text = not key_ignore
        self.may_replace_events = key_ignore is None
        self._timestamp = timestamp
        path, _, query = client.target.partition("?")
        self._target = f"{path.rstrip('/')}/_bulk?{RESPONSE_FILTER}" + (f"&{query}" if query else "")
        self._names_pipeline = "&pipeline=" in self._target
        self._second: int | None = None
        self._place = self._topic = ""
        """The partition and topic that the cached fragments below belong to."""
        self._index_json = self._create = self._time = b""
        self._headers: Headers = ()
        self._headers_json = b""

    def write_from(self, records: list[Record], places: list[str]) -> None:
        refused: list[Refusal] = []
        self._write(records, places, refused)
        if refused:
            raise Refused(refused)

    def row_fields(self, record: Record) -> list[str] | None:
        return None if self._ignores_key(record) or "%" in self._index else []

    def replacing(self, records: list[Record], repeated: Repeated) -> Iterator[tuple[Record, str]]:
        remedy = (
            "To keep every record, write to a new index with --key-ignore (key_ignore=True). For one document "
            "per key, pass --no-key-ignore (key_ignore=False)"
        )
        keyed = [record for record in records if not self._ignores_key(record)]
        for record in repeated(keyed, lambda record: self._index or record.topic) if keyed else ():
            yield record, remedy

    # -- documents -------------------------------------------------------------------------------------------

    def _ignores_key(self, record: Record) -> bool:
        """Return whether a record gets a document of its own."""
        if record.key is None or self._key_ignore:
            return True
        return self._key_ignore is None and record.value is not None and key_schema(record).is_of_event

    def _line(self, record: Record, place: str) -> bytes:
        """Return the bulk action line and the document for a record."""
        timestamp, key, value = record.timestamp, record.key, record.value
        second = timestamp // 1000
        if second != self._second or place != self._place or record.topic != self._topic:
            self._cache_fragments(second, place, record.topic)
        ms = MILLISECONDS[timestamp % 1000]
        if (
            record.headers
            and (types := types_of(record.headers))
            and (not types.is_native or value_schema(record))
        ):
            with suppress(msgspec.DecodeError, RecursionError):  # a transform may have replaced the value
                value = value and _encode_typed(types.convert(_decode_object(value)))
        if key is None and self._timestamp and value and value[:2] == b'{"' and value.find(b"\n") < 0:
            try:
                if _decode_document(value).timestamp is msgspec.UNSET:  # fast path for most records
                    return b'%b%d"}}\n%b%b%b\n' % (self._create, record.offset, self._time, ms, value[1:])
            except msgspec.DecodeError, RecursionError:
                pass
        fields, has_time = self._fields(record, value)
        if key is not None and self._key_ignore is None and self._ignores_key(record):
            fields = _with_key(fields, key_spellings(record)[0])
        time = b"{" if has_time or not self._timestamp else self._time + ms
        if fields == NO_FIELDS:
            time = time.rstrip(b",")
        if self._ignores_key(record):
            return b'%b%d"}}\n%b%b\n' % (self._create, record.offset, time, fields)
        if not 0 < len(key) <= ID_BYTES_MAX:
            raise ValueError(f"the key has {len(key)} bytes, but a document ID must have 1 to {ID_BYTES_MAX}")
        if self._key_ignore is None and "%" in self._index.replace("%%", ""):
            raise ConnectorError(
                f"the name of index {self._index} has a date, so a record would not replace or delete its key's "
                "document of another date. Remove the date, or pass --key-ignore (key_ignore=True) to keep every "
                "record, or --no-key-ignore (key_ignore=False) for one document per key and date"
            )
        name, *others = map(msgspec.json.encode, key_spellings(record))
        if record.value is None:
            line = DELETE % (self._index_json, name)
        else:
            line = b'{"index":{"_index":%b,"_id":%b}}\n%b%b\n' % (self._index_json, name, time, fields)
        for other in others:  # the same key in another version of its schema, or in quotes
            line += DELETE % (self._index_json, other)
        return line

    def _cache_fragments(self, second: int, place: str, topic: str) -> None:
        """Cache the fragments shared by records from the same partition and second."""
        try:
            time = datetime.fromtimestamp(second, UTC)
        except (OverflowError, OSError) as error:
            raise ValueError(f"timestamp {second}000 is out of range") from error
        self._second, self._place, self._topic = second, place, topic
        self._index_json = msgspec.json.encode(time.strftime(self._index) or topic.lower())
        self._create = b'{"create":{"_index":%b,"_id":"%b-' % (self._index_json, place.encode())
        self._time = time.strftime('{"@timestamp":"%Y-%m-%dT%H:%M:%S.').encode()

    def _fields(self, record: Record, value: bytes | None) -> tuple[bytes, bool]:
        """Return a document's bytes after the opening `{`, and whether it has an `@timestamp`."""
        if value and value[0] in OBJECT_STARTS:
            try:
                has_time = _decode_document(value).timestamp is not msgspec.UNSET
            except msgspec.DecodeError, RecursionError:
                pass  # not JSON, although it starts like an object
            else:
                if value.find(b"\n") >= 0:
                    value = value.replace(b"\n", b" ")  # safe: newlines inside JSON strings are escaped
                return value[1:] if value[1] == QUOTE else value.strip()[1:].lstrip(), has_time
        if record.headers != self._headers:
            self._headers = record.headers
            fields = {
                FILE.get(name, name): _text(content)
                for name, content in record.headers
                if name not in SCHEMA_HEADERS
            }
            fields.pop("message", None)
            fields.pop("@timestamp", None)
            self._headers_json = msgspec.json.encode(fields)[1:-1] + (b"," if fields else b"")
        return b'%b"message":%b}' % (self._headers_json, msgspec.json.encode(_text(value))), False

    # -- the server ------------------------------------------------------------------------------------------

    def _write(self, records: list[Record], places: list[str], refused: list[Refusal]) -> None:
        """Write documents and append the rejected records to `refused`."""
        lines: list[bytes] = []
        bad: set[int] = set()
        for record, place in zip(records, places, strict=True):
            try:
                lines.append(self._line(record, place))
            except ValueError as error:
                refused.append((record, error))
                bad.add(id(record))
        if bad:
            places = [place for record, place in zip(records, places, strict=True) if id(record) not in bad]
            records = [record for record in records if id(record) not in bad]
        if records:
            self._send(records, places, b"".join(lines), refused)

    def _send(self, records: list[Record], places: list[str], body: bytes, refused: list[Refusal]) -> None:
        response = None
        if len(body) <= BODY_BYTES_MAX or len(records) == 1:
            response = self._client.request("POST", self._target, body, NDJSON)
            if response.status == 413 and len(records) == 1:
                refused.append((records[0], ValueError(f"the server rejects {len(body)} bytes as too large")))
                return
        if response is None or response.status == 413:
            self._write_halves(records, places, refused)
            return
        if response.status != 200:
            raise self._client.failure(response)
        if NO_ERRORS.match(response.body):
            return
        try:
            result = _decode_response(response.body)
        except msgspec.DecodeError:
            result = _Response([])
        items = [item for entry in result.items for item in entry.items()]
        owners = [  # the record of each action
            (record, is_own)
            for record in records
            for is_own in chain([True], repeat(False, self._other_ids(record)))
        ]
        if len(items) != len(owners):
            raise ConnectorError(
                f"{self._client.origin} did not return an OpenSearch or Elasticsearch bulk response"
            )
        has_pipeline = self._names_pipeline or result.ingest_took is not None
        errors = [item.error for verb, item in items if verb != "delete"]
        if (
            has_pipeline
            and len(errors) > 1
            and all(error and JAVA_ERRORS.fullmatch(error.type) for error in errors)
        ):
            # If a pipeline sets invalid metadata on one document, OpenSearch fails all the others too.
            self._write_halves(records, places, refused)
            return
        refused += [
            (record, ValueError(str(item.error)))
            for (record, is_own), (verb, item) in zip(owners, items, strict=True)
            if item.error is not None
            and self._is_document_error(verb, item.status, item.error, has_pipeline)
            and is_own
        ]

    def _write_halves(self, records: list[Record], places: list[str], refused: list[Refusal]) -> None:
        half = len(records) // 2
        self._write(records[:half], places[:half], refused)
        self._write(records[half:], places[half:], refused)

    def _other_ids(self, record: Record) -> int:
        """Return the number of other spellings of a record's key, whose documents are deleted."""
        return 0 if self._ignores_key(record) else len(key_spellings(record)) - 1

    def _is_document_error(self, verb: str, status: int, error: _Error, has_pipeline: bool) -> bool:
        """Return whether an item's error is caused by the document.

        Raises:
            AwayError: The index or server is temporarily unavailable.
            ConnectorError: The index or server reported a permanent error.
        """
        if (verb, status) in (("create", 409), ("delete", 404)):
            return False  # already created by an earlier attempt, or there is nothing to delete
        reason, message = error.reason or "", f"{self._client.origin}: {error}"
        if error.type in PROCESSOR_ERRORS:
            return True
        if SETUP_ERROR.match(reason):
            raise ConnectorError(message)
        if has_pipeline and verb != "delete" and JAVA_ERRORS.fullmatch(error.type):
            return True
        if (
            error.type in TRANSIENT_ERRORS
            or status in (409, 429)
            or status >= 500
            or SHARD_LIMIT.match(reason)
        ):
            raise AwayError(message)
        if status != 400 or error.type not in DOCUMENT_ERRORS:
            raise ConnectorError(message)
        return True


def _with_key(fields: bytes, key: str) -> bytes:
    """Add an event's key to the fields of its document, whose ID does not have it."""
    document = msgspec.json.decode(b"{" + fields, type=dict[str, msgspec.Raw])
    return msgspec.json.encode({"_key" if "key" in document else "key": key, **document})[1:]


def _text(content: bytes | None) -> str | None:
    return None if content is None else content.decode("utf-8", "backslashreplace")
