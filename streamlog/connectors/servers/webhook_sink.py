"""Send records to a webhook in POST requests, individually or in batches.

    batch=1      value b'{"n":1}'          -->  {"n":1}         Idempotency-Key: orders-0-TOPIC-17
    batch=100    b'{"n":1}', b"hello"      -->  [{"n":1},"hello"]
    format="raw" b'{"n":1}', b"hello"      -->  {"n":1}
                                                hello

A request that gets no response may or may not have arrived, so it is retried with the same Idempotency-Key.
The key of a batch is a digest of its records' keys. Each call to the sink receives the records for one
request, so a retry repeats no other request.

    2xx                            delivered
    307, 308                       sent again to the new location on the same server
    408, 421, 425, 429, 5xx        transient: retried after Retry-After
    400, 409, 413, 422             rejected: a batch is bisected to find the rejected records
    409 in response to a retry     transient: the server is still processing the earlier request
    any other                      the connector stops

Sources: RFC 9110; the IETF draft for the Idempotency-Key header, as used by payment services.
"""

from collections import Counter
from collections.abc import Mapping
from hashlib import blake2b
from typing import Final

import msgspec

from streamlog.connectors.running.refusals import Refusal, Refused
from streamlog.connectors.servers.http_client import AwayError, HttpClient, HttpSink
from streamlog.errors import ConfigError
from streamlog.record import Record

REJECTIONS: Final = frozenset({400, 409, 413, 422})
CONFLICT_RETRIES_MAX: Final = 10
"""The number of retries after which a 409 is a rejection after all. With the default backoff, three minutes."""
TYPES: Final = {"json": "application/json", "raw": "application/octet-stream"}


def webhook(
    url: str,
    *,
    batch: int = 1,
    format: str = "json",
    method: str = "POST",
    headers: Mapping[str, str] | None = None,
    compression: bool = False,
    append: bool = False,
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
        append: Whether the receiver is meant to keep the records of a topic that was deleted and created again.
            Otherwise the sink stops.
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
        raise ConfigError(f"batch={batch!r}; allowed: an integer of at least 1", option="batch", value=batch)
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
    return WebhookSink(client, method, batch, format == "json", append)


class WebhookSink(HttpSink):
    """A sink that sends records in HTTP requests."""

    def __init__(self, client: HttpClient, method: str, batch: int, is_json: bool, append: bool) -> None:
        self.checks_topic_ids = True
        self.appends = append
        self.records_max = batch
        self._client = client
        self._method = method
        self._is_json = is_json
        self.reads = "json" if is_json else None
        self._outcomes: dict[tuple[str, bytes], Exception | None] = {}
        """The result of each request for the current records. A retry resumes an interrupted bisection."""
        self._attempts: Counter[str] = Counter()
        """The number of times each request without an outcome was sent."""

    def write_from(self, records: list[Record], places: list[str]) -> None:
        refused: list[Refusal] = []
        keys = [f"{place}-{record.offset}" for record, place in zip(records, places, strict=True)]
        done = set(self._outcomes)  # by an earlier attempt
        for first in range(0, len(records), self.records_max):
            end = first + self.records_max
            self._send(records[first:end], keys[first:end], refused, done)
        self._outcomes.clear()
        self._attempts.clear()
        if refused:
            raise Refused(refused)

    def _send(
        self, records: list[Record], keys: list[str], refused: list[Refusal], done: set[tuple[str, bytes]]
    ) -> None:
        key = keys[0] if len(keys) == 1 else blake2b(" ".join(keys).encode(), digest_size=16).hexdigest()
        request = key, self._body(records)
        if request not in done:
            self._outcomes[request] = self._request(*request)
        error = self._outcomes[request]
        if error is None:
            return
        if len(records) == 1:
            refused.append((records[0], error))
            return
        half = len(records) // 2
        self._send(records[:half], keys[:half], refused, done)
        self._send(records[half:], keys[half:], refused, done)

    def _request(self, key: str, body: bytes) -> Exception | None:
        """Send one request. Return the error if the server rejects its records, and raise any other."""
        retries = self._attempts[key]
        self._attempts[key] += 1
        response = self._client.request(self._method, self._client.target, body, {"idempotency-key": key})
        if 200 <= response.status < 300:
            del self._attempts[key]
            return None
        error = self._client.failure(response)
        if response.status not in REJECTIONS or isinstance(error, AwayError):
            raise error
        if response.status == 409 and 0 < retries <= CONFLICT_RETRIES_MAX:
            raise AwayError(str(error))
        del self._attempts[key]
        return error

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
    except msgspec.DecodeError, RecursionError:
        return msgspec.json.encode(value.decode("utf-8", "backslashreplace"))
    return value


_check = msgspec.json.Decoder(msgspec.Raw).decode
