"""The topic `_schemas`: durability, compaction, concurrent writers and records of other registries."""

import json
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

import streamlog
from streamlog import errors
from streamlog.schemas import rules
from streamlog.schemas.arguments import Candidate
from streamlog.schemas.embedded import EmbeddedRegistry
from tests.schemas.samples import CITY, ID, record, records


def test_highest_id_is_not_reused_after_deletion_and_compaction(tmp_path):
    with streamlog.open(tmp_path, sync="off") as cluster:
        registry, idle = cluster.schemas, EmbeddedRegistry(cluster)
        registry.register("a", '"int"')
        assert registry.register("b", '"string"').id == 2
        assert idle.subjects() == ["a", "b"]
        registry.delete("b")
        registry.delete("b", permanent=True)
        cluster.topic("_schemas").alter_config({"delete.retention.ms": 0})
        for _ in range(3):
            cluster.clean()
        assert not [one for one in records(cluster, "_schemas") if b'"string' in (one.value or b"")]
        assert idle.subjects(deleted=True) == ["a"]
    with streamlog.open(tmp_path, sync="off") as cluster:
        assert cluster.schemas.register("c", '"bytes"').id == 3


def test_writer_that_is_overtaken_decides_again(cluster):
    """The other writer registers after this one has read the topic and chosen an id."""
    other, chosen = EmbeddedRegistry(cluster), []

    def decide(state):
        result = rules.register(state, "slow", Candidate("AVRO", '"int"'))
        chosen.append(result[0].id)
        if len(chosen) == 2:
            other.register("fast", '"string"')
        return result

    slow = cluster.schemas.log.change(decide)
    assert (chosen, slow.id, other.get("fast").id) == ([1, 1, 2], 2, 1)
    assert [EmbeddedRegistry(cluster).by_id(id).schema for id in (1, 2)] == ['"string"', '"int"']


@pytest.mark.parametrize("brokers", [1, 3])
def test_concurrent_writers_agree_on_ids(brokers):
    with streamlog.open(":memory:", brokers=brokers, sync="off") as cluster, ThreadPoolExecutor(3) as pool:

        def register(number):
            registry = EmbeddedRegistry(cluster)
            return [registry.register(name, record(ID, name=name)).id for name in ("Same", f"Own{number}")]

        same, own = zip(*pool.map(register, range(3)), strict=True)
        assert len(set(same)) == 1 and sorted({*same, *own}) == [1, 2, 3, 4]
        assert cluster.schemas.versions("Same") == [1]
        assert cluster.topic("_schemas").replication_factor == brokers


REGISTER = """
import os, sys, streamlog
with streamlog.open(sys.argv[1], shared=True, sync="off") as cluster:
    for size in range(int(sys.argv[2]), 12, 2):
        schema = {"type": "fixed", "name": "F", "size": size}
        print(size, cluster.schemas.register(f"s{size}", schema).id, flush=True)
    os.kill(os.getpid(), 9)
"""


@pytest.mark.integration
def test_processes_share_ids_and_acknowledged_schemas_survive_a_kill(tmp_path):
    commands = [[sys.executable, "-c", REGISTER, str(tmp_path / "data"), start] for start in "01"]
    children = [subprocess.Popen(command, stdout=subprocess.PIPE) for command in commands]
    ids = dict(map(int, line.split()) for child in children for line in child.communicate()[0].splitlines())
    assert [child.returncode for child in children] == [-signal.SIGKILL] * 2
    assert sorted(ids.values()) == list(range(1, 13))
    with streamlog.open(tmp_path / "data", mode="r") as reader:
        assert {json.loads(reader.schemas.by_id(id).schema)["size"]: id for id in ids.values()} == ids
        assert reader.schemas.register("s0", {"type": "fixed", "name": "F", "size": 0}).id == ids[0]
        with pytest.raises(errors.ReadOnlyError):
            reader.schemas.register("new", '"int"')


def test_records_of_another_registry_are_read(cluster, caplog):
    def schema(subject, version, id, text):
        key = {"keytype": "SCHEMA", "subject": subject, "version": version, "magic": 1}
        return key, {"subject": subject, "version": version, "id": id, "schema": text, "deleted": False}

    cluster.create_topic("_schemas", cleanup_policy="compact")
    with cluster.producer(key_serializer="json", value_serializer="json") as producer:
        producer.send_many(
            "_schemas",
            [
                ({"keytype": "NOOP", "magic": 0}, None),
                schema("a", 1, 41, record(ID)),
                schema("b", 1, 42, '"int"'),
                ({"keytype": "DELETE_SUBJECT", "subject": "b", "magic": 0}, {"subject": "b", "version": 1}),
                ({"keytype": "CONFIG", "subject": None, "magic": 0}, {"compatibilityLevel": "FULL"}),
                ({"keytype": "CONTEXT", "tenant": "default", "magic": 0}, {"context": "."}),
                ({"keytype": "SCHEMA", "subject": "c", "version": 1}, "garbage"),
            ],
        )
    registry = cluster.schemas
    assert (registry.subjects(), registry.compatibility("a"), registry.by_id(42).schema) == (
        ["a"],
        "FULL",
        '"int"',
    )
    assert "ignoring record 6" in caplog.text
    assert [registry.register("a", text).id for text in (record(ID), record(ID, CITY))] == [41, 43]
    key, value = (
        json.loads(data) for one in records(cluster, "_schemas")[-1:] for data in (one.key, one.value)
    )
    assert (key, {name: value[name] for name in ("subject", "version", "id", "deleted")}) == (
        schema("a", 2, 43, "")[0],
        {"subject": "a", "version": 2, "id": 43, "deleted": False},
    )


def test_registry_only_reads_while_another_has_members(cluster):
    cluster.schemas.register("a", '"int"')
    with cluster.consumer_group("schema-registry", ["_schemas"]).consumer() as member:
        next(iter(member))
        assert cluster.schemas.register("a", '"int"').id == 1
        with pytest.raises(errors.SchemaRegistryError, match="another registry"):
            cluster.schemas.register("b", '"long"')
    assert cluster.schemas.register("b", '"long"').id == 2


def test_kafka_cluster_without_a_url_only_reads(cluster):
    cluster.schemas.register("a", '"int"')
    with streamlog.connect(f"kafka://{cluster.listen().bootstrap_servers}", timeout=60) as remote:
        assert remote.schemas.get("a") == cluster.schemas.get("a")
        with pytest.raises(errors.ReadOnlyError, match="schema_registry_url"):
            remote.schemas.register("b", '"long"')
