"""The pytest fixtures that provide a schema registry."""

import pytest

from tests.schemas.samples import http

pytestmark = pytest.mark.streamlog(num_partitions=2)


@pytest.mark.parametrize("schema", ['"int"', '"string"'])
def test_each_test_has_its_own_registry(streamlog_cluster, schema_registry_url, schema):
    assert http(schema_registry_url, "POST", "/subjects/a/versions", {"schema": schema})[1]["id"] == 1
    assert streamlog_cluster.schemas.get("a").schema == schema


@pytest.fixture(scope="module")
def first_addresses(streamlog_module):
    streamlog_module.cluster.schemas.register("shared", '"int"')
    return streamlog_module.kafka_bootstrap, streamlog_module.schema_registry_url


@pytest.mark.parametrize("topic", ["a", "b"])
def test_module_shares_one_cluster_and_registry(streamlog_module, streamlog_cluster, first_addresses, topic):
    assert (streamlog_module.kafka_bootstrap, streamlog_module.schema_registry_url) == first_addresses
    assert http(streamlog_module.schema_registry_url, "GET", "/subjects") == (200, ["shared"])
    assert len(streamlog_module.cluster.create_topic(topic)) == 2
    assert streamlog_cluster.topics == []
