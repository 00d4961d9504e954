import pytest

import streamlog
from tests.wire.wire_client import WireClient

TOPIC, BROKER = 2, 4


def described(client: WireClient, kind: int, name: str, *keys: str) -> dict[str, tuple[str | None, int]]:
    resource = {"resource_type": kind, "resource_name": name, "configuration_keys": list(keys) or None}
    (result,) = client.call("DescribeConfigs", 4, resources=[resource])["results"]
    assert result["error_code"] == 0, result["error_message"]
    return {entry["name"]: (entry["value"], entry["config_source"]) for entry in result["configs"]}


def change(
    client: WireClient, kind: int, name: str, *entries: tuple[str, int, str | None], **fields: bool
) -> int:
    configs = [{"name": option, "config_operation": how, "value": value} for option, how, value in entries]
    resource = {"resource_type": kind, "resource_name": name, "configs": configs}
    response = client.call("IncrementalAlterConfigs", 1, resources=[resource], **fields)
    code: int = response["responses"][0]["error_code"]
    return code


def test_topic_configs_report_their_source(cluster: streamlog.Cluster, client: WireClient) -> None:
    assert described(client, TOPIC, "orders", "retention.ms") == {"retention.ms": ("-1", 5)}
    assert change(client, TOPIC, "orders", ("retention.ms", 0, "1000"), validate_only=True) == 0
    assert described(client, TOPIC, "orders", "retention.ms")["retention.ms"] == ("-1", 5)
    assert change(client, TOPIC, "orders", ("retention.ms", 0, "1000"), ("cleanup.policy", 2, "compact")) == 0
    found = described(client, TOPIC, "orders")
    assert (found["retention.ms"], found["cleanup.policy"][0]) == (("1000", 1), "delete,compact")
    assert change(client, TOPIC, "orders", ("cleanup.policy", 3, "delete"), ("retention.ms", 1, None)) == 0
    assert cluster.topic("orders").config["cleanup.policy"] == "compact"


def test_validate_only_rejects_the_same_changes_as_a_real_request(client: WireClient) -> None:
    assert change(client, TOPIC, "orders", ("min.compaction.lag.ms", 0, "100")) == 0
    for validate_only in (True, False):
        contradiction = ("max.compaction.lag.ms", 0, "1")
        assert change(client, TOPIC, "orders", contradiction, validate_only=validate_only) == 40


def test_legacy_alter_configs_resets_omitted_options(client: WireClient) -> None:
    change(client, TOPIC, "orders", ("retention.ms", 0, "1000"))
    resource = {
        "resource_type": TOPIC,
        "resource_name": "orders",
        "configs": [{"name": "max.message.bytes", "value": "5000"}],
    }
    assert client.call("AlterConfigs", 2, resources=[resource])["responses"][0]["error_code"] == 0
    found = described(client, TOPIC, "orders", "retention.ms", "max.message.bytes")
    assert found == {"retention.ms": ("-1", 5), "max.message.bytes": ("5000", 1)}


def test_only_the_delete_operation_accepts_a_null_value(client: WireClient) -> None:
    codes = [change(client, TOPIC, "orders", ("cleanup.policy", how, None)) for how in range(4)]
    assert codes == [42, 0, 42, 42]


def test_list_config_resources(client: WireClient) -> None:
    def listed(*kinds: int) -> list[tuple[int, str]]:
        found = client.call("ListConfigResources", 1, resource_types=[*kinds])
        assert found["error_code"] == 0
        return [(one["resource_type"], one["resource_name"]) for one in found["config_resources"]]

    assert listed() == [(2, "orders"), (4, "0")]
    assert (listed(4), listed(16)) == ([(4, "0")], [])
    assert client.call("ListConfigResources", 1, resource_types=[99])["error_code"] == 35
    assert client.call("ListConfigResources", 0)["config_resources"] == []


def test_empty_key_list_describes_all_configs(client: WireClient) -> None:
    resource = {"resource_type": TOPIC, "resource_name": "orders", "configuration_keys": []}
    (result,) = client.call("DescribeConfigs", 4, resources=[resource])["results"]
    assert len(result["configs"]) == len(described(client, TOPIC, "orders")) > 5


def test_broker_configs_are_altered_and_described(cluster: streamlog.Cluster, client: WireClient) -> None:
    contradiction = ("replica.fetch.wait.max.ms", 0, "40000")
    assert change(client, BROKER, "", contradiction, validate_only=True) == 40
    assert change(client, BROKER, "", ("log.retention.ms", 0, "1"), validate_only=True) == 0
    assert change(client, BROKER, "", ("log.retention.ms", 0, "5000")) == 0
    assert described(client, BROKER, "0", "log.retention.ms") == {"log.retention.ms": ("5000", 3)}
    assert change(client, BROKER, "0", ("log.retention.ms", 0, "7000")) == 0
    assert described(client, BROKER, "0", "log.retention.ms") == {"log.retention.ms": ("7000", 2)}


def synonyms(client: WireClient, kind: int, name: str, option: str) -> list[tuple[str, str, int]]:
    resource = {"resource_type": kind, "resource_name": name, "configuration_keys": [option]}
    (result,) = client.call("DescribeConfigs", 4, resources=[resource], include_synonyms=True)["results"]
    return [(one["name"], one["value"], one["source"]) for one in result["configs"][0]["synonyms"]]


def test_topic_config_inherited_from_the_broker_reports_the_broker_source(client: WireClient) -> None:
    default = ("log.retention.ms", "604800000", 5)
    assert synonyms(client, TOPIC, "orders", "retention.ms") == [default]
    change(client, BROKER, "", ("log.retention.ms", 0, "5000"))
    assert described(client, TOPIC, "orders", "retention.ms") == {"retention.ms": ("5000", 3)}
    change(client, TOPIC, "orders", ("retention.ms", 0, "1000"))
    of_all = ("log.retention.ms", "5000", 3)
    assert synonyms(client, TOPIC, "orders", "retention.ms") == [("retention.ms", "1000", 1), of_all, default]
    assert synonyms(client, BROKER, "0", "log.retention.ms") == [of_all, default]


def test_configs_without_effect_are_described_as_they_were_set(
    cluster: streamlog.Cluster, client: WireClient
) -> None:
    given = {"segment.bytes": "10485760", "file.delete.delay.ms": "12345", "message.format.version": "2.8"}
    configs = [{"name": name, "value": value} for name, value in given.items()]
    new = {"name": "new", "num_partitions": 1, "replication_factor": 1, "configs": configs}
    (made,) = client.call("CreateTopics", 7, topics=[new])["topics"]
    assert given.items() <= {one["name"]: one["value"] for one in made["configs"]}.items()
    assert described(client, TOPIC, "new", *given) == {name: (value, 1) for name, value in given.items()}
    assert described(client, TOPIC, "orders", *given) == {
        "segment.bytes": ("1073741824", 5),
        "file.delete.delay.ms": ("60000", 5),
    }
    # The conflicting value is ignored.
    assert cluster.create_topic("new", config={"segment.bytes": 5}, exist_ok=True)
    assert cluster.topic("new").config_overrides == given


def test_configs_without_effect_can_be_altered_and_reset(client: WireClient) -> None:
    throttled = "leader.replication.throttled.replicas"
    assert change(client, TOPIC, "orders", ("segment.ms", 0, "5"), (throttled, 2, "0:1")) == 0
    assert change(client, TOPIC, "orders", (throttled, 2, "1:1")) == 0
    assert described(client, TOPIC, "orders", "segment.ms", throttled) == {
        "segment.ms": ("5", 1),
        throttled: ("0:1,1:1", 1),
    }
    assert change(client, TOPIC, "orders", ("segment.ms", 1, None)) == 0
    assert described(client, TOPIC, "orders", "segment.ms") == {"segment.ms": ("604800000", 5)}
    resource = {"resource_type": TOPIC, "resource_name": "orders", "configs": []}
    assert client.call("AlterConfigs", 2, resources=[resource])["responses"][0]["error_code"] == 0
    assert described(client, TOPIC, "orders", throttled) == {throttled: ("", 5)}


@pytest.mark.parametrize(
    ("option", "value"),
    [
        ("log.cleaner.backoff.ms", "100"),
        ("log.cleaner.threads", "2"),
        ("log.cleaner.dedupe.buffer.size", "1048576"),
        ("log.segment.bytes", "1048576"),
        ("num.io.threads", "4"),
        ("producer.id.expiration.ms", "1000"),
        ("max.connections", "500"),
        ("leader.replication.throttled.rate", "1000000"),
        ("replica.alter.log.dirs.io.max.bytes.per.second", "5"),
    ],
)
def test_kafkas_dynamic_broker_configs_can_be_altered(client: WireClient, option: str, value: str) -> None:
    before = described(client, BROKER, "0", option)
    for name, source in (("", 3), ("0", 2)):
        assert change(client, BROKER, name, (option, 0, value)) == 0
        assert described(client, BROKER, name, option) == {option: (value, source)}
    for name in ("", "0"):
        assert change(client, BROKER, name, (option, 1, None)) == 0
    assert described(client, BROKER, "0", option) == before


@pytest.mark.parametrize(("auto_create", "expected"), [(True, ("true", 5)), (False, ("false", 4))])
def test_broker_describes_its_listener_configs(
    cluster: streamlog.Cluster, auto_create: bool, expected: tuple[str, int]
) -> None:
    with (
        cluster.listen(auto_create_topics=auto_create, advertised_host="there") as listener,
        WireClient(listener.bootstrap_servers) as client,
    ):
        port = client.socket.getpeername()[1]
        option = "auto.create.topics.enable"
        assert (
            described(client, BROKER, "0", option)
            == described(client, BROKER, "", option)
            == {option: expected}
        )
        assert described(client, BROKER, "0", "listeners", "advertised.listeners", "node.id") == {
            "listeners": (f"PLAINTEXT://127.0.0.1:{port}", 4),
            "advertised.listeners": (f"PLAINTEXT://there:{port}", 4),
            "node.id": ("0", 4),
        }
        assert change(client, BROKER, "0", ("listeners", 0, "PLAINTEXT://:1")) == 42


def test_broker_does_not_describe_configs_of_other_brokers(client: WireClient) -> None:
    assert described(client, BROKER, "", "log.retention.ms") == {"log.retention.ms": ("604800000", 5)}
    resource = {"resource_type": BROKER, "resource_name": "1", "configuration_keys": None}
    (result,) = client.call("DescribeConfigs", 4, resources=[resource])["results"]
    assert (result["error_code"], result["configs"]) == (42, [])
    assert result["error_message"] == (
        "broker 0 cannot describe the configuration of broker 1; send the request to broker 1"
    )


@pytest.mark.parametrize(
    ("kind", "name", "option", "code"),
    [
        (TOPIC, "orders", "no.such", 40),
        (TOPIC, "nowhere", "retention.ms", 3),
        (7, "x", "y", 42),
        (BROKER, "one", "log.retention.ms", 42),
    ],
)
def test_invalid_config_change_returns_an_error(
    client: WireClient, kind: int, name: str, option: str, code: int
) -> None:
    assert change(client, kind, name, (option, 0, "1")) == code


def test_resetting_an_unknown_config_succeeds(client: WireClient) -> None:
    assert [change(client, kind, name, ("none", 1, None)) for kind, name in ((2, "orders"), (4, "0"))] == [
        0,
        0,
    ]


@pytest.mark.parametrize("operation", [2, 3])
def test_append_and_subtract_apply_only_to_list_configs(client: WireClient, operation: int) -> None:
    assert change(client, 2, "orders", ("retention.ms", operation, "5")) == 40
    assert change(client, 2, "orders", ("cleanup.policy", operation, "compact")) == 0
