"""TLS, tested with Python's `ssl` module and with confluent-kafka."""

import socket
import ssl
from pathlib import Path

import pytest

import streamlog
from streamlog.errors import ConfigError
from streamlog.runtime import ThreadedRuntime
from streamlog.runtime.clock import ManualClock
from streamlog.wire.security.tls import _name
from tests.wire.tls_files import TlsFiles
from tests.wire.wire_client import WireClient, batch, fetch, produce


class TlsClient(WireClient):
    def __init__(self, address: str, files: TlsFiles, *, has_certificate: bool = False) -> None:
        super().__init__(address)
        context = ssl.create_default_context(cafile=files.authority)
        if has_certificate:
            context.load_cert_chain(files.client_certificate, files.client_key)
        self.socket = context.wrap_socket(self.socket, server_hostname="localhost")


def test_records_of_any_size_round_trip(cluster: streamlog.Cluster, tls_files: TlsFiles) -> None:
    with (
        cluster.listen(certificate=tls_files.certificate, key=tls_files.key) as listener,
        TlsClient(listener.bootstrap_servers, tls_files) as client,
    ):
        for size in (1, 16_000, 16_384, 16_385, 900_000):
            offset = produce(client, "orders", batch(b"x" * size))["base_offset"]
            records = fetch(client, "orders", offset)["records"]
            assert bytes(records).count(b"x") >= size
        for _ in range(40):  # more than both socket buffers can hold
            client.send("Fetch", 12, **_everything())
        assert all(
            len(client.receive()["responses"][0]["partitions"][0]["records"]) > 900_000 for _ in range(40)
        )


def _everything() -> dict[str, object]:
    part = {"partition": 0, "fetch_offset": 0, "partition_max_bytes": 1 << 25}
    return {"max_bytes": 1 << 25, "topics": [{"topic": "orders", "partitions": [part]}]}


def test_client_certificate_determines_the_principal(cluster: streamlog.Cluster, tls_files: TlsFiles) -> None:
    options = {"certificate": tls_files.certificate, "key": tls_files.key, "client_ca": tls_files.authority}
    with cluster.listen(**options) as listener:
        with TlsClient(listener.bootstrap_servers, tls_files, has_certificate=True) as client:
            client.call("Metadata", 12, topics=None)
            (connection,) = listener.endpoints[0].connections
            assert connection.principal == r"User:CN=alice,O=example\, inc.,C=DE"
        with (
            pytest.raises((ssl.SSLError, ConnectionError)),
            TlsClient(listener.bootstrap_servers, tls_files) as client,
        ):
            client.call("Metadata", 12, topics=None)


def test_distinguished_names_follow_rfc_4514() -> None:
    subject = (
        (("countryName", "GB"),),
        (("organizationName", "Isode, Ltd"),),
        (("commonName", " L#+ "), ("userId", "#7")),
    )
    assert _name(subject) == r"CN=\ L#\+\ +UID=\#7,O=Isode\, Ltd,C=GB"


def test_partial_handshake_or_garbage_is_disconnected_in_time(tls_files: TlsFiles) -> None:
    options = {"certificate": tls_files.certificate, "key": tls_files.key, "authentication_timeout_ms": 300}
    clock = ManualClock()
    with (
        streamlog.open(":memory:", sync="off", runtime=ThreadedRuntime(clock)) as cluster,
        cluster.listen(**options) as listener,
    ):
        address = ("127.0.0.1", listener.port)
        for garbage in (
            b"",
            b"\x16\x03\x01",
            b"GET / HTTP/1.1\r\n\r\n",
            b"\0\0\0\x0a\0\x12\0\0\0\0\0\x01\0\0",
        ):
            with socket.create_connection(address, 10) as sock:
                sock.sendall(garbage)
                with TlsClient(listener.bootstrap_servers, tls_files) as client:
                    client.call("ApiVersions", 3)  # the other connection does not block this one
                clock.advance(301)
                while True:
                    try:
                        if not sock.recv(100):  # an alert comes first
                            break
                    except ConnectionError:
                        break


def test_unusable_certificate_files_raise_config_error(
    cluster: streamlog.Cluster, tls_files: TlsFiles, tmp_path: Path
) -> None:
    for options in (
        {"certificate": tmp_path / "nowhere"},
        {"certificate": tls_files.certificate},  # without its key
        {"certificate": tls_files.certificate, "key": tls_files.client_key},
        {"key": tls_files.key},
    ):
        with pytest.raises(ConfigError, match="certificate"):
            cluster.listen(**options)


def test_confluent_kafka_connects_with_sasl_ssl(cluster: streamlog.Cluster, tls_files: TlsFiles) -> None:
    kafka = pytest.importorskip("confluent_kafka")
    options = {"certificate": tls_files.certificate, "key": tls_files.key, "users": {"alice": "secret"}}
    with cluster.listen(**options) as listener:
        common = {
            "bootstrap.servers": listener.bootstrap_servers,
            "security.protocol": "SASL_SSL",
            "ssl.ca.location": str(tls_files.authority),
            "sasl.mechanism": "PLAIN",
            "sasl.username": "alice",
            "sasl.password": "secret",
        }
        producer = kafka.Producer(common)
        for number in range(1_000):
            producer.produce("orders", b"%d" % number + b"x" * 1_000, partition=0)
        assert producer.flush(10) == 0
        consumer = kafka.Consumer({**common, "group.id": "g", "auto.offset.reset": "earliest"})
        consumer.assign([kafka.TopicPartition("orders", 0, 0)])
        assert len(consumer.consume(1_000, 10)) == 1_000
        consumer.close()
