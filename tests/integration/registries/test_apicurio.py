"""The remote client with a real Apicurio Registry, through its Confluent-compatible API.

Maven downloads the server once (100 MB). It keeps its data in memory and listens on a free port of 127.0.0.1.
"""

import re
import shutil
import subprocess

import pytest

import streamlog
from benchmarks import jars
from streamlog import Record, errors, serde
from tests.schemas.samples import CITY, ID, Order, Sale, field, http, proto, read, record, rows, send
from tests.support.waiting import until

pytestmark = [pytest.mark.integration, pytest.mark.systems]

VERSION = "2.3.1.Final"
NAME = f"apicurio-registry-app-{VERSION}"
API = "/apis/ccompat/v6"


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    if not (shutil.which("java") and shutil.which("mvn")):
        pytest.skip("Apicurio needs Java and maven")
    folder = tmp_path_factory.mktemp("apicurio")
    artifact = f"-Dartifact=io.apicurio:apicurio-registry-app:{VERSION}:tar.gz:all"
    command = ["mvn", "-q", "-B", "dependency:copy", artifact, "-DoutputDirectory=."]
    subprocess.run(command, cwd=folder, check=True, timeout=jars.FETCH_SECONDS)
    subprocess.run(["tar", "-xzf", f"{NAME}-all.tar.gz"], cwd=folder, check=True)
    options = [
        "-Xmx400m",
        "-XX:TieredStopAtLevel=1",
        "-Dquarkus.http.host=127.0.0.1",
        "-Dquarkus.http.port=0",
    ]
    log = folder / "log"
    with log.open("wb") as output:
        process = subprocess.Popen(
            ["java", *options, "-jar", f"{NAME}-runner.jar"], cwd=folder, stdout=output, stderr=output
        )
    try:
        until(lambda: process.poll() is not None or "Listening on" in log.read_text(), seconds=300)
        found = re.search(r"Listening on: (http://127\.0\.0\.1:\d+)", log.read_text())
        assert found, log.read_text()
        yield found[1]
    finally:
        process.kill()
        process.wait()


@pytest.fixture
def cluster(server):
    with streamlog.connect(":memory:", schema_registry_url=server + API) as opened:
        yield opened


@pytest.fixture
def other(server):
    """Another program, whose caches are empty."""
    with streamlog.connect(":memory:", schema_registry_url=server + API) as opened:
        yield opened


MONEY = record(field("cents", "long"), name="Money")


@pytest.mark.parametrize("name", ["avro", "json", "protobuf", "references"])
def test_another_program_reads_the_records(cluster, other, name):
    cluster.schemas.register("money", MONEY)
    priced = serde.avro(record(field("price", "shop.Money")), references=[("shop.Money", "money", 1)])
    format, value = {
        "avro": (serde.avro(Order), Order(7)),
        "json": (serde.json_schema(Order), Order(7)),
        "protobuf": (serde.protobuf(Sale), Sale(id=7, total={"cents": 5})),
        "references": (priced, {"price": {"cents": 5}}),
    }[name]
    send(other, name, None, format.bind(cluster, name).serialize(value))
    assert read(other, name, format) == [value]
    assert other.schemas.get(f"{name}-value") == cluster.schemas.get(f"{name}-value")


def test_sql_reads_and_writes(cluster):
    cluster.create_topic("orders", partitions=2)
    send(cluster, "orders", serde.avro(Order), Order(1), Order(2))
    cluster.sql("CREATE STREAM ids WITH (value_format='AVRO') AS SELECT id FROM orders")
    assert sorted(rows(cluster, "SELECT id FROM ids")) == [(1,), (2,)]


def test_built_in_import(cluster, other):
    text = proto("google.type.Money price = 1;", 'import "google/type/money.proto";')
    cluster.schemas.register("priced-value", text, "PROTOBUF")
    data = cluster.schemas.json_encoder("priced-value")('{"price": {"units": 5}}')
    assert other.schemas.decode(Record(value=data)).value["price"]["units"] == 5


def test_there_are_no_guids(cluster):
    with pytest.raises(errors.SchemaRegistryError, match="needs a GUID"):
        send(cluster, "headers", serde.avro(Order, id_in="header"), Order(7))
    binary = [Record(key=b"\1" * 32, value=b"\0\7\7\7\7\7")]
    assert cluster.schemas.to_json(binary) == binary


def test_compatibility_and_deletion(cluster):
    registry = cluster.schemas
    assert registry.check("evolving", record(ID)) and registry.compatibility("evolving") == "NONE"
    registry.register("evolving", record(ID))
    registry.set_compatibility("BACKWARD", "evolving")
    assert registry.check("evolving", record(ID, CITY))
    assert not registry.check("evolving", record(ID, field("city", "string")))
    with pytest.raises(errors.IncompatibleSchemaError):
        registry.register("evolving", record(ID, field("city", "string")))
    assert registry.register("evolving", record(ID, CITY)).version == 2
    assert registry.lookup("evolving", record(ID)).version == 1
    with pytest.raises(errors.SchemaRegistryError, match="does not support DELETE"):
        registry.set_compatibility(None, "evolving")
    assert (registry.delete("evolving", "latest"), registry.versions("evolving")) == ([2], [1])


def test_wrong_path_is_not_a_missing_schema(server):
    assert http(server, "GET", f"{API}/subjects")[0] == 200
    with streamlog.connect(":memory:", schema_registry_url=f"{server}{API}/wrong") as cluster:
        for call in (lambda: cluster.schemas.get("money"), lambda: cluster.schemas.by_id(1)):
            with pytest.raises(errors.SchemaRegistryUnavailableError, match="check the URL's path"):
                call()
