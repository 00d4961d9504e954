"""Index topics in OpenSearch or Elasticsearch.

    value b'{"n":1}', key b"7"  -->  {"index":{"_index":"orders","_id":"7"}}
                                     {"@timestamp":"2026-05-01T12:00:00.000Z","n":1}
    value b"GET / 200", no key  -->  {"create":{"_index":"lines","_id":"lines-0-TOPIC-17"}}
                                     {"@timestamp":"...","message":"GET / 200","log.file.path":"logs/app.log"}

JSON objects are validated and passed through without being decoded into Python objects. Any other value
becomes the `message` field of a document, and the record's headers become additional fields. The field names
match Filebeat's, so existing Kibana and OpenSearch Dashboards setups work.

Invariants:
 1. Writes are idempotent. For records with a key the last one wins, so no document version is needed
    (versions would be offsets, which restart when a topic is recreated). Without a key, the document ID is
    built from the record's partition, its offset and part of the topic ID, and an existing document is left
    unchanged.
 2. Each document is a single line, so a value cannot inject bulk actions.
 3. A rejected document rejects exactly one record. Index and server errors are never attributed to a record.

Source: the `_bulk` API of OpenSearch 3 and Elasticsearch 8, which returns results in document order.
"""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime, timezone
from typing import Final

import msgspec

from streamlog.connectors.running.refusals import Refusal, Refused
from streamlog.connectors.servers.http_client import AwayError, HttpClient
from streamlog.errors import ConnectorError
from streamlog.record import Headers, Record

BODY_BYTES_MAX: Final = 5_000_000
"""The request size limit. Servers accept 100 MB, but some hosted services accept only 10 MB."""
ID_BYTES_MAX: Final = 512
ANSWERED: Final = "filter_path=errors,error.reason,items.*.status,items.*.error.*"
HELD: Final = frozenset({"cluster_block_exception", "index_closed_exception"})
"""Errors from an index that temporarily rejects writes, for example when it is read-only or the disk is full.
"""
NDJSON: Final = {"content-type": "application/x-ndjson"}
NAMED_WRONGLY: Final = "invalid_index_name_exception"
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


class _Answer(msgspec.Struct):
    items: list[dict[str, _Item]]


_checked = msgspec.json.Decoder(_Document).decode
_answered = msgspec.json.Decoder(_Answer).decode

MILLISECONDS: Final = [b'%03dZ",' % ms for ms in range(1000)]
BEGINNINGS: Final = b"{ \t\r\n"
"""The bytes that a JSON object can start with."""
QUOTE: Final = ord('"')
NOTHING: Final = b"}"


def search(
    url: str,
    *,
    key_ignore: bool = False,
    timestamp: bool = True,
    compression: bool = False,
    headers: Mapping[str, str] | None = None,
    ssl_ca_location: str | None = None,
    ssl_certificate_location: str | None = None,
    ssl_key_location: str | None = None,
) -> SearchSink:
    """Create a sink that indexes records in OpenSearch or Elasticsearch.

    The sink writes one document per key, or one per record for records without a key.

    Args:
        url: `https://user:password@host:9200/INDEX`. The index name may contain a date pattern, such as
            `logs-%Y.%m.%d`, and defaults to the topic name. A query string such as `?pipeline=NAME` is passed
            to the server.
        key_ignore: Whether to write one document per record even if it has a key. Data streams require this
            for records with keys.
        timestamp: Whether to add the record's timestamp to documents that have no `@timestamp`.
        compression: Whether to compress requests with gzip, which helps with distant servers.
        headers: Extra request headers, such as `{"Authorization": "ApiKey ..."}`.
        ssl_ca_location: The file with the CA certificates that verify the server.
        ssl_certificate_location: The client certificate file.
        ssl_key_location: The client's private key file.

    Raises:
        ConfigError: `url` or a header is invalid, or urllib3 is not installed.
    """
    place, mark, query = url.partition("?")
    server, _, index = place.rpartition("/")
    if server.endswith("/"):  # the slash belongs to "http://", so the URL has no path
        server, index = place, ""
    client = HttpClient(
        server + mark + query,
        headers,
        compression=compression,
        ssl_ca_location=ssl_ca_location,
        ssl_certificate_location=ssl_certificate_location,
        ssl_key_location=ssl_key_location,
    )
    return SearchSink(client, index, key_ignore, timestamp)


class SearchSink:
    """A sink that writes records as documents."""

    records_max = 5_000

    def __init__(self, client: HttpClient, index: str, key_ignore: bool, timestamp: bool) -> None:
        self._client = client
        self._index = index
        self._key_ignore = key_ignore
        self._timestamp = timestamp
        path, _, query = client.target.partition("?")
        self._target = f"{path.rstrip('/')}/_bulk?{ANSWERED}" + (f"&{query}" if query else "")
        self._second: int | None = None
        self._place = self._topic = ""
        """The partition and topic that the cached fragments below belong to."""
        self._index_json = self._create = self._time = b""
        self._headers: Headers = ()
        self._headers_json = b""

    def close(self) -> None:
        """Close the connections. They are reopened on demand."""
        self._client.close()

    def __call__(self, records: list[Record]) -> None:
        """Write records as documents.

        Raises:
            Refused: Some records were rejected. All others have been written.
        """
        self.write_from(records, [f"{record.topic}-{record.partition}" for record in records])

    def write_from(self, records: list[Record], places: list[str]) -> None:
        """Write records like `__call__`, with explicit partition identifiers.

        Args:
            records: The records to write.
            places: A globally unique partition identifier for each record, which allows several clusters to
                share an index.
        """
        refused: list[Refusal] = []
        self._write(records, places, refused)
        if refused:
            raise Refused(refused)

    # -- documents -------------------------------------------------------------------------------------------

    def _line(self, record: Record, place: str) -> bytes:
        """Return the bulk action line and the document for a record."""
        timestamp, key, value = record.timestamp, record.key, record.value
        second = timestamp // 1000
        if second != self._second or place != self._place or record.topic != self._topic:
            self._turn_to(second, place, record.topic)
        ms = MILLISECONDS[timestamp % 1000]
        if key is None and self._timestamp and value and value[:2] == b'{"' and value.find(b"\n") < 0:
            try:
                if _checked(value).timestamp is msgspec.UNSET:  # fast path for the most common records
                    return b'%b%d"}}\n%b%b%b\n' % (self._create, record.offset, self._time, ms, value[1:])
            except (msgspec.DecodeError, RecursionError):
                pass
        fields, has_time = self._fields(record)
        time = b"{" if has_time or not self._timestamp else self._time + ms
        if fields == NOTHING:
            time = time.rstrip(b",")
        if key is None or self._key_ignore:
            return b'%b%d"}}\n%b%b\n' % (self._create, record.offset, time, fields)
        if not 0 < len(key) <= ID_BYTES_MAX:
            raise ValueError(f"its key has {len(key)} bytes; a document's name has 1 to {ID_BYTES_MAX}")
        name = msgspec.json.encode(key.decode("utf-8", "backslashreplace"))
        if record.value is None:
            return b'{"delete":{"_index":%b,"_id":%b}}\n' % (self._index_json, name)
        return b'{"index":{"_index":%b,"_id":%b}}\n%b%b\n' % (self._index_json, name, time, fields)

    def _turn_to(self, second: int, place: str, topic: str) -> None:
        """Cache the fragments shared by records from the same partition and second."""
        try:
            time = datetime.fromtimestamp(second, timezone.utc)
        except (OverflowError, OSError) as error:
            raise ValueError(f"timestamp {second}000 is no time in ms") from error
        self._second, self._place, self._topic = second, place, topic
        self._index_json = msgspec.json.encode(time.strftime(self._index) or topic.lower())
        self._create = b'{"create":{"_index":%b,"_id":"%b-' % (self._index_json, place.encode())
        self._time = time.strftime('{"@timestamp":"%Y-%m-%dT%H:%M:%S.').encode()

    def _fields(self, record: Record) -> tuple[bytes, bool]:
        """Return a document's bytes after the opening `{`, and whether it has an `@timestamp`."""
        value = record.value
        if value and value[0] in BEGINNINGS:
            try:
                has_time = _checked(value).timestamp is not msgspec.UNSET
            except (msgspec.DecodeError, RecursionError):
                pass  # not JSON, although it starts like an object
            else:
                if value.find(b"\n") >= 0:
                    value = value.replace(b"\n", b" ")  # safe: newlines inside JSON strings are escaped
                return value[1:] if value[1] == QUOTE else value.strip()[1:].lstrip(), has_time
        if record.headers != self._headers:
            self._headers = record.headers
            of_file = {FILE.get(name, name): _text(content) for name, content in record.headers}
            of_file.pop("message", None)
            of_file.pop("@timestamp", None)
            self._headers_json = msgspec.json.encode(of_file)[1:-1] + (b"," if of_file else b"")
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
        answer = None
        if len(body) <= BODY_BYTES_MAX or len(records) == 1:
            answer = self._client.request("POST", self._target, body, NDJSON)
            if answer.status == 413 and len(records) == 1:
                refused.append((records[0], ValueError(f"{len(body)} bytes are too many for the server")))
                return
        if answer is None or answer.status == 413:
            half = len(records) // 2
            self._write(records[:half], places[:half], refused)
            self._write(records[half:], places[half:], refused)
            return
        if answer.status != 200:
            raise self._client.failure(answer)
        if answer.body.startswith(b'{"errors":false'):
            return
        try:
            items = [item for entry in _answered(answer.body).items for item in entry.items()]
        except msgspec.DecodeError:
            items = []
        if len(items) != len(records):
            raise ConnectorError(f"{self._client.origin} does not answer as OpenSearch and Elasticsearch do")
        refused += [
            (record, ValueError(str(item.error)))
            for record, (verb, item) in zip(records, items, strict=True)
            if item.error is not None and self._is_refusal(verb, item.status, item.error)
        ]

    def _is_refusal(self, verb: str, status: int, error: _Error) -> bool:
        """Return whether an item's error is caused by the document.

        Raises:
            AwayError: The index or server is temporarily unavailable.
            ConnectorError: The index or server reported a permanent error.
        """
        if (verb, status) in (("create", 409), ("delete", 404)):
            return False  # already created by an earlier attempt, or there is nothing to delete
        if error.type in HELD or status == 429 or status >= 500:
            raise AwayError(f"{self._client.origin}: {error}")
        if status != 400 or error.type == NAMED_WRONGLY:
            raise ConnectorError(f"{self._client.origin}: {error}")
        return True


def _text(content: bytes | None) -> str | None:
    return None if content is None else content.decode("utf-8", "replace")
