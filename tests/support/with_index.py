"""The plugin behind `pytest --with-index`, which gives `index=true` to every topic that a test's brokers create.

An index changes no result, so the laws must hold with it. Tests that list a topic's options, or that count what a
lookup reads, are expected to fail. A test whose owner is another process checks `VARIABLE` itself.
"""

import os

import pytest

from streamlog.core.cluster import topic_changes

VARIABLE = "STREAMLOG_TESTS_WITH_INDEX"


def pytest_configure(config: pytest.Config) -> None:
    decide = topic_changes.decide_create_topic

    def with_index(image, name, topic_id, partitions, replication_factor, options, *others, **keywords):
        if not name.startswith("__"):
            options = {**options, topic_changes.INDEX: "true"}
        return decide(image, name, topic_id, partitions, replication_factor, options, *others, **keywords)

    patch = pytest.MonkeyPatch()
    patch.setattr("streamlog.cluster.remote_clients.serving_clients.decide_create_topic", with_index)
    patch.setattr(topic_changes, "decide_create_topic", with_index)
    patch.setitem(os.environ, VARIABLE, "1")
    config.add_cleanup(patch.undo)
