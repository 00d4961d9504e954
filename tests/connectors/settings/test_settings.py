"""Connector configuration files, including those of Kafka Connect."""

import json
import re
from base64 import b64decode
from pathlib import Path
from typing import Any

import pytest

from streamlog import Record, connectors
from streamlog.connectors.settings import endpoints
from streamlog.connectors.settings.endpoints import Step
from streamlog.connectors.settings.kafka_connect import KINDS, steps_of
from streamlog.connectors.settings.placeholders import filled
from streamlog.connectors.settings.properties import parse_properties
from streamlog.connectors.settings.settings import read_settings
from streamlog.errors import ConfigError
from streamlog.errors.redacting import without_passwords
from tests.connectors.http_server import serving

FILES = {"connector.class": "FileStreamSource", "tasks.max": 1, "file": "app.log", "topic": "lines"}
JDBC = {"connector.class": "io.confluent.connect.jdbc.JdbcSinkConnector", "topics": "orders"}


@pytest.fixture(autouse=True)
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.chdir(tmp_path)
    return tmp_path


def test_kafka_connect_file_formats(folder: Path) -> None:
    written = {
        "rest.json": json.dumps({"name": "logs", "config": FILES}),
        "logs.json": json.dumps(FILES),
        "list.json": json.dumps([{"name": "logs", "config": {"name": "logs", **FILES}}]),
        "x.properties": "# a file source\nname=logs\n" + "".join(f"{n}={v}\n" for n, v in FILES.items()),
    }
    for name, content in written.items():
        Path(name).write_text(content)
        [step] = read_settings(name)
        assert step[:3] == ("logs", str(folder / "app.log"), "topic:lines"), name
        assert step.options == {"errors_tolerance": "none", "tasks_max": 1, "format": "text"}


def test_translated_connectors_run(cluster: Any, folder: Path) -> None:
    (folder / "app.log").write_text("one\ntwo\n")
    sink = {"connector.class": "FileStreamSink", "file": "copy", "topics": "lines,others"}
    table = {"connection.url": "jdbc:sqlite:copy.db", "table.name.format": "kafka_${topic}"}
    database = {**JDBC, **table, "topics": "lines"}
    cluster.create_topic("others")
    with connectors.Worker(cluster) as worker:
        for name, config in (("in", FILES), ("out", sink), ("db", database)):
            for step in steps_of(name, {option: str(value) for option, value in config.items()}):
                endpoints.add(worker, *step)
        worker.run(stop_at_end=True)
    assert (folder / "copy").read_text() == "one\ntwo\n"
    import sqlite3

    assert sqlite3.connect("copy.db").execute("SELECT value FROM kafka_lines").fetchall() == [
        ("one",),
        ("two",),
    ]


@pytest.mark.parametrize(
    ("url", "translated"),
    [
        ("jdbc:postgresql://db:5432/shop", "postgresql://ann:p%40ss%2Fw@db:5432/shop"),
        (
            "jdbc:postgresql://db/shop?user=bob&sslmode=require",
            "postgresql://ann:p%40ss%2Fw@db/shop?sslmode=require",
        ),
        ("jdbc:sqlite:/var/shop.db", "sqlite:////var/shop.db"),
    ],
)
def test_urls_of_databases(url: str, translated: str) -> None:
    config = {**JDBC, "connection.url": url, "connection.user": "ann", "connection.password": "p@ss/w"}
    [step] = steps_of("db", config)
    assert step.target == translated and step.source == ["topic:orders"]


def test_each_table_gets_a_connector() -> None:
    config = {
        "connector.class": "io.aiven.connect.jdbc.JdbcSourceConnector",
        "connection.url": "jdbc:sqlite:shop.db",
        "mode": "incrementing",
        "incrementing.column.name": "number",
        "table.whitelist": "orders, users",
        "topic.prefix": "shop-",
    }
    options = {"errors_tolerance": "none", "column": "number"}
    assert steps_of("shop", config) == [
        Step(
            "shop-orders",
            "sqlite:///shop.db",
            "topic:shop-orders",
            {**options, "append": True, "select": "orders"},
        ),
        Step(
            "shop-users",
            "sqlite:///shop.db",
            "topic:shop-users",
            {**options, "append": True, "select": "users"},
        ),
    ]
    [step] = steps_of("shop", {**config, "query": "SELECT 1"})
    assert step.target == "topic:shop-" and step.options["select"] == "SELECT 1"


@pytest.mark.parametrize(
    ("config", "target", "options"),
    [
        (
            {
                "connector.class": "io.confluent.connect.elasticsearch.ElasticsearchSinkConnector",
                "connection.url": "https://search:9200",
                "connection.username": "ann",
                "connection.password": "a:b",
                "key.ignore": "true",
                "schema.ignore": "true",
            },
            "https://ann:a%3Ab@search:9200/",
            {"key_ignore": True},
        ),
        (
            {"connector.class": "ElasticsearchSinkConnector", "connection.url": "https://proxy/search"},
            "https://proxy/search/{topic}",
            {},
        ),
        (
            {
                "connector.class": "io.confluent.connect.s3.S3SinkConnector",
                "s3.bucket.name": "lake",
                "s3.region": "eu-central-1",
                "store.url": "http://127.0.0.1:9000",
                "aws.access.key.id": "K",
                "aws.secret.access.key": "S/1",
                "format.class": "io.confluent.connect.s3.format.parquet.ParquetFormat",
                "partitioner.class": "io.confluent.connect.storage.partitioner.FieldPartitioner",
                "partition.field.name": "country,city",
                "flush.size": "1000",
            },
            "s3://K:S%2F1@lake/topics?region=eu-central-1&endpoint_override=127.0.0.1%3A9000&scheme=http",
            {"file_records_max": 1000, "append": True, "partition_by": ["country", "city"]},
        ),
        (
            {
                "connector.class": "io.confluent.connect.http.HttpSinkConnector",
                "http.api.url": "https://example.org/hook",
                "headers": "X-One:1|X-Two: 2",
                "request.method": "PUT",
                "batch.max.size": "10",
            },
            "webhook+https://example.org/hook",
            {"method": "PUT", "batch": 10, "headers": {"X-One": "1", "X-Two": "2"}},
        ),
    ],
)
def test_search_engines_buckets_and_webhooks(config: dict[str, str], target: str, options: Any) -> None:
    """Only the translation is tested; no connector is started."""
    [step] = steps_of("s", {**config, "topics": "orders"})
    assert step == Step("s", ["topic:orders"], target, {"errors_tolerance": "none", **options})
    endpoints.check(step.source, step.target)


def test_kafka_connects_http_sink_sends(cluster: Any) -> None:
    pytest.importorskip("urllib3")
    cluster.create_topic("orders")
    with cluster.producer() as producer:
        producer.send_many("orders", [(None, b"1"), (None, b"2")])
    with serving() as server, connectors.Worker(cluster) as worker:
        config = {
            "connector.class": "HttpSink",
            "topics": "orders",
            "http.api.url": f"{server.url}/hook",
            "headers": "X-One:1",
            "batch.max.size": "10",
            "auth.type": "basic",
            "connection.user": "ann",
            "connection.password": "a:b",
        }
        [step] = steps_of("hook", config)
        endpoints.add(worker, *step)
        worker.run(stop_at_end=True)
        [request] = server.requests
    assert (request.target, request.body, request.headers["x-one"]) == ("/hook", b"[1,2]", "1")
    assert b64decode(request.headers["authorization"].removeprefix("Basic ")) == b"ann:a:b"


def test_pk_mode_none_drops_the_record_key() -> None:
    [step] = steps_of("db", {**JDBC, "connection.url": "jdbc:sqlite:x"})
    assert step.options["transform"](Record(key=b"k", value=b"v")) == Record(value=b"v")
    [step] = steps_of(
        "db", {**JDBC, "connection.url": "jdbc:sqlite:x", "pk.mode": "record_key", "pk.fields": "id"}
    )
    assert step.options == {"errors_tolerance": "none", "key": "id", "key_ignore": False}


@pytest.mark.parametrize(
    ("config", "message"),
    [
        ({"connector.class": "FileStreamSorce"}, "did you mean 'FileStreamSource'?"),
        ({"connector.class": "com.example.Telegram"}, "supported: FileStreamSource"),
        ({**FILES, "fil": "x"}, "fil is not supported; did you mean 'file'?"),
        (
            {**FILES, "transforms": "a"},
            "transforms is not supported; use transform=",
        ),
        (
            {**FILES, "value.converter": "io.confluent.connect.avro.AvroConverter"},
            "supported: stringconverter or",
        ),
        ({"connector.class": "FileStreamSink", "file": "x"}, "topics is missing"),
        ({**JDBC, "connection.url": "x", "insert.mode": "update"}, "supported: insert or upsert"),
    ],
)
def test_unsupported_options_are_rejected(config: dict[str, object], message: str) -> None:
    with pytest.raises(ConfigError) as caught:
        steps_of("s", {option: str(value) for option, value in config.items()})
    assert message in str(caught.value)


def test_translated_options_exist() -> None:
    """Every translated option is a parameter of the source, sink or connector."""
    from inspect import signature

    from streamlog.connectors.running.options import Options

    makers = {
        "JdbcSource": connectors.query,
        "JdbcSink": connectors.sql,
        "ElasticsearchSink": connectors.search,
        "S3Sink": connectors.parquet,
        "HttpSink": connectors.webhook,
    }
    for kind in KINDS:
        for name in filter(None, kind.options.values()):
            assert name in Options.__struct_fields__ or name in signature(makers[kind.names[0]]).parameters


def test_secrets(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("DB_PASSWORD", "p@ss word")
    (folder / "db.properties").write_text("user = ann\npassword: ge\\\n   heim\\u00e4\n")
    (folder / "token").write_text("ab:cd\n")
    given = {
        "to": "postgresql://${file:db.properties:user}:${env:DB_PASSWORD}@db/shop",
        "headers": [{"Authorization": "Bearer ${directory:.:token}"}],
        "other": "${file:db.properties:password}",
        "number": 7,
        "topic": "${topic}",
    }
    found = filled(given, "f")
    assert found == {
        "to": "postgresql://ann:p%40ss%20word@db/shop",
        "headers": [{"Authorization": "Bearer ab:cd"}],
        "other": "geheimä",
        "number": 7,
        "topic": "${topic}",
    }
    for secret in ("p@ss word", "p%40ss%20word", "ab:cd", "geheimä"):
        assert secret not in without_passwords(f"the server says {secret!r}")
    assert without_passwords("it is ab:cd") == "it is ${directory:.:token}"


@pytest.mark.parametrize(
    "missing",
    ["${env:NO_SUCH}", "${file:/no/such:x}", "${file:there:x}", "${directory:.:no}", "${directory:.:../x}"],
)
def test_a_missing_secret_is_named(folder: Path, missing: str) -> None:
    (folder / "there").write_text("y=1")
    with pytest.raises(ConfigError) as caught:
        filled(f"x{missing}", "connectors.toml: report")
    assert str(caught.value).startswith(f"connectors.toml: report: {missing} cannot be resolved")


def test_an_unknown_kind_of_placeholder() -> None:
    with pytest.raises(ConfigError, match=r"allowed: \$\{env:NAME\}"):
        filled("${vault:x:y}", "f")


def test_java_properties() -> None:
    text = "a=1\n  b : two words \nc three\n! no\n#no\n\nd\\ e=x\\ty\\\\\nf=one,\\\n    two\ng\nh==\n"
    assert parse_properties(text) == {
        "a": "1", "b": "two words ", "c": "three", "d e": "x\ty\\", "f": "one,two", "g": "", "h": "=",
    }  # fmt: skip


@pytest.mark.parametrize(
    ("name", "content", "message"),
    [
        ("a.json", "{", "cannot be read"),
        ("a.json", "{}", "defines no connectors"),
        ("a.json", '{"x": {"from": "a", "to": "t", "to": "u"}}', "'to' appears twice"),
        ("a.toml", "[x]\nfrom = \u201ca\u201d", "typographic quotes"),
        ("a.toml", '[x]\nfrom = "C:\\logs"', "write each backslash twice"),
        ("a.toml", "[x]\nfrom = '\udce4'", "line 2: not UTF-8"),
        ("a.json", "[1]", "one table per connector"),
        ("a.json", '{"x": {"from": [], "to": "t"}}', 'x needs from = "..."'),
        ("a.json", '{"x": 1}', 'x needs from = "..."'),
    ],
)
def test_invalid_files_are_rejected(name: str, content: str, message: str) -> None:
    Path(name).write_text(content, "utf-8", "surrogateescape")
    with pytest.raises(ConfigError) as caught:
        read_settings(name)
    assert message in str(caught.value) and name in str(caught.value)


def test_connector_names_are_unique_per_endpoint() -> None:
    paths = [
        "/a/b.log",
        "/a-b.log",
        "/a_b.log",
        "/a b.log",
        "/a/b/log",
        "/a/*.log",
        "/a/?.log",
        "/ä/b.log",
        "/to/a",
    ]
    urls = ["s3://a/b.log", "s3://a-b.log", "sqlite:///a/b.log", "sqlite:////a/b.log"]
    pairs = [(path, "lines") for path in (*paths, *urls)] + [("/a", "to-lines"), ("/a/to", "lines")]
    names = {endpoints.name_for(*pair) for pair in pairs}
    assert len(names) == len(pairs) and {"a-b.log-to-lines", "a_b.log-to-lines"} < names
    assert endpoints.name_for(*pairs[1]) == endpoints.name_for(*pairs[1])
    assert all(re.fullmatch(r"[\w.-]+", name, re.ASCII) for name in names)


@pytest.mark.parametrize("newline", ["\n", "\r\n", "\r"])
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
@pytest.mark.parametrize(
    ("name", "content"),
    [
        ("A.TOML", '[a]\nfrom = "/\xe4.log"\nto = "topic:t"\n'),
        ("A.JSON", '{"a": {\n"from": "/\xe4.log",\n"to": "topic:t"}}\n'),
        ("a.Properties", "name=a\nconnector.class=FileStreamSource \nfile=/\xe4.log\ntopic=t\t\n"),
    ],
)
def test_files_saved_by_other_editors(name: str, content: str, encoding: str, newline: str) -> None:
    Path(name).write_text(content, encoding, newline=newline)
    assert [step[:3] for step in read_settings(name)] == [("a", "/\xe4.log", "topic:t")]


def test_secrets_saved_by_other_editors() -> None:
    Path("token").write_bytes("t0ken\r\n".encode("utf-8-sig"))
    Path("db.properties").write_bytes("password=p\xe4ss\r\n".encode("latin-1"))
    assert filled(["${directory:.:token}", "${file:db.properties:password}"], "f") == ["t0ken", "p\xe4ss"]


def test_quoted_booleans_are_converted() -> None:
    def converted(value: str) -> Any:
        return endpoints._split_options("s", connectors.search, {}, {"key_ignore": value})[0]["key_ignore"]

    assert converted("False") is False and converted("yes") is True
    with pytest.raises(ConfigError, match="allowed: true, false"):
        converted("never")


@pytest.mark.parametrize(("first", "second", "expected"), [("5", "9", 5), ("9", "5", 5), ("9", "-1", 9)])
def test_shorter_rotation_interval_applies(first: str, second: str, expected: int) -> None:
    config = {
        "connector.class": "S3Sink",
        "topics": "t",
        "s3.bucket.name": "b",
        "format.class": "ParquetFormat",
    }
    [step] = steps_of("s", {**config, "rotate.interval.ms": first, "rotate.schedule.interval.ms": second})
    assert step.options["file_ms_max"] == expected


def test_schema_pattern_qualifies_tables() -> None:
    config = {"connector.class": "JdbcSource", "connection.url": "jdbc:sqlite:x", "table.whitelist": "orders"}
    [step] = steps_of("s", {**config, "schema.pattern": "sales"})
    assert (step.target, step.options["select"]) == ("topic:orders", "sales.orders")


@pytest.mark.parametrize(
    "url",
    ["http://u:{}@h:1/{}?r=a@b", "webhook+http://u:{}@h/{}/a@b", "postgresql://u:a/{}@h/{}?user=a@b"],
)
def test_name_includes_the_address_before_a_later_at_sign(url: str) -> None:
    pairs = ("secret", "x"), ("changed", "x"), ("secret", "y")
    name, same, other = (endpoints.name_for("t", url.format(*pair)) for pair in pairs)
    assert name == same != other


def test_url_with_at_sign_resumes_from_its_shorter_name(cluster) -> None:
    cluster.create_topic("t", partitions=2)
    with cluster.consumer(group_id=f"connect-{endpoints.name_for('t', 'http://b')}") as consumer:
        consumer.assign([("t", 1)])
        consumer.commit({("t", 1): 0})
    name = endpoints.name_in(cluster, "t", "http://h/i?r=a@b")
    assert cluster.consumer_group(f"connect-{name}").offsets()
    other = endpoints.name_in(cluster, "t", "http://h/other?r=a@b")
    assert other != name and list(cluster.groups) == [f"connect-{name}"]
