"""The address that the directory's owner announces while a cluster has several listeners."""

import pytest

import streamlog
from streamlog.backends.local.admin import brokers_of


@pytest.mark.parametrize("closed_first", [0, 1])
def test_owner_announces_the_remaining_listener(cluster: streamlog.Cluster, closed_first: int) -> None:
    directory = brokers_of(cluster).directory
    listeners = [cluster.listen(), cluster.listen()]
    listeners.pop(closed_first).close()
    assert directory.owner().listener == listeners[0].bootstrap_servers
    listeners[0].close()
    assert directory.owner().listener == ""
