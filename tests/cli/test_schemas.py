"""`streamlog schemas`, and registered data in `produce`, `consume` and `serve`."""

import json
import re

import pytest

from streamlog.cli.records.schema_input import read_schema
from tests.schemas.samples import BIG, CITY, ID, decimal, field, http, proto, record


@pytest.fixture
def order(tmp_path):
    path = tmp_path / "order.avsc"
    path.write_text(record(ID, CITY, field("total", ["null", decimal(30, 2)], default=None)))
    return str(path)


def test_subcommands(cli, order):
    assert cli("schemas", "register", "orders-value", order).text == "orders-value version 1 has id 1\n"
    breaking = record(field("mail", "string")).encode()
    checked = cli("schemas", "check", "orders-value", "-", stdin=breaking)
    assert (checked.code, "'mail'" in checked.text) == (1, True)
    cli("schemas", "register", "orders-value", "-", stdin=breaking).failed(1, "'mail'")
    assert cli("schemas", "set-compatibility", "none", "orders-value").code == 0
    assert (
        cli("schemas", "register", "orders-value", "-", "--json", stdin=b'{"type": "object"}').json["type"]
        == "JSON"
    )
    assert cli("schemas", "subjects").text.split()[5:] == ["orders-value", "2", "2", "JSON", "NONE"]
    assert cli("schemas", "delete", "orders-value", "2").text == "soft-deleted version 2 of orders-value\n"
    assert [
        one["deleted"] for one in cli("schemas", "versions", "orders-value", "--deleted", "--json").json
    ] == [False, True]
    assert cli("schemas", "get", "orders-value").json == cli("schemas", "by-id", "1").json
    cli("schemas", "get", "order-value").failed(1, "did you mean 'orders-value'")


def test_produce_encodes_and_consume_decodes(cli, order):
    line = b'{"id":%d,"city":"Oulu","total":1234567890123456789.50}\n' % BIG
    assert cli("produce", "orders", "--create", "--schema", order, stdin=line).code == 0
    assert (
        cli("produce", "orders", "--format", "csv", "--schema", stdin=b"id,city,total\n2,90100,0.1\n").code
        == 0
    )
    cli("produce", "orders", "--schema", stdin=b'{"id": 1.5}\n').failed(1, "line 1", "'id'")
    assert cli("consume", "orders").out == line + b'{"id":2,"city":"90100","total":0.10}\n'
    assert json.loads(cli("consume", "orders", "--json").json_lines[0]["value"])["id"] == BIG
    for options in (["--no-decode"], ["--format", "raw"]):
        assert cli("consume", "orders", *options).out.startswith(b"\0\0\0\0\1")


def test_protobuf_with_a_reference_and_a_key_schema(cli):
    money = b'syntax = "proto3"; message Money { int64 cents = 1; }'
    assert cli("schemas", "register", "money", "-", stdin=money).code == 0
    assert cli("schemas", "register", "a-key", "-", stdin=b'"string"').code == 0
    text = proto("message Line { Money price = 1; }", 'import "money.proto";').encode()
    assert (
        cli("schemas", "register", "a-value", "-", "--reference", "money.proto=money", stdin=text).code == 0
    )
    options = ["--format", "key-value", "--message", "Order.Line", "--key-schema", "--schema"]
    assert cli("produce", "a", "--create", *options, stdin=b'hat\t{"price":{"cents":5}}\n').code == 0
    assert cli("consume", "a", "--format", "key-value").out == b'"hat"\t{"price":{"cents":5}}\n'


@pytest.mark.integration
def test_serve_prints_the_address_and_requires_its_users(process, tmp_path):
    users = tmp_path / "users"
    users.write_text("alice:secret\n")
    users.chmod(0o600)
    server = process("serve", "--port", "0", "--schema-registry", "0", "--users", str(users))
    url = next(filter(None, (re.search(r"http://\S+", line.decode()) for line in server.stdout)))[0]
    assert http(url, "GET", "/subjects")[0] == 401
    assert http(url, "GET", "/subjects", Authorization="Basic YWxpY2U6c2VjcmV0") == (200, [])


@pytest.mark.parametrize(
    ("text", "type"),
    [
        ('{"type": "array", "items": {"type": "object"}}', "JSON"),
        ('{"type": "string", "maxLength": 5}', "JSON"),
        ('{"type": ["string", "null"]}', "JSON"),
        ('{"type": "array", "items": "string"}', "AVRO"),
        ('syntax = "proto3";\r\nmessage A {}', "PROTOBUF"),
    ],
)
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_type_of_a_schema_file_is_detected(tmp_path, text, type, encoding):
    (tmp_path / "schema").write_bytes(text.encode(encoding))
    assert read_schema(str(tmp_path / "schema"), None) == (text, type)


def test_unchanged_record_keeps_its_bytes_through_a_pipe(cli, order):
    assert cli("schemas", "register", "orders-key", "-", stdin=b'"long"').code == 0
    options = ["--create", "--format", "key-value", "--key-schema", "--schema", order]
    assert cli("produce", "orders", *options, stdin=b'7\t{"id":1}\n').code == 0
    line = cli("consume", "orders", "--json").out
    copied = cli(
        "produce", "copy", "--create", "--format", "json", stdin=line + line.replace(b"Oulu", b"Pori", 1)
    )
    assert "1 of the keys and values" in copied.err
    [original], (same, edited) = (
        cli("consume", name, "--json", "--no-decode").json_lines for name in ("orders", "copy")
    )
    assert (same["key"], same["value"], edited["key"]) == (
        original["key"],
        original["value"],
        original["key"],
    )
    assert json.loads(edited["value"])["city"] == "Pori"


def test_json_input_keeps_its_digits(cli):
    line = b'{"key":"k","value":{"n":0.12345678901234567891}}'
    assert cli("produce", "t", "--create", "--format", "json", stdin=line).code == 0
    assert cli("consume", "t").out == b'{"n":0.12345678901234567891}\n'
