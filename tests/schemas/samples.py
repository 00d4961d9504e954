"""Schemas, and functions that write and read records, for the tests of the registry."""

import json
from dataclasses import dataclass
from http.client import HTTPConnection
from urllib.parse import urlsplit

from google.protobuf import descriptor_pb2, descriptor_pool, message_factory, text_format, timestamp_pb2

BIG = 73314510714175489
"""An integer that no double holds."""


def field(name, type, **more):
    return {"name": name, "type": type, **more}


def record(*fields, name="Order", **more):
    return json.dumps({"type": "record", "name": name, "namespace": "shop", "fields": fields, **more})


def decimal(precision, scale):
    return {"type": "bytes", "logicalType": "decimal", "precision": precision, "scale": scale}


def proto(body, head=""):
    return f'syntax = "proto3";\npackage shop;\n{head}\nmessage Order {{ {body} }}\n'


ID = field("id", "long")
CITY = field("city", "string", default="Oulu")


@dataclass
class Order:
    id: int
    city: str = "Oulu"


def _message_classes():
    pool = descriptor_pool.DescriptorPool()
    pool.AddSerializedFile(timestamp_pb2.DESCRIPTOR.serialized_pb)
    of = "label: LABEL_OPTIONAL type:"
    for text in (
        f"""name: "shop/money.proto" package: "shop" syntax: "proto3"
        message_type {{ name: "Money" field {{ name: "cents" number: 1 {of} TYPE_INT64 }} }}""",
        f"""name: "shop/sale.proto" package: "shop" syntax: "proto3"
        dependency: "shop/money.proto" dependency: "google/protobuf/timestamp.proto"
        message_type {{ name: "Unused" }}
        message_type {{ name: "Sale"
          field {{ name: "id" number: 1 {of} TYPE_INT64 }}
          field {{ name: "total" number: 2 {of} TYPE_MESSAGE type_name: ".shop.Money" }}
          field {{ name: "sold" number: 3 {of} TYPE_MESSAGE type_name: ".google.protobuf.Timestamp" }}
          nested_type {{ name: "Line" field {{ name: "sku" number: 1 {of} TYPE_STRING }} }} }}""",
    ):
        pool.Add(text_format.Parse(text, descriptor_pb2.FileDescriptorProto()))
    return [
        message_factory.GetMessageClass(pool.FindMessageTypeByName(f"shop.{name}"))
        for name in ("Sale", "Sale.Line")
    ]


Sale, Line = _message_classes()


def send(cluster, topic, serializer, *values, key=None, **options):
    cluster.create_topic(topic, exist_ok=True)
    with cluster.producer(value_serializer=serializer, **options) as producer:
        for value in values:
            producer.send(topic, value, key)


def records(cluster, topic, deserializer=None, **options):
    with cluster.consumer(value_deserializer=deserializer, stop_at_end=True, **options) as consumer:
        consumer.assign([(topic, 0)])
        return list(consumer)


def read(cluster, topic, deserializer="schema"):
    return [one.value for one in records(cluster, topic, deserializer)]


def rows(cluster, statement):
    return [tuple(row) for row in cluster.sql(statement)]


def http(url, method, path, body=None, **headers):
    """Return the status and the JSON of a response."""
    connection = HTTPConnection(urlsplit(url).netloc, timeout=60)
    try:
        data = body if body is None or isinstance(body, bytes) else json.dumps(body)
        connection.request(method, path, data, {"Content-Type": "application/json", **headers})
        response = connection.getresponse()
        return response.status, json.loads(response.read())
    finally:
        connection.close()
