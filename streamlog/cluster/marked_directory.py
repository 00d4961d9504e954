"""The defaults that `@pytest.mark.streamlog_path(brokers=N)` gives to the clusters in a test's directory.

They are not options, on which all processes of a shared directory would have to agree. They are passed in the
environment, so that they also apply if a process that the test has started creates or owns the cluster.
"""

import os
from typing import Final

lazy from streamlog.config.tool_defaults import REPLICAS_MAX
lazy from streamlog.core.cluster.cluster_image import ClusterImage

VARIABLE: Final = "STREAMLOG_TEST_BROKERS"
"""Its value is the number of brokers, a colon, and the real path of the directory."""

_own_factors: Final[set[str]] = set()


def marked_brokers(location: str) -> int | None:
    """Return the marker's number of brokers, or None if a cluster is not in a marked directory."""
    count, _, directory = os.environ.get(VARIABLE, "").partition(":")
    if (
        directory
        and count.isdecimal()
        and (os.path.realpath(location) + os.sep).startswith(directory + os.sep)
    ):
        return int(count)
    return None


def keep_own_factor(location: str) -> None:
    """Note that the application has passed `default_replication_factor`, as a value of 1 does not show that."""
    if marked_brokers(location):
        _own_factors.add(os.path.realpath(location))


def derived_replicas_max(location: str, image: ClusterImage) -> int | None:
    """Return the most replicas of a new derived topic: one for each active broker, unless the directory is marked."""
    return None if marked_brokers(location) else len(image.active_brokers())


def default_factor(location: str, configured: int) -> int:
    """Return the replication factor for new topics, if there are enough brokers."""
    if configured == 1 and marked_brokers(location) and os.path.realpath(location) not in _own_factors:
        return REPLICAS_MAX
    return configured
