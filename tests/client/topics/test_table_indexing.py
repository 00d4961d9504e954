"""Indexing a table selects a partition, as for any topic."""

import pytest

import streamlog
from streamlog.errors import ConfigError, UnknownTopicOrPartitionError


@pytest.mark.parametrize("is_table", [False, True])
@pytest.mark.parametrize(("key", "error"), [("a", ConfigError), (42, UnknownTopicOrPartitionError)])
def test_indexing_by_key_suggests_get_only_for_a_table(key, error, is_table):
    with streamlog.open(":memory:") as cluster:
        topic = cluster.declare_topic("counts", key=type(key), value=int, table=is_table, partitions=2)
        with pytest.raises(error, match="partition") as caught:
            topic[key]
        assert (f"get({key!r})" in str(caught.value)) == is_table
