"""The encoding of the messages between guests and the host."""

import pickle

import msgspec
import pytest

from streamlog import errors
from streamlog.broker.requests import api
from streamlog.cluster.sharing import frames
from streamlog.cluster.sharing.terms import config_of, terms_of
from streamlog.config import ClusterConfig
from streamlog.core.group import group_events as events
from streamlog.record import OffsetAndMetadata, TopicPartition

OFFSETS = {TopicPartition("t", 1): OffsetAndMetadata(7, "note", 2)}
COMMIT = events.OffsetCommit(token=0, offsets=OFFSETS, member_id="m", generation=3)


def transmitted(frame, kind=frames.FromHost):
    [decoded], _ = frames.split(
        memoryview(frames.encode(frame)), frames.decoder(kind), frames.FRAME_BYTES_MAX
    )
    return decoded


@pytest.mark.parametrize(
    "request_",
    [
        api.GroupRequest("g", events.JoinGroup(token=0, protocols=(("range", b"\0"),), incarnation="a")),
        api.GroupRequest("g", COMMIT),
        api.GroupRequest(
            "g", events.TxnOffsetCommit(token=0, offsets=OFFSETS, producer_id=1, producer_epoch=2)
        ),
        api.TransactionRequest("x", api.EndTxn(1, 2, True, [("g", COMMIT)])),
        api.TransactionRequest("x", api.AddPartitions(1, 2, [("t", 0)])),
    ],
    ids=lambda request: type(request.event).__name__,
)
def test_request_arrives_unchanged(request_):
    assert frames.request_of(transmitted(frames.coordinate(1, request_), frames.ToHost)) == request_


def test_every_error_keeps_its_class_facts_and_cause():
    for name in set(errors.__all__) - {"error_class"}:
        error = getattr(errors, name)("why", topic="t", isr=(1, 2), indexes=[3])
        error.__cause__ = errors.LeaderNotAvailableError("cause")
        copy = transmitted(frames.Rejected(error)).error
        assert (type(copy), str(copy), copy.facts) == (type(error), "why", error.facts)
        assert type(copy.__cause__) is errors.LeaderNotAvailableError


def test_options_arrive_unchanged():
    given = {"log.cleanup.policy": "compact,delete", "num.partitions": 3, "disk.bytes.max": 1 << 30}
    config = ClusterConfig.from_options({}, given)
    terms = frames.decode_value(frames.encode_value(terms_of("off", config)), frames.Terms)
    assert config_of(terms) == config


def test_frames_are_returned_only_when_complete():
    data = frames.encode(frames.Changed([1])) + frames.encode(frames.Changed([2]))
    decode = frames.decoder(frames.FromHost)
    for size in range(len(data) + 1):
        found, used = frames.split(memoryview(data)[:size], decode, 100)
        assert (len(found), used) == (2 * size // len(data), 2 * size // len(data) * len(data) // 2)


@pytest.mark.parametrize(
    "body",
    [
        b"",
        pickle.dumps(frames.Listen()),
        msgspec.msgpack.encode(["NoSuchFrame"]),
        msgspec.msgpack.encode(["Changed", "not a list"]),
        msgspec.msgpack.encode(["Rejected", ["error_class", "", [], None]]),
    ],
)
def test_malformed_frame_is_rejected(body):
    with pytest.raises(frames.MalformedFrameError):
        frames.split(memoryview(len(body).to_bytes(4, "big") + body), frames.decoder(frames.FromHost), 1000)


def test_size_limit_applies_before_the_frame_has_arrived():
    with pytest.raises(frames.MalformedFrameError, match="exceeds the limit"):
        frames.split(memoryview((101).to_bytes(4, "big")), frames.decoder(frames.ToHost), 100)
    with pytest.raises(errors.InvalidRequestError, match="exceeds the limit"):
        frames.encode(frames.Reply(1, bytes(100)), 100)


def test_event_with_a_wrong_type_never_reaches_a_coordinator():
    frame = frames.coordinate(1, api.GroupRequest("g", events.JoinGroup(token=0, session_timeout_ms="long")))
    with pytest.raises(errors.InvalidRequestError, match="session_timeout_ms"):
        frames.request_of(frame)
