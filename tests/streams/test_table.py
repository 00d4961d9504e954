"""The arguments of `Table.emit` are validated when the topology is built."""

from datetime import timedelta

import pytest

from streamlog import Streams, tumbling
from streamlog.errors import ConfigError


@pytest.fixture
def counts(cluster):
    return Streams(cluster, "app").stream("in").group_by_key().window(tumbling("1m")).count("n")


@pytest.mark.parametrize("options", [{"idle": "30s"}, {"idle": timedelta(seconds=30)}, {"idle_ms": 30_000}])
def test_idle_requires_final_results(counts, options):
    counts.emit("final", **options)
    with pytest.raises(ConfigError, match=r"idle applies only to emit\('final'\)"):
        counts.emit("updates", **options)


@pytest.mark.parametrize("idle", [30, "soon", "0s"])
def test_idle_must_be_a_positive_duration(counts, idle):
    with pytest.raises(ConfigError, match="invalid idle="):
        counts.emit("final", idle=idle)
