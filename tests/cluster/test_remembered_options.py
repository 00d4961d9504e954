"""The options of `open` that a directory stores for later programs and commands."""

from pathlib import Path
from typing import Any

import pytest

import streamlog
from streamlog import Cluster
from streamlog.backends.local.admin import brokers_of
from streamlog.backends.local.opening import open_as_owner, open_for_command
from streamlog.broker.controller.metadata import AppendMetadata, MetadataLog
from streamlog.cli import main
from streamlog.errors import ConfigError, DiskFullError
from streamlog.testing import MovingClock
from tests.support.backend_kinds import cluster_of_kind
from tests.support.waiting import until

DAY = 86_400_000
WEEK, YEAR = 7 * DAY, 365 * DAY


def create(path: Path, **options: Any) -> None:
    """Create a topic with a record of 1970 in each partition."""
    with streamlog.open(path, sync="off", **options) as cluster, cluster.producer() as producer:
        cluster.create_topic("t", partitions=2)
        for partition in range(2):
            producer.send("t", b"old", key=b"k", partition=partition, timestamp=1)


def retention(cluster: Cluster) -> int:
    return int(cluster.topic("t").config["retention.ms"])


def stored_retention(path: Path) -> int:
    with streamlog.open(path, mode="r") as cluster:
        return retention(cluster)


def count(cluster: Cluster) -> int:
    return sum(len(partition.read()) for partition in cluster.topic("t"))


@pytest.mark.parametrize("shared", [False, True])
@pytest.mark.parametrize(
    "options",
    [{"log_retention_ms": -1}, {"config": {"log.retention.hours": -1}}, {"log_cleanup_policy": "compact"}],
)
def test_later_openings_keep_the_records(tmp_path: Path, shared: bool, options: dict) -> None:
    create(tmp_path, shared=shared, **options)
    for reopen in (streamlog.open, open_for_command, open_as_owner):
        with reopen(tmp_path) as cluster:
            cluster.clean()
            assert count(cluster) == 2
    assert streamlog.vacuum(tmp_path).expired == {}


def test_only_options_that_decide_deletion_are_stored(tmp_path: Path) -> None:
    create(tmp_path, offsets_retention_minutes=5, log_cleaner_enable=False, num_partitions=3)
    with streamlog.open(tmp_path, log_retention_bytes=100) as cluster:
        names = ("offsets.retention.minutes", "log.cleaner.enable", "log.retention.bytes", "num.partitions")
        assert [cluster.config[name] for name in names] == ["5", "false", "100", "1"]


@pytest.mark.parametrize("shared", [False, True])
@pytest.mark.parametrize("value", [DAY, WEEK])
def test_another_value_replaces_the_stored_one(tmp_path: Path, shared: bool, value: int) -> None:
    create(tmp_path, log_retention_ms=YEAR)
    with streamlog.open(tmp_path, shared=shared, log_retention_ms=value) as cluster:
        assert retention(cluster) == value
    assert stored_retention(tmp_path) == value


def test_dynamic_and_topic_options_take_precedence(tmp_path: Path) -> None:
    create(tmp_path, log_retention_ms=YEAR)
    with streamlog.open(tmp_path) as cluster:
        cluster.alter_config({"log.retention.ms": DAY})
    with streamlog.open(tmp_path, log_retention_ms=2 * YEAR) as cluster:
        assert retention(cluster) == DAY
    with streamlog.open(tmp_path) as cluster:
        cluster.alter_config({"log.retention.ms": None})
        assert retention(cluster) == 2 * YEAR
        cluster.topic("t").alter_config(retention_ms=5)
        assert retention(cluster) == 5


def test_options_of_a_reader_or_a_vacuum_are_not_stored(tmp_path: Path) -> None:
    create(tmp_path, log_retention_ms=-1)
    with streamlog.open(tmp_path, mode="r", log_retention_ms=WEEK) as reader:
        assert retention(reader) == WEEK
    assert streamlog.vacuum(tmp_path, log_retention_ms=WEEK).expired == {"t": 2}
    assert stored_retention(tmp_path) == -1


def test_backup_has_the_options(tmp_path: Path) -> None:
    with streamlog.open(":memory:", log_retention_ms=YEAR) as cluster:
        cluster.create_topic("t")
        cluster.backup(tmp_path / "copy")
    assert stored_retention(tmp_path / "copy") == YEAR


def test_describe_shows_the_inherited_retention(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    create(tmp_path, log_retention_ms=YEAR)
    assert main(["topics", "describe", "--dir", str(tmp_path)]) == 0
    assert f"options: retention.ms={YEAR} (from the cluster)" in capsys.readouterr().out


def test_full_disk_opens_with_the_options_that_were_passed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    create(tmp_path, log_retention_ms=-1)
    call = MetadataLog.call

    def call_unless_appending(log: MetadataLog, request: object, *arguments: Any) -> Any:
        if isinstance(request, AppendMetadata):
            raise DiskFullError("the disk is full")
        return call(log, request, *arguments)

    monkeypatch.setattr(MetadataLog, "call", call_unless_appending)
    with streamlog.open(tmp_path, log_retention_ms=WEEK) as cluster:
        assert cluster.clean().retained == 2
    assert "cannot store log.retention.ms" in caplog.text


@pytest.mark.parametrize("shared", [False, True])
def test_second_opening_in_a_process_may_omit_an_option_but_not_change_it(
    tmp_path: Path, shared: bool
) -> None:
    create(tmp_path, log_retention_ms=YEAR)
    with streamlog.open(tmp_path, shared=shared, log_retention_ms=YEAR):
        streamlog.open(tmp_path, shared=shared).close()
    with streamlog.open(tmp_path, shared=shared):
        streamlog.open(tmp_path, shared=shared, log_retention_ms=YEAR).close()
        with pytest.raises(ConfigError, match=r"log\.retention\.ms"):
            streamlog.open(tmp_path, shared=shared, log_retention_ms=WEEK)


def test_server_starts_with_the_options_of_a_running_program(tmp_path: Path) -> None:
    create(tmp_path)
    with streamlog.open(
        tmp_path, shared=True, sync="off", log_retention_ms=YEAR, num_partitions=3
    ) as program:
        with pytest.raises(ConfigError, match="log_retention_ms"):
            open_as_owner(tmp_path, config={"log.retention.ms": WEEK})
        with open_as_owner(tmp_path) as server:
            assert server.is_owner and len(server.create_topic("u")) == 3
            assert retention(server) == retention(program) == YEAR
        until(lambda: program.is_owner)
        assert retention(program) == YEAR


def test_program_changes_the_options_of_a_running_server(tmp_path: Path) -> None:
    create(tmp_path, log_retention_ms=DAY)
    with open_as_owner(tmp_path) as server:
        with streamlog.open(tmp_path, shared=True, log_retention_ms=-1) as program:
            program.clean()
            assert not program.is_owner and count(program) == 2
            with pytest.raises(ConfigError, match="log_retention_ms"):
                open_for_command(tmp_path, config={"log.retention.ms": DAY})
        assert retention(server) == -1


def test_takeover_keeps_the_latest_value(tmp_path: Path) -> None:
    create(tmp_path)
    first = streamlog.open(tmp_path, shared=True, log_retention_ms=DAY)
    with open_for_command(tmp_path) as command:
        first.close()
        until(lambda: command.is_owner)
        assert retention(command) == DAY
        with streamlog.open(tmp_path, shared=True, log_retention_ms=YEAR) as second:
            assert second.is_owner
        until(lambda: command.is_owner)
        assert retention(command) == YEAR


def test_offsets_expire_by_the_value_of_a_program_that_joins_later(tmp_path: Path) -> None:
    clock = MovingClock()
    options = {"sync": "off", "runtime": clock.runtime(), "offsets_retention_minutes": 1}
    with streamlog.open(tmp_path, **options) as cluster:
        cluster.create_topic("t", partitions=2)
        cluster.consumer_group("g", "t").reset_offsets("earliest")
        brokers_of(cluster).record_opening({"offsets.retention.minutes": "60"}, cleans_on_close=True)
        clock.advance(30 * 60)
        cluster.clean()
        assert cluster.groups == ["g"]
        clock.advance(60 * 60)
        until(lambda: cluster.groups == [])


@pytest.mark.parametrize(
    ("source_ms", "target_options", "copy_options", "expected_ms"),
    [
        (-1, {}, None, -1),
        (DAY, {}, None, DAY),
        (YEAR, {"log_retention_ms": DAY}, None, YEAR),
        (DAY, {"log_retention_ms": -1}, None, -1),
        (WEEK, {}, None, WEEK),
        (YEAR, {"log_retention_ms": WEEK}, {}, YEAR),
        (DAY, {"log_retention_ms": WEEK}, {}, WEEK),
        (DAY, {}, {}, -1),
        (YEAR, {}, {"retention_ms": DAY}, DAY),
    ],
)
def test_mirror_copies_the_inherited_retention_unless_the_target_has_its_own(
    tmp_path: Path, source_ms: int, target_options: dict, copy_options: dict | None, expected_ms: int
) -> None:
    create(tmp_path, log_retention_ms=source_ms)
    with streamlog.open(tmp_path, mode="r") as source, streamlog.open(":memory:", **target_options) as target:
        if copy_options is not None:
            target.create_topic("t", partitions=2, **copy_options)
        streamlog.mirror(source, target)
        assert retention(target) == expected_ms


@pytest.mark.parametrize(("options", "expected_ms"), [({}, -1), ({"log_retention_ms": YEAR}, YEAR)])
def test_mirror_to_kafka_keeps_what_the_directory_keeps(
    tmp_path: Path, options: dict, expected_ms: int
) -> None:
    with streamlog.open(":memory:", **options) as source, cluster_of_kind("kafka", tmp_path) as target:
        source.create_topic("t", partitions=2)
        streamlog.mirror(source, target)
        assert retention(target) == expected_ms


def test_mirror_follows_changes_of_the_inherited_retention() -> None:
    with streamlog.open(":memory:") as source, streamlog.open(":memory:", log_retention_ms=WEEK) as target:
        source.create_topic("a", retention_ms=5)
        source.create_topic("t", partitions=2)
        for cluster_ms, topic_ms, expected_ms in [
            (-1, None, -1),
            (YEAR, None, YEAR),
            (YEAR, DAY, DAY),
            (YEAR, None, YEAR),
            (None, None, WEEK),
        ]:
            source.alter_config({"log.retention.ms": cluster_ms})
            source.topic("t").alter_config(retention_ms=topic_ms)
            assert not any(topic.left_out for topic in streamlog.mirror(source, target).topics)
            assert retention(target) == expected_ms
        assert target.topic("a").config_overrides == {"retention.ms": "5"}


def test_option_that_alter_config_overrides_is_reported(tmp_path, caplog):
    with streamlog.open(tmp_path, log_retention_ms="365d") as cluster:
        cluster.alter_config({"log_retention_ms": "730d"})
    for options in ({}, {"log_retention_ms": "730d"}):
        streamlog.open(tmp_path, **options).close()
    assert "is ignored" not in caplog.text
    streamlog.open(tmp_path, log_retention_ms=-1).close()
    assert "the value -1 that was passed to open is ignored" in caplog.text


def test_error_for_a_different_value_gives_the_remedy() -> None:
    from streamlog.cluster.sharing.terms import check_remembered, terms_of
    from streamlog.config import ClusterConfig

    wanted = terms_of("off", ClusterConfig(log_retention_ms=-1), remembered=["log.retention.ms"])
    with pytest.raises(
        ConfigError, match=r"omit it and call cluster.alter_config\({'log_retention_ms': -1}\)"
    ):
        check_remembered("data", 1, wanted, {"log_retention_ms": 1000})
