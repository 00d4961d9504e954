"""A batch that is too large for readers to decompress is stored uncompressed, or rejected."""

import pytest

from streamlog.errors import RecordTooLargeError
from streamlog.format import compression
from tests.support.backend_kinds import cluster_of_kind

VALUE = bytes(20_000)


@pytest.fixture(autouse=True)
def _low_limit(monkeypatch):
    monkeypatch.setattr(compression, "DECOMPRESSED_BYTES_MAX", 10_000)


@pytest.mark.parametrize("kind", ["owner", "guest"])
@pytest.mark.parametrize("chooser", ["producer", "topic"])
def test_acknowledged_record_can_be_read(chooser, kind, tmp_path):
    config, options = (
        ({"compression.type": "zstd"}, {}) if chooser == "topic" else ({}, {"compression": "zstd"})
    )
    with cluster_of_kind(kind, tmp_path) as cluster, cluster.producer(**options) as producer:
        topic = cluster.create_topic("t", 2, config=config)
        producer.send(topic, VALUE).result()
        topic.alter_config(max_message_bytes=15_000)
        with pytest.raises(RecordTooLargeError):
            producer.send(topic, VALUE).result()
        assert [record.value for record in topic.read()] == [VALUE]
