"""Confluent's Java registry client and Java's Avro exchange records with streamlog through its registry."""

import json
import shutil
import subprocess
from pathlib import Path

import pytest

from streamlog import serde
from tests.integration.clients.building import built
from tests.schemas.samples import BIG, CITY, ID, Order, field, read, record, records, rows, send

PROGRAM = Path(__file__).parent / "java" / "RegistryClient.java"
ARTIFACTS = ("org.apache.flink:flink-sql-avro-confluent-registry:1.19.1", "org.slf4j:slf4j-api:1.7.36")
"""Confluent does not publish its client on Maven Central, but this module of Flink contains it."""


def fetch(folder: Path) -> None:
    for artifact in ARTIFACTS:
        command = [
            "mvn",
            "-q",
            "-B",
            "dependency:copy",
            f"-Dartifact={artifact}",
            f"-DoutputDirectory={folder}",
        ]
        done = subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)
        if done.returncode:
            pytest.skip(f"mvn cannot fetch {artifact}: {done.stdout[:300]}")


@pytest.mark.skipif(not all(map(shutil.which, ("javac", "mvn"))), reason="needs a JDK and Maven")
def test_java_reads_our_records_and_we_read_its(streamlog_cluster, schema_registry_url):
    cluster = streamlog_cluster
    send(cluster, "orders", serde.avro(Order), Order(BIG, "Turku"))
    newer = record(ID, CITY, field("note", ["string", "null"], default="gift"))
    arguments = [schema_registry_url, "orders-value", newer, records(cluster, "orders")[0].value.hex()]
    jars = built("registry-client", [Path(__file__)], fetch)
    command = ["java", "-XX:TieredStopAtLevel=1", "-cp", f"{jars}/*", str(PROGRAM), *arguments]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    seen, written, error_code = done.stdout.splitlines()
    assert (json.loads(seen), error_code) == ({"id": BIG, "city": "Turku", "note": "gift"}, "40901")
    send(cluster, "orders", None, bytes.fromhex(written))
    assert read(cluster, "orders", serde.avro(Order)) == [Order(BIG, "Turku"), Order(2 * BIG, "Turku")]
    assert rows(cluster, "SELECT id, note FROM orders") == [(BIG, "gift"), (2 * BIG, "gift")]
    assert cluster.schemas.register("orders-value", newer).version == 2
