"""The test for the kind of a local backend."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from typing_extensions import TypeIs

    from streamlog.cluster.cluster import BrokerCluster


def is_broker_cluster(backend: object) -> TypeIs[BrokerCluster]:
    """Return whether a backend runs brokers, without importing them into a process that has none."""
    return isinstance(backend, getattr(sys.modules.get("streamlog.cluster.cluster"), "BrokerCluster", ()))
