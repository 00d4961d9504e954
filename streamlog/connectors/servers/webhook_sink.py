"""Send records to a webhook in POST requests, individually or in batches.

    batch=1      value b'{"n":1}'          -->  {"n":1}         Idempotency-Key: orders-0-TOPIC-17
    batch=100    b'{"n":1}', b"hello"      -->  [{"n":1},"hello"]
    format="raw" b'{"n":1}', b"hello"      -->  {"n":1}
                                                hello

A request that gets no response may or may not have arrived, so it is retried. A request with a single record
carries an Idempotency-Key, which stays the same on a retry. Each call to the sink receives the records for
one request, so a retry repeats no other request.

    2xx                            delivered
    408, 425, 429, 500, 502-504    transient: retried after Retry-After
    400, 409, 413, 422             rejected: a batch is bisected to find the rejected records
    any other                      the connector stops

Sources: RFC 9110; the IETF draft for the Idempotency-Key header, as used by payment services.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

import msgspec

from streamlog.connectors.running.refusals import Refusal, Refused
from streamlog.connectors.servers.http_client import HttpClient
from streamlog.errors import ConfigError
from streamlog.record import Record

REFUSALS: Final = frozenset({400, 409, 413, 422})
TYPES: Final = {"json": "application/json", "raw": "application/octet-stream"}


def webhook(
    url: str,
    *,
    batch: int = 1,
    format: str = "json",
    method: str = "POST",
    headers: Mapping[str, str] | None = None,
    compression: bool = False,
    ssl_ca_location: str | None = None,
    ssl_certificate_location: str | None = None,
    ssl_key_location: str | None = None,
) -> WebhookSink:
    """Create a sink that sends records to a URL.

    Args:
        url: The webhook URL. Its path and query never appear in logs or errors.
        batch: The maximum number of records per request. Above 1, a JSON body is a list.
        format: `"json"` sends values that are not valid JSON as JSON strings. `"raw"` sends the bytes
            unchanged, one record per line.
        method: `"POST"`, `"PUT"` or `"PATCH"`.
        headers: Extra request headers, such as `{"Authorization": "Bearer ..."}`. Their values never appear
            in logs or errors.
        compression: Whether to compress requests with gzip.
        ssl_ca_location: The file with the CA certificates that verify the server.
        ssl_certificate_location: The client certificate file.
        ssl_key_location: The client's private key file.

    Raises:
        ConfigError: An option is invalid, or urllib3 is not installed.
    """
    if format not in TYPES:
        raise ConfigError(
            f"format={format!r}; allowed: 'json', 'raw'",
            option="format",
            value=format,
            allowed="'json', 'raw'",
        )
    if not isinstance(batch, int) or isinstance(batch, bool) or batch < 1:
        raise ConfigError(f"batch={batch!r}; allowed: a whole number from 1", option="batch", value=batch)
    if method not in ("POST", "PUT", "PATCH"):
        raise ConfigError(
            f"method={method!r}; allowed: 'POST', 'PUT', 'PATCH'", option="method", value=method
        )
    client = HttpClient(
        url.removeprefix("webhook+"),
        {"content-type": TYPES[format], **(headers or {})},
        compression=compression,
        ssl_ca_location=ssl_ca_location,
        ssl_certificate_location=ssl_certificate_location,
        ssl_key_location=ssl_key_location,
    )
    return WebhookSink(client, method, batch, format == "json")


class WebhookSink:
    """A sink that sends records in HTTP requests."""

    def __init__(self, client: HttpClient, method: str, batch: int, is_json: bool) -> None:
        self.records_max = batch
        self._client = client
        self._method = method
        self._is_json = is_json

    def close(self) -> None:
        """Close the connections. They are reopened on demand."""
        self._client.close()

    def __call__(self, records: list[Record]) -> None:
        """Send records.

        Raises:
            Refused: The server rejected some records. All others have been delivered.
        """
        self.write_from(records, [f"{record.topic}-{record.partition}" for record in records])

    def write_from(self, records: list[Record], places: list[str]) -> None:
        """Send records like `__call__`. `places` holds a globally unique partition identifier for each."""
        refused: list[Refusal] = []
        keys = [f"{place}-{record.offset}" for record, place in zip(records, places, strict=True)]
        for first in range(0, len(records), self.records_max):
            end = first + self.records_max
            self._send(records[first:end], keys[first:end], refused)
        if refused:
            raise Refused(refused)

    def _send(self, records: list[Record], keys: list[str], refused: list[Refusal]) -> None:
        headers = {"idempotency-key": keys[0]} if len(records) == 1 else {}
        answer = self._client.request(self._method, self._client.target, self._body(records), headers)
        if 200 <= answer.status < 300:
            return
        error = self._client.failure(answer)
        if answer.status not in REFUSALS:
            raise error
        if len(records) == 1:
            refused.append((records[0], error))
            return
        half = len(records) // 2
        self._send(records[:half], keys[:half], refused)
        self._send(records[half:], keys[half:], refused)

    def _body(self, records: list[Record]) -> bytes:
        if not self._is_json:
            return b"\n".join(record.value or b"" for record in records)
        values = [_json(record.value) for record in records]
        return values[0] if self.records_max == 1 else b"[%b]" % b",".join(values)


def _json(value: bytes | None) -> bytes:
    """Return a value unchanged if it is valid JSON, or else encoded as a JSON string."""
    if value is None:
        return b"null"
    try:
        _check(value)
    except (msgspec.DecodeError, RecursionError):
        return msgspec.json.encode(value.decode("utf-8", "replace"))
    return value


_check = msgspec.json.Decoder(msgspec.Raw).decode
