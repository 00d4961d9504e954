"""Kafka Connect's file connectors and Debezium's PostgreSQL connector, run against a streamlog listener.

The worker is configured as described in docs/kafka-connect.md.
"""

import shutil
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import urlsplit

import msgspec
import psycopg
import pytest

import streamlog
from tests.connectors.postgres import served
from tests.integration.clients.building import built
from tests.support import waiting

POM = Path(__file__).parent / "kafka_connect" / "pom.xml"
WORKER = """\
bootstrap.servers={servers}
listeners=http://127.0.0.1:{port}
key.converter=org.apache.kafka.connect.json.JsonConverter
key.converter.schemas.enable=false
value.converter=org.apache.kafka.connect.json.JsonConverter
value.converter.schemas.enable=false
plugin.discovery=service_load
offset.storage.file.filename=offsets
"""
FILES = {
    "lines": {"connector.class": "FileStreamSource", "file": "app.log", "topic": "lines"},
    "copy": {"connector.class": "FileStreamSink", "file": "copy.txt", "topics": "lines"},
}


def libraries() -> str:
    if shutil.which("mvn") is None or shutil.which("java") is None:
        pytest.skip("Maven or Java is not installed: apt-get install maven")

    def fetch(folder: Path) -> None:
        copy = ["mvn", "-q", "-B", "-f", str(POM), "dependency:copy-dependencies"]
        subprocess.run([*copy, f"-DoutputDirectory={folder}"], check=True)

    return f"{built('kafka-connect', [POM], fetch)}/*"


@pytest.fixture
def database() -> Iterator[str]:
    yield from served(wal_level="logical")


def test_file_connectors_and_debezium(tmp_path: Path, database: str) -> None:
    class_path, url = libraries(), urlsplit(database)
    (tmp_path / "app.log").write_text("one\ntwo\n")
    with (
        psycopg.connect(database, autocommit=True) as connection,
        streamlog.open(tmp_path / "data") as cluster,
        cluster.listen() as listener,
        socket.create_server(("127.0.0.1", 0)) as probe,
    ):
        connection.execute("CREATE TABLE orders (id int PRIMARY KEY, what text)")
        connection.execute("INSERT INTO orders VALUES (1, 'shoe')")
        port = probe.getsockname()[1]
        probe.close()
        shop = {
            "connector.class": "io.debezium.connector.postgresql.PostgresConnector",
            "plugin.name": "pgoutput",
            "database.hostname": url.hostname,
            "database.port": url.port,
            "database.user": url.username,
            "database.password": url.password,
            "database.dbname": url.path[1:],
            "topic.prefix": "shop",
            "table.include.list": "public.orders",
        }
        (tmp_path / "worker.properties").write_text(
            WORKER.format(servers=listener.bootstrap_servers, port=port)
        )
        for name, config in {**FILES, "shop": shop}.items():
            lines = [f"{option}={value}\n" for option, value in {"name": name, **config}.items()]
            (tmp_path / f"{name}.properties").write_text("".join(lines))
        with (tmp_path / "log").open("w") as log:
            program = [
                "java",
                "-Xmx512m",
                "-cp",
                class_path,
                "org.apache.kafka.connect.cli.ConnectStandalone",
            ]
            files = ["worker.properties", "lines.properties", "copy.properties", "shop.properties"]
            connect = subprocess.Popen([*program, *files], cwd=tmp_path, stdout=log, stderr=log)
        try:

            def changes(count: int) -> list[tuple[object, ...]]:
                """Wait for `count` change events and return the operation and new value of each."""
                topic = "shop.public.orders"

                def have_arrived() -> bool:
                    assert connect.poll() is None, (tmp_path / "log").read_text()[-3000:]
                    return topic in cluster.topics and cluster.topic(topic)[0].log_end_offset >= count

                waiting.until(have_arrived, lambda: (tmp_path / "log").read_text()[-3000:], seconds=240)
                values = [record.value for record in cluster.topic(topic)[0].read(0, count)]
                events = [value and msgspec.json.decode(value) for value in values]
                return [
                    event and (event["op"], event["after"] and event["after"]["what"]) for event in events
                ]

            assert changes(1) == [("r", "shoe")]
            connection.execute("UPDATE orders SET what = 'boot'")
            connection.execute("DELETE FROM orders")
            assert changes(4) == [("r", "shoe"), ("u", "boot"), ("d", None), None]
            copy = tmp_path / "copy.txt"
            waiting.until(lambda: copy.exists() and copy.read_text() == "one\ntwo\n", seconds=240)
        finally:
            connect.terminate()
            connect.wait(120)
