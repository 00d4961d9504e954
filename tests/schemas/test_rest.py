"""The REST API, with Confluent's unmodified Python client and with plain requests."""

import base64
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest
from confluent_kafka.schema_registry import Schema, SchemaRegistryClient, header_schema_id_serializer
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONDeserializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from google.protobuf.descriptor_pb2 import FileDescriptorProto

from streamlog import errors, serde
from streamlog.runtime.http_server import HttpServer
from streamlog.schemas.server import Application
from tests.schemas.samples import BIG, CITY, ID, Line, Order, Sale, http, proto, read, record, records, send


@pytest.fixture
def client(url):
    return SchemaRegistryClient({"url": url})


def test_confluent_serializers_are_interchangeable_with_serdes(cluster, client):
    send(cluster, "confluent", AvroSerializer(client, record(ID)), {"id": BIG})
    assert read(cluster, "confluent", serde.avro(Order)) == [Order(BIG)]
    assert cluster.schemas.subjects() == ["confluent-value"]
    send(cluster, "avro", serde.avro(Order), Order(BIG, "Åbo"))
    send(cluster, "json", serde.json_schema(Order), Order(BIG, "Åbo"))
    assert read(cluster, "avro", AvroDeserializer(client)) == [{"id": BIG, "city": "Åbo"}]
    assert read(cluster, "json", JSONDeserializer(None, schema_registry_client=client)) == [
        {"id": BIG, "city": "Åbo"}
    ]


@pytest.mark.parametrize(
    "message", [Sale(id=BIG, total={"cents": 5}), Line(sku="hat")], ids=["import", "nested"]
)
def test_protobuf_has_the_same_bytes_and_id_as_confluents(cluster, client, url, message):
    send(cluster, "a", ProtobufSerializer(type(message), client), message)
    send(cluster, "a", serde.protobuf(type(message)), message)
    first, second = records(cluster, "a")
    assert first.value == second.value
    for deserializer in (serde.protobuf(type(message)), ProtobufDeserializer(type(message), {}, client)):
        assert read(cluster, "a", deserializer) == [message] * 2
    assert http(url, "GET", "/subjects/shop%2Fmoney.proto/versions") == (200, [1])


def test_guid_in_a_header_wins_over_the_body(cluster, client):
    order = {"id": 0, "city": "Turku"}
    options = {"schema.id.serializer": header_schema_id_serializer}
    send(cluster, "a", AvroSerializer(client, record(ID, CITY), conf=options), order)
    send(cluster, "a", serde.avro(record(ID, CITY), id_in="header"), order)
    first, second = records(cluster, "a")
    assert (first.value, first.headers) == (b"\0\x0aTurku", second.headers) and second.value == first.value
    assert read(cluster, "a") == read(cluster, "a", AvroDeserializer(client)) == [order] * 2
    assert [(one.value, one.headers) for one in cluster.schemas.to_json([first])] == [
        (b'{"id":0,"city":"Turku"}', ())
    ]


def test_protobuf_text_and_descriptor_have_one_id(url):
    def register(subject, schema):
        return http(
            url, "POST", f"/subjects/{subject}/versions", {"schema": schema, "schemaType": "PROTOBUF"}
        )[1]

    registered = register("a", proto("// a comment\nint64   id=1; map<string,int32> tags = 2;"))
    assert "  int64 id = 1;\n  map<string, int32> tags = 2;" in registered["schema"]
    serialized = http(url, "GET", "/schemas/ids/1?format=serialized")[1]["schema"]
    assert FileDescriptorProto.FromString(base64.b64decode(serialized)).message_type[0].name == "Order"
    assert register("b", serialized)["id"] == register("c", registered["schema"])["id"] == 1


def test_client_methods(client):
    for subject, text in (("a", record(ID)), ("a", record(ID, CITY)), ("b", record(ID))):
        client.register_schema(subject, Schema(text, "AVRO"))
    assert (client.get_subjects(), client.get_versions("a")) == (["a", "b"], [1, 2])
    assert client.test_compatibility("a", Schema(record(CITY), "AVRO"))
    assert not client.test_compatibility("a", Schema('"int"', "AVRO"))
    client.set_compatibility("a", "full")
    assert (client.get_compatibility("a"), client.get_compatibility()) == ("FULL", "BACKWARD")
    assert (client.delete_version("a", 2), client.delete_subject("b")) == (2, [1])


def test_resources_and_parameters(cluster, url):
    for subject in ("a", "b", "c1", "c2"):
        cluster.schemas.register(subject, '"int"')
    cluster.schemas.delete("b")
    for path, expected in {
        "/subjects?deleted=False&unknown=1&limit=-1": ["a", "c1", "c2"],
        "/subjects?deleted=True&offset=1&limit=2": ["b", "c1"],
        "/subjects?subjectPrefix=c": ["c1", "c2"],
        "/subjects/a/versions/-1/schema": "int",
        "/schemas/ids/1/schema": "int",
        "/schemas/ids/1/subjects": ["a", "c1", "c2"],
        "/schemas/ids/1/versions?limit=1": [{"subject": "a", "version": 1}],
        "/schemas/types": ["AVRO", "JSON", "PROTOBUF"],
        "/contexts": ["."],
        "/config/a?defaultToGlobal=true": {"compatibilityLevel": "BACKWARD"},
        "/mode": {"mode": "READWRITE"},
    }.items():
        assert http(url, "GET", path) == (200, expected), path
    assert [one["subject"] for one in http(url, "GET", "/schemas?subjectPrefix=c")[1]] == ["c1", "c2"]


def test_error_codes(cluster, url):
    cluster.schemas.register("a", record(ID))
    cluster.schemas.register("gone", '"int"')
    cluster.schemas.delete("gone")
    for code, *request in (
        (404, "GET", "/associations/resources/-/orders"),
        (405, "PUT", "/subjects"),
        (400, "POST", "/subjects/a/versions", b"[1"),
        (400, "GET", "/subjects?limit=many"),
        (40401, "GET", "/subjects/missing/versions"),
        (40402, "GET", "/subjects/a/versions/9"),
        (40403, "GET", "/schemas/ids/99"),
        (40403, "GET", "/schemas/guids/none"),
        (40403, "POST", "/subjects/a", {"schema": '"int"'}),
        (40404, "DELETE", "/subjects/gone"),
        (40405, "DELETE", "/subjects/a?permanent=true"),
        (40406, "DELETE", "/subjects/gone/versions/1"),
        (40407, "DELETE", "/subjects/a/versions/1?permanent=true"),
        (40408, "GET", "/config/a"),
        (40901, "POST", "/subjects/a/versions", {"schema": '"int"'}),
        (42201, "POST", "/subjects/b/versions", {}),
        (42201, "POST", "/subjects/b/versions", {"schema": '"int"', "ruleSet": {"domainRules": [{}]}}),
        (42202, "GET", "/subjects/a/versions/0"),
        (42203, "PUT", "/config", {"compatibility": "SIDEWAYS"}),
        (42204, "PUT", "/mode", {"mode": "SIDEWAYS"}),
        (42205, "PUT", "/mode", {"mode": "IMPORT"}),
        (42205, "POST", "/subjects/b/versions", {"schema": '"long"', "id": 77}),
    ):
        status, answer = http(url, *request)
        assert (status, answer["error_code"]) == (int(str(code)[:3]), code), request
    assert http(url, "PUT", "/config", {"compatibility": "NONE"}, **{"Content-Type": "text/plain"})[0] == 415


def test_import_mode_keeps_ids_and_read_only_mode_rejects_changes(cluster, url):
    def register(schema, **chosen):
        status, answer = http(url, "POST", "/subjects/a/versions", {"schema": schema, **chosen})
        return (answer["id"], answer["version"]) if status == 200 else answer["error_code"]

    assert http(url, "PUT", "/mode", {"mode": "IMPORT"}) == (200, {"mode": "IMPORT"})
    assert [register('"int"', id=70, version=4), register('"string"', id=70), register('"string"')] == [
        *((70, 4), 42205, 42205)
    ]
    http(url, "PUT", "/mode/a", {"mode": "READONLY"})
    assert (register('"long"'), register('"int"')) == (42205, (70, 4))
    assert [http(url, "DELETE", path)[0] for path in ("/mode/a", "/mode")] == [200, 200]
    assert register('"long"') == (71, 5)


def test_users_must_authenticate(cluster):
    url = cluster.schemas.listen(port=0, users={"alice": "s3:cret"}).url
    for credentials, status in (
        (b"alice:s3:cret", 200),
        (b"alice:wrong", 401),
        (b"bob:s3:cret", 401),
        (b"", 401),
    ):
        header = f"Basic {base64.b64encode(credentials).decode()}"
        assert http(url, "GET", "/subjects", Authorization=header)[0] == status


def test_server_must_not_be_reachable_by_accident(cluster, monkeypatch):
    monkeypatch.setattr("streamlog.schemas.server.is_loopback", lambda host: False)
    with pytest.raises(errors.ListenerError, match="insecure=True"):
        cluster.schemas.listen(port=0)


def test_nothing_outside_the_references_is_fetched(cluster, tmp_path):
    requests = []

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            requests.append(self.path)
            self.send_error(404)

    (tmp_path / "local.proto").write_text('syntax = "proto3"; message Local {}')
    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            address = f"http://127.0.0.1:{server.server_port}/money.json"
            schema = {"properties": {"total": {"$ref": address}}}
            with pytest.raises(errors.InvalidSchemaError, match="nothing is fetched"):
                cluster.schemas.register("a", schema, "JSON")
            cluster.schemas.register("money", {"type": "integer"}, "JSON")
            with pytest.raises(errors.SerializationError, match="'total'"):
                send(
                    cluster,
                    "a",
                    serde.json_schema(schema, references=[(address, "money", 1)]),
                    {"total": "x"},
                )
        finally:
            server.shutdown()
            thread.join()
    assert requests == []
    with pytest.raises(errors.InvalidSchemaError, match="not among the references"):
        cluster.schemas.register("b", proto("", f'import "{tmp_path}/local.proto";'), "PROTOBUF")


def test_empty_users_admit_no_one(cluster):
    url = cluster.schemas.listen(port=0, users={}).url
    for headers in ({}, {"Authorization": "Basic Og=="}):
        assert http(url, "GET", "/subjects", **headers)[0] == 401


def test_requests_of_web_pages_are_rejected(cluster, url):
    rebound = [{"Host": host} for host in ("other.example:8081", "127.0.0.1.other.example", "[2001:db8::1]")]
    cross_site = [{"Origin": origin} for origin in ("https://other.example", "http://127.0.0.1:1", "null")]
    for headers in (*rebound, *cross_site):
        assert http(url, "GET", "/subjects", **headers)[0] == 400
        assert http(url, "POST", "/subjects/a/versions", {"schema": '"int"'}, **headers)[0] == 400
    for headers in ({"Host": "LocalHost"}, {"Host": "[::1]:9"}, {"Host": "127.0.0.2:9"}, {"Origin": url}):
        assert http(url, "GET", "/subjects", **headers) == (200, [])


def test_public_server_accepts_any_host_name(cluster):
    with HttpServer(
        Application(cluster.schemas, None, False), feature="a registry", extra="schemas"
    ) as server:
        assert http(server.url, "GET", "/subjects", Host="registry.example") == (200, [])
