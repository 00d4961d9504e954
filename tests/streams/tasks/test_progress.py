"""Progress in event time survives being committed as offset metadata."""

import pytest

import streamlog
from streamlog.client.groups.consumer_group import committed_with_metadata
from streamlog.record import OffsetAndMetadata, TopicPartition
from streamlog.streams.tasks.progress import SavedTime, TimeProgress, decode_progress


@pytest.mark.parametrize("suffix", ["", "}", "7", ";x"])
def test_characters_appended_to_the_metadata_are_ignored(suffix):
    progress = TimeProgress(5, 6, 7, 8, ((1, 2, 3),), {"ab": SavedTime(4)})
    assert decode_progress(progress.encode() + suffix, True) == progress
    assert decode_progress("1700000000000" + suffix, True) == TimeProgress(1_700_000_000_000)


@pytest.mark.parametrize("metadata", ["", "reset by hand", "1700000000000"])
def test_other_metadata_means_no_progress(metadata):
    assert decode_progress(metadata, False) == TimeProgress()


def test_progress_is_read_unchanged_through_librdkafka():
    pytest.importorskip("confluent_kafka", reason="needs the extra `kafka`")
    expected = {
        TopicPartition("t", n): TimeProgress(done=((1, 2, 3),) * (n // 12), time_ms=10 ** (n % 12))
        for n in range(60)
    }
    with streamlog.open(":memory:") as served, served.listen() as listener:
        served.create_topic("t", partitions=60)
        with served.consumer(group_id="g") as consumer:
            consumer.assign(expected)
            consumer.commit({tp: OffsetAndMetadata(0, one.encode()) for tp, one in expected.items()})
        with streamlog.connect(f"kafka://{listener.bootstrap_servers}") as cluster:
            found = committed_with_metadata(cluster.consumer_group("g"), list(expected))
    assert {tp: decode_progress(one.metadata, True) for tp, one in found.items()} == expected


def test_progress_of_many_stores_fits_into_offset_metadata():
    at_ms = 1_700_000_000_000
    progress = TimeProgress(
        clocks={
            f"{number * 2_654_435_761 % 2**32:x}": SavedTime(at_ms, at_ms, at_ms) for number in range(200)
        }
    )
    assert len(progress.encode()) <= 4_096
    assert decode_progress(progress.encode() + "x", True) == progress
