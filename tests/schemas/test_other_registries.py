"""The remote client with mocks of other registries. tests/integration/registries has the tests with a real one."""

import json
import ssl

import pytest

import streamlog
from streamlog import Record, connectors, errors, serde
from streamlog.schemas import connection, remote
from streamlog.schemas.state import State
from tests.connectors.http_server import serving
from tests.schemas.other_registries import Confluent, Karapace
from tests.schemas.samples import CITY, ID, Order, Sale, field, read, record, records, rows, send
from tests.wire.tls_files import make_tls_files

MONEY = record(field("cents", "long"), name="Money")
PRICED, PRICE = record(field("price", "shop.Money")), {"price": {"cents": 250}}
ENCRYPT = {"name": "protect", "kind": "TRANSFORM", "type": "ENCRYPT", "mode": "WRITEREAD"}


@pytest.fixture(autouse=True)
def short_pauses(monkeypatch):
    monkeypatch.setattr(connection, "_BACKOFF_MS", 1)


@pytest.fixture
def karapace():
    with Karapace() as mock:
        yield mock


@pytest.fixture
def confluent():
    with Confluent() as mock:
        yield mock


# -- what Karapace omits ---------------------------------------------------------------------------------


@pytest.mark.parametrize("auto_register", [True, False])
def test_references_survive_a_lookup(karapace, auto_register):
    karapace.cluster().schemas.register("money", MONEY)
    karapace.cluster().schemas.register("orders-value", PRICED, references=[("shop.Money", "money", 1)])
    format = serde.avro(PRICED, references=[("shop.Money", "money", -1)], auto_register=auto_register)
    with karapace.connect() as cluster:
        send(cluster, "orders", format, PRICE)
        assert read(cluster, "orders") == [PRICE]
        assert cluster.schemas.by_id(2).references == (("shop.Money", "money", 1),)


def test_no_guid_is_invented(karapace):
    with karapace.connect() as cluster:
        with pytest.raises(errors.SchemaRegistryError, match='use id_in="prefix"'):
            send(cluster, "orders", serde.avro(Order, id_in="header"), Order(7))
        assert (cluster.schemas.get("orders-value").guid, records(cluster, "orders")) == (None, [])


@pytest.mark.parametrize(
    "body", ["Not Found", b"404: Not Found", {"error_code": 404, "message": ""}, {"error_code": 0}], ids=str
)
def test_missing_endpoint_is_not_an_outage(karapace, body):
    karapace.not_found = body
    digests = [Record(key=b"\1" + bytes([number]) * 31, value=b"{}") for number in range(50)]
    with karapace.connect() as cluster:
        assert cluster.schemas.to_json(digests) == digests
        assert len(karapace.requests) == 3
    with karapace.connect("/elsewhere", schema_registry_timeout=0) as cluster:
        for call in (lambda: cluster.schemas.to_json(digests), lambda: cluster.schemas.get("orders-value")):
            with pytest.raises(errors.SchemaRegistryUnavailableError):
                call()


def test_check_follows_the_level(karapace):
    with karapace.connect() as cluster:
        registry = cluster.schemas
        assert registry.check("a", '"int"') and registry.compatibility("a") == "BACKWARD"
        with pytest.raises(errors.InvalidSchemaError):
            registry.check("a", '"integer"')
        registry.register("a", record(ID))
        registry.register("a", record(ID, CITY))
        assert registry.check("a", record(ID, field("city", "string"))) and not registry.check("a", '"int"')
        registry.set_compatibility("BACKWARD_TRANSITIVE", "a")
        assert "'city'" in registry.check("a", record(ID, field("city", "string"))).messages[0]
        with pytest.raises(errors.SchemaRegistryError, match="does not support DELETE /config"):
            registry.set_compatibility(None)


# -- followers and retries -------------------------------------------------------------------------------


@pytest.mark.parametrize("kind", [Karapace, Confluent])
def test_lagging_follower_is_awaited(kind):
    with kind() as mock, mock.connect() as cluster, mock.connect() as other:
        mock.lag = 4
        assert cluster.schemas.register("money", MONEY) == cluster.schemas.get("money")
        mock.lag = 4
        data = serde.protobuf(Sale).bind(cluster, "sales").serialize(Sale(id=7))
        mock.lag = 4
        schema = other.schemas.by_id(3)
        mock.lag = 4
        assert other.schemas.decode(Record(value=data)).value["id"] == 7
        assert (schema.type, mock.lag) == ("PROTOBUF", 0)


def test_follower_that_never_catches_up_is_an_outage(karapace):
    karapace.lag = 100
    with karapace.connect(schema_registry_timeout=0) as cluster:
        with pytest.raises(errors.SchemaRegistryUnavailableError, match="has registered the id 1") as caught:
            cluster.schemas.register("money", MONEY)
        assert caught.value.retriable


def test_binary_data_is_awaited_only_once(karapace):
    with karapace.connect() as cluster:
        for number in range(1, 11):
            assert cluster.schemas.decode(Record(value=bytes([0, 0, 0, 0, number, 0]))) is None
    assert len(karapace.requests) == remote.LAG_ATTEMPTS + 9


def test_deletion_is_not_repeated(confluent):
    with confluent.connect() as cluster:
        for fields in ([ID], [ID, CITY]):
            confluent.lost = 1
            cluster.schemas.register("a", record(*fields))
        confluent.lost = 1
        with pytest.raises(errors.SchemaRegistryUnavailableError, match="may have taken effect") as caught:
            cluster.schemas.delete("a", "latest")
        assert (cluster.schemas.versions("a"), caught.value.retriable) == ([1], False)


# -- contexts --------------------------------------------------------------------------------------------


@pytest.fixture
def contexts(confluent):
    """Two contexts, in which the same subjects and ids have different field names."""
    for context, name in ((".", "cents"), (".staging", "pence")):
        registry = confluent.cluster(context).schemas
        registry.register("money", record(field(name, "long"), name="Money"))
        registry.register("orders-value", PRICED, references=[("shop.Money", "money", 1)])
    return confluent


@pytest.mark.parametrize(
    ("path", "other", "names"),
    [("", ".staging", ["cents", "pence"]), ("/contexts/.staging", ".", ["pence", "cents"])],
)
def test_each_context_has_its_own_ids(contexts, path, other, names):
    data, subject = b"\0\0\0\0\2\4", f":{other}:orders-value"
    own_value, other_value = ({"price": {name: 2}} for name in names)
    with contexts.connect(path) as cluster:
        assert cluster.schemas.get(subject).context == other
        assert cluster.schemas.json_encoder(subject)(json.dumps(other_value)) == data
        assert cluster.schemas.decode(Record(value=data)).value == own_value
    with contexts.connect(path) as cluster:
        assert cluster.schemas.decode(Record(value=data)).value == own_value
        bound = serde.avro(PRICED, references=[("shop.Money", "money", 1)], subject=subject).bind(
            cluster, "a"
        )
        assert (bound.deserialize(data), bound.serialize(other_value)) == (other_value, data)


def test_guid_of_another_context_does_not_replace_an_id(contexts):
    header = (
        "__value_schema_id",
        b"\1" + bytes.fromhex(contexts.cluster(".staging").schemas.get("money").guid.replace("-", "")),
    )
    with contexts.connect() as cluster:
        assert cluster.schemas.decode(Record(value=b"\4", headers=(header,))).value == {"pence": 2}
        assert cluster.schemas.decode(Record(value=b"\0\0\0\0\1\4")).value == {"cents": 2}


@pytest.mark.parametrize(
    "use",
    [
        lambda cluster: send(cluster, "names", "schema", "Ann"),
        lambda cluster: send(cluster, "names", serde.avro('"string"'), "Ann"),
        lambda cluster: cluster.schemas.latest("names-value"),
    ],
    ids=["latest", "registering", "optional"],
)
def test_namesake_in_another_context_is_not_used(contexts, use):
    contexts.cluster(".staging").schemas.register("names-value", '"string"')
    with contexts.connect() as cluster:
        with pytest.raises(errors.SchemaNotFoundError, match=r"only in the context.*/contexts/\.staging"):
            use(cluster)
        cluster.schemas.register("names-value", '"string"')
        use(cluster)


def test_contexts_and_rules_in_the_topic_of_confluents_registry():
    state = State()
    for subject, more in ((":.staging:a", {}), ("a", {"ruleSet": {"domainRules": [ENCRYPT]}})):
        key = {"keytype": "SCHEMA", "subject": subject, "version": 1}
        state.apply(json.dumps(key).encode(), json.dumps({"id": 1, "schema": '"int"', **more}).encode())
    assert (state.by_id(1).context, state.by_id(1).rules) == (".", ("protect (ENCRYPT)",))


# -- rules -----------------------------------------------------------------------------------------------


def copy(cluster):
    app = streamlog.Streams(cluster, "shop", dead_letters="letters")
    app.stream("clear", value=serde.avro(Order)).to("orders")
    app.run(stop_at_end=True)


def insert(cluster):
    cluster.sql("CREATE STREAM orders (id BIGINT, city STRING) WITH (value_format='AVRO')")
    cluster.sql("INSERT INTO orders VALUES (7, 'Oulu')")


@pytest.mark.parametrize(
    "write",
    [
        lambda cluster: send(cluster, "orders", "schema", {"id": 7}),
        lambda cluster: send(cluster, "orders", serde.avro(Order), Order(7)),
        lambda cluster: send(cluster, "orders", serde.avro(record(ID), auto_register=False), {"id": 7}),
        lambda cluster: cluster.schemas.json_encoder("orders-value"),
        copy,
        insert,
    ],
    ids=["latest", "new", "older", "json", "stream", "sql"],
)
def test_rules_prevent_writing(confluent, write):
    for fields in ([ID], [ID, CITY]):
        confluent.cluster().schemas.register("orders-value", record(*fields))
    confluent.rule_sets[2] = {"domainRules": [ENCRYPT]}
    with confluent.connect() as cluster:
        cluster.create_topic("orders", partitions=2)
        send(cluster, "clear", serde.avro(Order), Order(7))
        with pytest.raises(errors.StreamlogError, match=r"cannot apply: protect \(ENCRYPT\)"):
            write(cluster)
        for name in {"orders", "letters"}.intersection(cluster.topics):
            assert [one for partition in cluster.topic(name) for one in partition.read()] == []
        assert cluster.schemas.versions("orders-value") == [1, 2]


def test_only_rules_for_writers_count(confluent, caplog):
    confluent.cluster().schemas.register("orders-value", record(ID))
    for rule_set in (
        {"domainRules": [ENCRYPT | {"disabled": True}, ENCRYPT | {"mode": "READ"}]},
        {"migrationRules": [ENCRYPT | {"mode": "UPGRADE"}], "domainRules": None},
        {"domainRules": [ENCRYPT], "enableAt": "GATEWAY"},
    ):
        confluent.rule_sets[1] = rule_set
        with confluent.connect() as cluster:
            send(cluster, "orders", "schema", {"id": 7})


def consume(cluster):
    group = cluster.consumer_group("g", "orders", value_deserializer="schema")
    group.run(lambda record: None, stop_at_end=True, dead_letters="letters")


def pipe(cluster):
    app = streamlog.Streams(cluster, "shop", dead_letters="letters")
    app.stream("orders", value="schema").map(lambda order: order["id"]).to("ids")
    app.run(stop_at_end=True)


def export(cluster):
    with connectors.Worker(cluster) as worker:
        worker.sink(
            "out", connectors.file("out.jsonl"), "orders", errors_deadletterqueue_topic_name="letters"
        )
        worker.run(stop_at_end=True)


@pytest.mark.parametrize(
    "read",
    [
        lambda cluster: rows(cluster, "SELECT id FROM orders"),
        lambda cluster: cluster.schemas.decode(next(iter(cluster.topic("orders").read()))),
        consume,
        pipe,
        export,
    ],
    ids=["sql", "decode", "group", "stream", "sink"],
)
@pytest.mark.parametrize(
    "rule_set",
    [
        {"domainRules": [ENCRYPT]},
        {"encodingRules": [ENCRYPT]},
        {"migrationRules": [ENCRYPT | {"mode": "UPGRADE"}]},
    ],
    ids=lambda rule_set: next(iter(rule_set)),
)
def test_rules_that_change_values_prevent_decoding(confluent, read, rule_set, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    confluent.cluster().schemas.register("orders-value", record(ID))
    confluent.rule_sets[1] = rule_set
    with confluent.connect() as cluster:
        cluster.create_topic("orders", partitions=2).write(b"\0\0\0\0\1\x0e")
        with pytest.raises(errors.StreamlogError, match=r"cannot apply: protect \(ENCRYPT\)"):
            read(cluster)
        assert [one.value for one in cluster.topic("orders").read()] == [b"\0\0\0\0\1\x0e"]
        assert "letters" not in cluster.topics or not list(cluster.topic("letters").read())


@pytest.mark.parametrize("change", [{"kind": "CONDITION"}, {"mode": "WRITE"}, {"disabled": True}])
def test_other_rules_are_ignored_by_readers(confluent, change, caplog):
    confluent.cluster().schemas.register("orders-value", record(ID))
    confluent.rule_sets[1] = {"domainRules": [ENCRYPT | change]}
    with confluent.connect() as cluster:
        send(cluster, "orders", None, b"\0\0\0\0\1\x0e")
        assert rows(cluster, "SELECT id FROM orders") == [(7,)] and not caplog.text


# -- connections -----------------------------------------------------------------------------------------


def test_private_ca_and_bearer_token(tmp_path):
    files = make_tls_files(tmp_path)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(files.certificate, files.key)
    with serving(lambda request: (200, {}, b'["a"]'), context) as server:
        config = {"schema.registry.url": server.url, "bearer.auth.token": "s3cret"}
        with streamlog.connect(":memory:", config=config) as cluster:
            with pytest.raises(errors.SchemaRegistryUnavailableError, match="ssl_ca_location") as caught:
                cluster.schemas.subjects()
            assert not caught.value.retriable
        with streamlog.connect(
            ":memory:", config=config, schema_registry_ssl_ca_location=files.authority
        ) as cluster:
            assert cluster.schemas.subjects() == ["a"]
    assert [request.headers["authorization"] for request in server.requests] == ["Bearer s3cret"]


@pytest.mark.parametrize(
    "options",
    [
        {"bearer_auth_token": "s3cret\nX: y"},
        {"bearer_auth_token": "s3cret", "basic_auth_user_info": "ann:s3cret"},
        {"bearer_auth_credentials_source": "OAUTHBEARER"},
        {"schema_registry_ssl_ca_location": __file__},
    ],
    ids=["token", "both", "source", "ca"],
)
def test_invalid_connection_options(options):
    with pytest.raises(errors.ConfigError, match=next(iter(options))) as caught:
        streamlog.connect(":memory:", schema_registry_url="https://127.0.0.1:1", **options)
    assert "s3cret" not in str(caught.value)


def test_malformed_response_is_an_error():
    with serving(lambda request: (200, {}, b'{"a":1}')) as server:
        with streamlog.connect(":memory:", schema_registry_url=server.url) as cluster:
            registry = cluster.schemas
            for call in (registry.subjects, registry.compatibility, lambda: registry.register("a", '"int"')):
                with pytest.raises(errors.SchemaRegistryUnavailableError, match="response is invalid"):
                    call()
        assert len(server.requests) == 4  # `register` first asks for the latest version


def test_subject_may_have_a_no_break_space(registry):
    registry.register("a\xa0b", MONEY)
    assert [registry.get(name).subject for name in registry.subjects()] == ["a\xa0b"]
