"""Send the admin requests that librdkafka lacks, each on a short-lived connection of its own.

Invariant: a security option that is not implemented here raises an error. It is never ignored.

Sources: KIP-152 (SASL), RFC 5802 (SCRAM), RFC 7628 (OAUTHBEARER).
Not implemented: Kerberos, OIDC, key stores and client keys in memory.
"""

import hashlib
import hmac
import socket
import ssl
from base64 import b64decode, b64encode
from contextlib import ExitStack
from typing import Any, Final, NoReturn
lazy from collections.abc import Callable

from confluent_kafka import KafkaError

from streamlog.backends.kafka.failures import translated
from streamlog.backends.kafka.options import CONNECTION
from streamlog.errors import (
    AuthenticationError,
    NetworkError,
    SaslAuthenticationError,
    StreamlogError,
    UnsupportedOperationError,
)
from streamlog.version import VERSION
lazy from streamlog.backends.kafka.connection import Connection
lazy from streamlog.wire.protocol import codec
lazy from streamlog.wire.security import scram

NEEDED_VERSION: Final = "share groups need Apache Kafka 4.4"
RETRY_MS: Final = 100
SHARE_KEY_TYPE: Final = 2
_TLS_OPTIONS: Final = (
    "ssl.ca.location",
    "ssl.ca.pem",
    "ssl.certificate.location",
    "ssl.endpoint.identification.algorithm",
    "ssl.key.location",
    "ssl.key.password",
)


class DirectRequests:
    """Sends requests that are safe to repeat, and retries them for `request_timeout_ms`."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection

    def ask_brokers(self, api: str, version: int, **fields: Any) -> list[Any]:
        """Return the response of every broker."""
        return self._retried(
            lambda: [_checked(self._call(address, api, version, fields), api) for address in self._brokers()]
        )

    def require_share_groups(self) -> None:
        """Raise UnsupportedOperationError unless every broker can store a share group's progress."""
        key = _key_of("DescribeShareGroupOffsets")
        for found in self.ask_brokers(
            "ApiVersions", 3, client_software_name="streamlog", client_software_version=VERSION
        ):
            if not any(api["api_key"] == key and api["max_version"] >= 1 for api in found["api_keys"]):
                raise UnsupportedOperationError(f"the brokers are too old; {NEEDED_VERSION}")
            levels = {
                feature["name"]: feature["max_version_level"] for feature in found["finalized_features"]
            }
            if "metadata.version" in levels and not levels.get("share.version"):  # as after an upgrade
                raise UnsupportedOperationError(
                    "share groups are turned off; run kafka-features.sh upgrade --feature share.version=1"
                )

    def ask_coordinator(self, group_id: str, api: str, version: int, /, **fields: Any) -> Any:
        """Return the part of the response that concerns the group."""
        return self._retried(lambda: self.ask_coordinator_once(group_id, api, version, **fields))

    def ask_coordinator_once(self, group_id: str, api: str, version: int, /, **fields: Any) -> Any:
        """Do what `ask_coordinator` does, without retries."""
        context = f"{api} failed for group {group_id!r}"
        found = _checked(self._call(self._any_broker(), "FindCoordinator", 3, {"key": group_id}), context)
        response = self._call((found["host"], found["port"]), api, version, fields)
        group = _checked((response.get("groups") or [response])[0], context)
        for topic in group.get("topics") or group.get("responses", ()):
            for partition in topic["partitions"]:
                _checked(partition, context)
        return group

    def read_share_state(self, group_id: str, topic_id: bytes, partition: int, epoch: int) -> Any:
        """Return the stored state of a share partition. This needs the permission ClusterAction.

        `epoch` must be the stored leader epoch. A higher one would fence the partition's leader.
        """
        context = f"the state of share group {group_id!r} could not be read"
        key = f"{group_id}:{b64encode(topic_id, b'-_').decode().rstrip('=')}:{partition}"
        topics = [{"topic_id": topic_id, "partitions": [{"partition": partition, "leader_epoch": epoch}]}]

        def ask() -> Any:
            lookup = {"key_type": SHARE_KEY_TYPE, "coordinator_keys": [key]}
            [found] = self._call(self._any_broker(), "FindCoordinator", 6, lookup)["coordinators"]
            address = _checked(found, context)["host"], found["port"]
            response = self._call(address, "ReadShareGroupState", 0, {"group_id": group_id, "topics": topics})
            return _checked(response["results"][0]["partitions"][0], context)

        return self._retried(ask)

    def _any_broker(self) -> tuple[str, int]:
        brokers = self._brokers()
        return brokers[self._connection.runtime.random.randrange(len(brokers))]

    def _brokers(self) -> list[tuple[str, int]]:
        if not (nodes := self._connection.describe_cluster().nodes):
            raise NetworkError("the cluster lists no brokers")
        return [(node.host, node.port) for node in nodes]

    def _retried[T](self, ask: Callable[[], T]) -> T:
        runtime = self._connection.runtime
        deadline_ms = runtime.clock.monotonic_ms() + self._connection.request_ms
        while True:
            self._connection.check_usable()
            try:
                return ask()
            except StreamlogError as error:
                if not error.retriable or runtime.clock.monotonic_ms() >= deadline_ms:
                    raise
            runtime.waiter().wait(RETRY_MS)

    def _option(self, name: str) -> Any:
        return self._connection.user_option(name, {})

    def _call(self, address: tuple[str, int], api: str, version: int, fields: dict[str, Any]) -> Any:
        protocol, broker = str(self._option("security.protocol")).upper(), f"{address[0]}:{address[1]}"
        try:
            with ExitStack() as stack:
                link = stack.enter_context(
                    socket.create_connection(address, self._connection.request_seconds / 3)
                )
                if protocol.endswith("SSL"):
                    link = stack.enter_context(self._tls().wrap_socket(link, server_hostname=address[0]))
                served = {
                    known["api_key"]: known["max_version"]
                    for known in _send(link, "ApiVersions", 0)["api_keys"]
                }
                if served.get(_key_of(api), -1) < version:
                    raise UnsupportedOperationError(
                        f"the broker at {broker} lacks {api} version {version}; {NEEDED_VERSION}"
                    )
                if protocol.startswith("SASL"):
                    self._authenticate(link)
                return _send(link, api, version, **fields)
        except ssl.SSLCertVerificationError as error:
            raise AuthenticationError(f"TLS with {broker} failed: {error}; check ssl.ca.location") from error
        except StreamlogError:
            raise
        except OSError as error:
            raise NetworkError(f"the broker at {broker} did not respond to {api}: {error}") from error

    def _tls(self) -> ssl.SSLContext:
        for name in CONNECTION.difference(_TLS_OPTIONS):
            if name.startswith("ssl.") and self._option(name):
                _unsupported(name)
        authority, pem, certificate, identification, key, password = map(self._option, _TLS_OPTIONS)
        authority = None if authority == "probe" else authority
        try:
            context = ssl.create_default_context(cafile=authority, cadata=pem)
        except IsADirectoryError:
            context = ssl.create_default_context(capath=authority, cadata=pem)
        verifies = str(self._option("enable.ssl.certificate.verification")).lower() not in ("false", "0")
        context.check_hostname = verifies and identification != "none"
        context.verify_mode = ssl.CERT_REQUIRED if verifies else ssl.CERT_NONE
        if certificate:
            context.load_cert_chain(certificate, key, password or "")
        return context

    def _authenticate(self, link: socket.socket) -> None:
        mechanism = self._option("sasl.mechanism") or self._option("sasl.mechanisms") or "GSSAPI"
        user, password = str(self._option("sasl.username")), str(self._option("sasl.password"))

        def step(token: str) -> str:
            response = _send(link, "SaslAuthenticate", 1, auth_bytes=token.encode())
            return str(_checked(response, "authentication failed")["auth_bytes"], "utf-8")

        _checked(_send(link, "SaslHandshake", 1, mechanism=mechanism), "authentication failed")
        if mechanism == "PLAIN":
            step(f"\0{user}\0{password}")
        elif mechanism.startswith("SCRAM"):
            _scram(step, mechanism, user, password)
        elif mechanism == "OAUTHBEARER" and (oauth_cb := self._option("oauth_cb")):
            token, _, *rest = oauth_cb(self._option("sasl.oauthbearer.config"))
            pairs = {"auth": f"Bearer {token}", **(rest[1] if len(rest) > 1 else {})}
            if problem := step(
                "n,,\1" + "".join(f"{name}={value}\1" for name, value in pairs.items()) + "\1"
            ):
                raise SaslAuthenticationError(f"the broker rejected the token of oauth_cb: {problem}")
        else:
            _unsupported(f"this configuration of {mechanism}")


def _scram(step: Callable[[str], str], mechanism: str, user: str, password: str) -> None:
    nonce = ssl.RAND_bytes(16).hex()
    digest = scram.HASHES[mechanism]
    first = f"n={user.replace('=', '=3D').replace(',', '=2C')},r={nonce}"
    challenge = step(f"n,,{first}")
    given = {part[:1]: part[2:] for part in challenge.split(",")}
    if not given["r"].startswith(nonce) or int(given["i"]) < scram.ITERATIONS:
        raise SaslAuthenticationError("the broker sent an invalid SCRAM challenge")
    secret = hashlib.pbkdf2_hmac(digest, password.encode(), b64decode(given["s"]), int(given["i"]))
    final = f"c=biws,r={given['r']}"
    signed = f"{first},{challenge},{final}".encode()
    signature, expected = (hmac.digest(key, signed, digest) for key in scram.keys_of(secret, mechanism))
    proof = bytes(a ^ b for a, b in zip(hmac.digest(secret, b"Client Key", digest), signature, strict=True))
    verifier = step(f"{final},p={b64encode(proof).decode()}")
    if not hmac.compare_digest(verifier.encode(), b"v=" + b64encode(expected)):
        raise SaslAuthenticationError("the broker sent an invalid SCRAM signature")


def _key_of(api: str) -> int:
    return next(int(key) for key, known in codec.APIS.items() if known.name == api)


def _send(link: socket.socket, api: str, version: int, /, **fields: Any) -> Any:
    key = _key_of(api)
    link.sendall(codec.encode_request(key, version, 0, "streamlog", fields))
    with link.makefile("rb") as stream:
        size = int.from_bytes(stream.read(4), "big")
        frame = stream.read(size)
    if not frame or len(frame) < size:
        raise ConnectionError("the connection was closed")
    return codec.decode_response(key, version, frame)[1]


def _checked(part: Any, context: str) -> Any:
    """Return a part of a response, or raise its error."""
    if code := part.get("error_code"):
        raise translated(KafkaError(code, part.get("error_message") or KafkaError(code).str()), context)
    return part


def _unsupported(what: str) -> NoReturn:
    raise UnsupportedOperationError(
        f"inspecting share groups and stop_at_end are not supported with {what}, because librdkafka lacks their "
        "requests; use PEM files for TLS, and PLAIN, SCRAM or oauth_cb for SASL"
    )
