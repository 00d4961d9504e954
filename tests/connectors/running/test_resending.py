"""Resending selected dead letters."""

import pytest

import streamlog
from streamlog import Record, connectors
from streamlog.connectors import Resent
from streamlog.connectors.running import resending
from streamlog.errors import ConfigError
from tests.connectors.conftest import values

ABOUT = (("__connect.errors.topic", b"t"),)


def fill(cluster, count: int = 4) -> None:
    cluster.create_topic("t", exist_ok=True)
    cluster.create_topic("letters", partitions=2)
    with cluster.producer() as producer:
        producer.send_many(
            "letters",
            [
                Record(partition=p, value=b"%d@%d" % (p, n), headers=ABOUT)
                for p in range(2)
                for n in range(count)
            ],
        )


def pending(cluster) -> list[bytes]:
    return sorted(letter.value for letter in connectors.pending_letters(cluster, "letters"))


def test_each_letter_is_resent_once_whether_selected_or_not(tmp_path) -> None:
    with streamlog.open(tmp_path) as cluster, streamlog.open(tmp_path, mode="r") as reader:
        fill(cluster)
        assert connectors.resend(cluster, "letters", offsets=[(1, 3), 2, (1, 0), (0, 2)]) == Resent(
            {"t": 3}, 0
        )
        assert values(cluster, "t") == [b"0@2", b"1@0", b"1@3"]
        assert connectors.resend(cluster, "letters", offsets=[2, 3]) == Resent({"t": 1}, 0)
        assert connectors.resend(cluster, "letters", offsets=[]) == Resent({}, 0)
        assert pending(reader) == [b"0@0", b"0@1", b"1@1", b"1@2"]
        is_resent = connectors.resent_filter(reader, "letters")
        assert [is_resent(1, offset) for offset in range(4)] == [True, False, False, True]
        assert connectors.resend(cluster, "letters") == Resent({"t": 4}, 0)
        assert connectors.resend(cluster, "letters", offsets=[0, 2]) == Resent({}, 0)
        assert len(values(cluster, "t")) == len(set(values(cluster, "t"))) == 8
        assert pending(reader) == []


def test_distant_letters_are_found(cluster) -> None:
    fill(cluster, 3000)
    connectors.resend(cluster, "letters", offsets=[0, 500, 2999, (1, 2999)])
    assert values(cluster, "t") == [b"0@0", b"0@500", b"0@2999", b"1@2999"]


@pytest.mark.parametrize("bad", [4, 5, 99, (2, 0), (1, 0), -1, "1", True, (0, 1, 2)])
def test_invalid_offset_sends_nothing(cluster, bad) -> None:
    fill(cluster)
    cluster.topic("letters")[1].delete_records(1)
    with cluster.producer(transactional_id="x") as producer, producer.transaction() as transaction:
        producer.send("letters", b"aborted", partition=0, headers=ABOUT).result()
        transaction.abort()
    with pytest.raises(ConfigError, match=r"no dead letter at|invalid item"):
        connectors.resend(cluster, "letters", offsets=[0, bad])
    assert cluster.topic("t")[0].high_watermark == 0


def test_recreated_topic_does_not_inherit_the_selection(cluster) -> None:
    fill(cluster)
    connectors.resend(cluster, "letters", offsets=[1])
    cluster.delete_topic("letters")
    fill(cluster)
    assert len(pending(cluster)) == 8


def test_letters_before_an_unusable_one_are_committed(cluster) -> None:
    fill(cluster, 1)
    with cluster.producer() as producer:
        producer.send("letters", b"no origin", partition=0)
        producer.send("letters", b"after", partition=0, headers=ABOUT)
    with pytest.raises(ConfigError, match="letters-0@1 has no original topic"):
        connectors.resend(cluster, "letters", offsets=[0, 1])
    assert values(cluster, "t") == []
    with pytest.raises(ConfigError, match="letters-0@1 has no original topic"):
        connectors.resend(cluster, "letters")
    assert b"0@0" in values(cluster, "t")
    assert connectors.resend(cluster, "letters", offsets=[1], skip=True) == Resent({}, 1)
    connectors.resend(cluster, "letters")
    assert sorted(values(cluster, "t")) == [b"0@0", b"1@0", b"after"]


def test_concurrent_calls_send_each_letter_once(cluster, monkeypatch) -> None:
    fill(cluster)
    commit = resending._Run._commit

    def commit_after_another_call(*arguments) -> None:
        monkeypatch.setattr(resending._Run, "_commit", commit)
        assert connectors.resend(cluster, "letters", offsets=[1]) == Resent({"t": 1}, 0)
        commit(*arguments)

    monkeypatch.setattr(resending._Run, "_commit", commit_after_another_call)
    monkeypatch.setattr(resending, "RETRY_MS_MAX", 1)
    assert connectors.resend(cluster, "letters") == Resent({"t": 7}, 0)
    assert len(values(cluster, "t")) == len(set(values(cluster, "t"))) == 8
