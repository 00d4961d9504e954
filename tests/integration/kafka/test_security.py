"""Authentication and authorization against a real Kafka, and the errors that they raise."""

import base64
import json
import time
from collections.abc import Callable
from typing import Any

import pytest

pytest.importorskip("confluent_kafka", reason="needs the extra `kafka`")

from confluent_kafka import admin as administration

import streamlog
from streamlog import Cluster
from streamlog.errors import AuthorizationError, SaslAuthenticationError, TopicAuthorizationError
from tests.integration.kafka.broker import PASSWORDS


def connect(url: str, user: str, password: str) -> Cluster:
    return streamlog.connect(
        url,
        timeout=60,
        config={"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "PLAIN"},
        sasl_username=user,
        sasl_password=password,
    )


def test_correct_password_allows_all_operations(guarded_url: str, name: str) -> None:
    with connect(guarded_url, "alice", PASSWORDS["alice"]) as cluster:
        cluster.create_topic(name)
        with cluster.producer(transactional_id=name) as producer, producer.transaction():
            producer.send(name, b"secret")
        with cluster.consumer_group(name, [name]).consumer(stop_at_end=True) as consumer:
            assert [record.value for record in consumer] == [b"secret"]


def test_wrong_password_raises_immediately(guarded_url: str) -> None:
    begun = time.monotonic()
    with pytest.raises(SaslAuthenticationError, match="Invalid username or password") as caught:
        connect(guarded_url, "alice", "guessed")
    assert time.monotonic() - begun < 30 and caught.value.code == 58
    assert "guessed" not in str(caught.value)


def token_of_alice(config: str) -> tuple[str, float]:
    expires = time.time() + 300
    claims = {"sub": "alice", "iat": int(time.time()), "exp": int(expires)}
    parts = [base64.urlsafe_b64encode(json.dumps(part).encode()) for part in ({"alg": "none"}, claims)]
    return b".".join([*(part.rstrip(b"=") for part in parts), b""]).decode(), expires


@pytest.mark.parametrize(
    "options",
    [
        {"oauth_cb": token_of_alice},
        {"enable_sasl_oauthbearer_unsecure_jwt": True, "sasl_oauthbearer_config": "principal=alice"},
    ],
    ids=["a callback", "librdkafka"],
)
def test_oauth_authentication_succeeds(guarded_url: str, name: str, options: dict[str, Any]) -> None:
    options = {"security_protocol": "SASL_PLAINTEXT", "sasl_mechanisms": ["OAUTHBEARER"], **options}
    with streamlog.connect(guarded_url, **options) as cluster:
        cluster.create_topic(name)
        with cluster.producer() as producer:
            producer.send(name, b"signed in")
        with cluster.consumer_group(name, [name]).consumer(stop_at_end=True) as consumer:
            assert [record.value for record in consumer] == [b"signed in"]


@pytest.mark.long
def test_oauth_callback_exception_is_logged_and_fails_authentication(
    guarded_url: str, caplog: pytest.LogCaptureFixture
) -> None:
    def fail(config: str) -> tuple[str, float]:
        raise KeyError("no such account")

    options = {"security_protocol": "SASL_PLAINTEXT", "sasl_mechanism": "OAUTHBEARER", "oauth_cb": fail}
    with pytest.raises(SaslAuthenticationError):
        streamlog.connect(guarded_url, **options)
    assert "no such account" in caplog.text


def test_deny_acl_raises_topic_authorization_error(guarded_url: str, connected: Cluster, name: str) -> None:
    connected.create_topic(name)
    with connected.producer() as producer:
        producer.send(name, b"not for mallory")
    rule_mallory(connected, name, "ALL", "DENY")
    with connect(guarded_url, "mallory", PASSWORDS["mallory"]) as cluster:
        deadline = time.monotonic() + 30
        while name in cluster.topics:  # ACLs take a moment to reach the broker
            assert time.monotonic() < deadline
        calls: dict[str, Callable[[], Any]] = {
            "look": lambda: cluster.topic(name),
            "send": lambda: cluster.producer().send(name, b""),
            "read": lambda: cluster.consumer().assign((name, 0)),
        }
        assert {what: refusal(call) for what, call in calls.items()} == dict.fromkeys(
            calls, TopicAuthorizationError
        )


def test_user_without_describe_configs_can_produce_and_consume(
    guarded_url: str, connected: Cluster, name: str
) -> None:
    connected.create_topic(name)
    for operation in ("WRITE", "READ"):  # each implies DESCRIBE but not DESCRIBE_CONFIGS
        rule_mallory(connected, name, operation, "ALLOW")
    with connect(guarded_url, "mallory", PASSWORDS["mallory"]) as cluster:
        deadline = time.monotonic() + 30
        while name not in cluster.topics or not refusal(lambda: cluster.topic(name).config):
            assert time.monotonic() < deadline  # ACLs take a moment to reach the broker
        with cluster.producer() as producer:
            producer.send(name, b"one")
        with cluster.consumer_group(name, [name]).consumer(stop_at_end=True) as consumer:
            assert [record.value for record in consumer] == [b"one"]


def rule_mallory(cluster: Cluster, topic: str, operation: str, permission: str) -> None:
    known: Any = vars(administration)
    rule = known["AclBinding"](
        known["ResourceType"].TOPIC,
        topic,
        known["ResourcePatternType"].LITERAL,
        "User:mallory",
        "*",
        known["AclOperation"][operation],
        known["AclPermissionType"][permission],
    )
    admin: Any = cluster._backend.admin.client
    [answer] = admin.create_acls([rule]).values()
    answer.result(30)


def refusal(call: Callable[[], Any]) -> type[AuthorizationError] | None:
    try:
        call()
    except AuthorizationError as error:
        return type(error)
    return None
