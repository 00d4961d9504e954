"""Reading and writing when a subject is deleted, hidden, denied or named after its record."""

import pytest

from streamlog import connectors, errors, serde
from tests.schemas.other_registries import Karapace
from tests.schemas.samples import CITY, ID, record

OLD, NEW = record(ID), record(ID, CITY)


@pytest.fixture
def mock():
    with Karapace() as mock:
        yield mock


@pytest.fixture
def remote(mock):
    with mock.connect(schema_registry_timeout=0) as cluster:
        cluster.create_topic("t", partitions=2)
        yield cluster


def write_keys(cluster, subject):
    for version, schema in enumerate((OLD, NEW), 1):
        with cluster.producer(key_serializer=serde.avro(schema, subject=subject)) as producer:
            for partition in (0, 1):
                producer.send("t", b'{"v":%d}' % version, key={"id": partition}, partition=partition)


def run_sink(cluster, folder):
    with connectors.Worker(cluster) as worker:
        worker.sink("copy", connectors.file(folder / "t.jsonl"), "t")
        worker.run(stop_at_end=True)


@pytest.mark.parametrize(("subject", "is_deleted"), [("t-key", True), ("t-Order", False), ("Order", True)])
def test_equal_keys_of_two_versions_are_one_key(remote, subject, is_deleted, caplog):
    pytest.importorskip("pyarrow")
    write_keys(remote, subject)
    if is_deleted:
        remote.schemas.delete(subject)
    assert remote.topic("t").to_arrow(key="str", latest=True)["v"].to_pylist() == [2, 2]
    groups = remote.sql("SELECT key, COUNT(*) FROM t GROUP BY key")
    assert [(key["city"], count) for key, count in groups] == [(CITY["default"], 2)] * 2
    assert "different keys" not in caplog.text


@pytest.mark.parametrize("part", ["key", "value"])
def test_eight_bytes_are_plain_data_if_the_subjects_cannot_be_read(mock, remote, part, tmp_path, caplog):
    mock.overrides[".* /subjects/.*"] = 403, {}
    with remote.producer() as producer:
        for number in (0, 1):
            data = ((number + 1) << 24).to_bytes(8, "big")
            producer.send("t", **{"value": b"{}", part: data}, partition=number)
    run_sink(remote, tmp_path)
    assert not caplog.text


def test_older_version_is_found_without_a_lookup(mock, remote):
    mock.overrides["POST /subjects/t-value"] = 404, {"error_code": 40403}
    assert [remote.schemas.register("t-value", one).version for one in (OLD, NEW, OLD)] == [1, 2, 1]


def test_denied_registration_names_the_subject_and_the_option(mock, remote):
    mock.overrides["POST .*/versions"] = 403, {}
    with pytest.raises(
        errors.SchemaRegistryUnavailableError, match=r"permissions.*t-key.*auto_register=False"
    ):
        write_keys(remote, None)


def test_sink_may_lack_permission_for_subjects_but_not_valid_credentials(mock, remote, tmp_path, caplog):
    write_keys(remote, "t-key")
    mock.overrides[".* /subjects/.*"] = 401, {}
    with pytest.raises(errors.ConnectorError, match="401"):
        run_sink(remote, tmp_path)
    mock.overrides[".* /subjects/.*"] = 403, {}
    run_sink(remote, tmp_path)
    assert len((tmp_path / "t.jsonl").read_text().splitlines()) == 4
    assert caplog.text.count("subject 't-key': equal keys of different versions") == 1
