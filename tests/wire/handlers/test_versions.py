import pytest

from streamlog.wire.handlers.requests import SERVED
from streamlog.wire.protocol.codec import APIS
from tests.wire.wire_client import WireClient


@pytest.mark.parametrize("version", range(5))
def test_api_versions_lists_every_supported_api(client: WireClient, version: int) -> None:
    response = client.call("ApiVersions", version)
    advertised = {one["api_key"]: (one["min_version"], one["max_version"]) for one in response["api_keys"]}
    served = {key: (served.versions_min, served.versions_max) for key, served in SERVED.items()}
    # Produce v0 is advertised but not supported; otherwise older librdkafka does not compress (KAFKA-18659).
    assert advertised == {**served, 0: (0, served[0][1])}


def test_unknown_api_versions_version_gets_a_version_0_response(client: WireClient) -> None:
    client._requested.append((18, 0))  # the response uses version 0
    client.socket.sendall(b"\x00\x00\x00\x0c\x00\x12\x00\x63\x00\x00\x00\x00\x00\x00\x00\x00")
    response = client.receive()
    assert (response["error_code"], len(response["api_keys"])) == (35, len(SERVED))


def test_every_supported_version_has_a_schema() -> None:
    for key, served in SERVED.items():
        api = APIS[key]
        assert api.versions_min <= served.versions_min <= served.versions_max <= api.versions_max, api


def test_apis_are_supported_up_to_their_newest_known_version() -> None:
    """A client configured with a broker version skips negotiation and uses that release's newest versions."""
    of_brokers = {"InitProducerId": 5, "AddPartitionsToTxn": 3}  # KIP-939; inter-broker versions
    for key, served in SERVED.items():
        assert served.versions_max == of_brokers.get(APIS[key].name, APIS[key].versions_max), APIS[key]


def test_features_are_hidden_from_java_clients_older_than_4(client: WireClient) -> None:
    features = {version: client.call("ApiVersions", version)["supported_features"] for version in (3, 4)}
    assert features == {3: [], 4: [{"name": "transaction.version", "min_version": 0, "max_version": 2}]}
