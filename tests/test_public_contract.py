"""Behavior of the public names and the introductory examples.

`tests/promises` checks that all of the names exist.
"""

import inspect
import pickle
import pydoc
import subprocess
import sys
import threading
import typing
from pathlib import Path
from types import FunctionType

import pytest

import streamlog
import streamlog.aio
from streamlog import Record, TopicPartition
from streamlog.errors import ConfigError


def test_exported_names_exist_and_are_unique() -> None:
    assert all(hasattr(streamlog, name) for name in streamlog.__all__)
    assert len(streamlog.__all__) == len(set(streamlog.__all__))


LATE = (
    # Modules that take milliseconds to import and are not needed to open a cluster and read bytes.
    *(
        "pathlib",
        "random",
        "zlib",
        "tempfile",
        "shutil",
        "logging",
        "asyncio",
        "dataclasses",
        "json",
        "inspect",
    ),
    *(
        "streamlog.client.producing.producer",
        "streamlog.client.serde",
        "streamlog.broker.coordinators.group_coordinator",
    ),
)


def test_importing_and_reading_load_no_slow_modules(tmp_path: Path) -> None:
    with streamlog.open(tmp_path / "data") as cluster:
        cluster.create_topic("t", partitions=1)
        with cluster.producer() as producer:
            producer.send("t", b"v")
    program = """if True:
        import sys
        sys.modules.update({name: None for name in sys.argv[2].split()})  # importing one of them fails
        import streamlog
        with streamlog.open(sys.argv[1]) as cluster, cluster.consumer() as consumer:
            consumer.assign([streamlog.TopicPartition("t", 0)])
            print(consumer.poll(10)[0].value)
    """
    before = subprocess.run(
        [sys.executable, "-c", "import sys, lmdb, zstandard, msgspec, google_crc32c; print(*sys.modules)"],
        capture_output=True, text=True, check=True,
    ).stdout.split()  # fmt: skip
    late = " ".join(name for name in LATE if name not in before)
    done = subprocess.run(
        [sys.executable, "-c", program, str(tmp_path / "data"), late], capture_output=True, text=True
    )
    assert done.stdout == "b'v'\n", done.stderr


def test_program_that_only_writes_does_not_load_consumers(tmp_path: Path) -> None:
    program = """if True:
        import sys
        sys.modules["streamlog.client.consuming.consumer"] = None  # importing it fails
        sys.modules["streamlog.backends.local.consumer"] = None
        import streamlog
        with streamlog.open(sys.argv[1]) as cluster, cluster.producer() as producer:
            cluster.create_topic("t", partitions=2)
            producer.send("t", b"v").result()
    """
    done = subprocess.run([sys.executable, "-c", program, str(tmp_path)], capture_output=True, text=True)
    assert (done.returncode, done.stderr) == (0, "")


MODULES_MAX = 240
SHORT_SCRIPT = """
import dataclasses, sys, streamlog

@dataclasses.dataclass
class Order:
    item: str

with streamlog.open(sys.argv[1], sync="off", log_cleaner_enable=False) as cluster:
    cluster.declare_topic("orders", key=str, value=Order, partitions=2).write(Order("tea"), key="alice")
print(*sys.modules)
"""


def test_script_that_writes_one_record_loads_few_modules(tmp_path: Path) -> None:
    command = [sys.executable, "-c", SHORT_SCRIPT, str(tmp_path)]
    subprocess.run(command, capture_output=True, check=True)
    loaded = subprocess.run(command, capture_output=True, text=True, check=True).stdout.split()
    assert sum(name.startswith("streamlog") for name in loaded) <= MODULES_MAX
    assert {"streamlog.client.declarations.declaration_checks", "hashlib", "zoneinfo"}.isdisjoint(loaded)


def _public() -> dict[str, object]:
    """Return every public object that supports `help()`, keyed by qualified name."""
    found: dict[str, object] = {}
    for module in (streamlog, streamlog.aio):
        for name in set(module.__all__) - {"__version__"}:
            found[f"{module.__name__}.{name}"] = kind = getattr(module, name)
            if isinstance(kind, type) and not issubclass(kind, Exception):
                found |= {f"{module.__name__}.{name}.{inner}": getattr(kind, inner) for inner in dir(kind)}
    return {name: what for name, what in found.items() if "._" not in name}


PUBLIC = _public()


def test_help_works_for_every_public_name() -> None:
    assert {"streamlog.Producer.transaction", "streamlog.aio.Cluster.process"} <= set(PUBLIC)
    for what in PUBLIC.values():
        pydoc.render_doc(what)  # must not raise
        if inspect.isroutine(what) and not inspect.isbuiltin(what):
            inspect.signature(what)


def test_type_hints_resolve_for_every_public_name() -> None:
    for name, what in PUBLIC.items():
        function = what.fget if isinstance(what, property) else what
        if isinstance(function, FunctionType):
            assert "return" in typing.get_type_hints(function), name


def test_dir_lists_only_public_names() -> None:
    assert dir(streamlog) == sorted(streamlog.__all__)


def test_lazy_names_are_loaded_on_access() -> None:
    assert {"Producer", "Topic", "serde", "connect"} <= set(dir(streamlog))
    assert streamlog.serde.json().name == "json" and streamlog.Producer.__name__ == "Producer"
    with pytest.raises(AttributeError, match="no attribute 'Produzer'"):
        _ = streamlog.Produzer  # type: ignore[attr-defined]


def test_main_api_works_end_to_end(tmp_path: Path) -> None:
    with streamlog.open(tmp_path / "data/", brokers=1, sync="full") as cluster:
        orders = cluster.create_topic(
            "orders", partitions=4, replication_factor=1, config={"retention.ms": 3_600_000}, exist_ok=True
        )
        cluster.create_topic("gone")
        assert cluster.topics == ["gone", "orders"] and cluster.topic("orders") == orders
        cluster.delete_topic("gone")
        orders.add_partitions(8)

        called = threading.Event()
        with cluster.producer(acks="all", linger_ms=5, compression="zstd") as producer:
            future = producer.send(
                "orders", b"value", key=b"alice", headers=[("trace", b"1")], partition=None, timestamp=None
            )
            metadata = future.result(timeout=10)
            assert (
                (metadata.topic, metadata.offset) == ("orders", 0)
                and metadata.partition in range(8)
                and metadata.timestamp > 0
            )
            future.add_done_callback(lambda f: called.set())
            producer.send_many("orders", [(b"k1", b"v1"), (None, b"v2")])
            producer.flush()
            assert called.wait(60)

        group = cluster.consumer_group("billing", ["orders"], auto_offset_reset="earliest")
        assert sum(group.lag().values()) == 3 and group.offsets() == {}
        with group.consumer() as consumer:
            got = []
            while len(got) < 3:
                for record in consumer.poll(timeout=1.0, max_records=500):
                    got.append(record)
            consumer.commit()
            assert len(group.members()) == 1
        with group.consumer(stop_at_end=True) as consumer:
            for record in consumer:
                raise AssertionError(record)
        assert {record.value for record in got} == {b"value", b"v1", b"v2"}
        assert len(group.lag()) == 8 and sum(group.lag().values()) == 0
        assert all(isinstance(tp, TopicPartition) for tp in group.offsets())
        assert sum(group.offsets().values()) == 3 and group.members() == []
        group.reset_offsets("earliest")
        assert sum(group.offsets().values()) == 0

        handled: list[Record] = []

        def handler(record: Record) -> None:
            handled.append(record)
            if len(handled) == 3:
                group.stop()

        group.run(handler, workers=4)
        assert len(handled) == 3

        reader = cluster.consumer(isolation_level="read_committed", stop_at_end=True)
        tp = streamlog.TopicPartition("orders", metadata.partition)
        reader.assign([tp])
        reader.seek(tp, 42)
        reader.seek_to_timestamp(tp, metadata.timestamp)
        reader.pause(tp)
        reader.resume(tp)
        assert reader.assignment == {tp} and reader.position(tp) == 0 and reader.committed(tp) is None
        assert reader.beginning_offsets([tp]) == {tp: 0} and reader.end_offsets([tp])[tp] >= 1
        assert next(iter(reader)).value == b"value"

        partition = cluster.topic("orders")[metadata.partition]
        assert len(orders.partitions) == 8 and orders.config["retention.ms"] == "3600000"
        assert (partition.topic, partition.number) == ("orders", metadata.partition)
        assert (partition.leader, partition.replicas, partition.isr, partition.leader_epoch) == (
            0,
            (0,),
            (0,),
            0,
        )
        assert partition.log_start_offset == 0 and partition.high_watermark == partition.log_end_offset >= 1
        [first, *_] = partition.read(offset=0, max_records=100)
        assert (first.key, first.value, first.headers) == (b"alice", b"value", (("trace", b"1"),))
        assert cluster.metrics()

    with streamlog.connect(str(tmp_path / "data/"), sync="full") as again:
        assert again.topics == ["orders"]
    with streamlog.connect(":memory:") as memory:
        assert memory.topics == []


def test_iterating_with_stop_at_end_reads_all_records() -> None:
    with streamlog.open(":memory:") as cluster:
        cluster.create_topic("orders", partitions=2)
        with cluster.producer() as producer:
            producer.send_many("orders", [(b"%d" % i, b"x") for i in range(50)])
        with cluster.consumer_group("billing", ["orders"]).consumer(stop_at_end=True) as consumer:
            assert len(list(consumer)) == 50


def test_records_are_immutable_picklable_and_have_a_short_repr() -> None:
    record = Record(
        topic="t", partition=1, offset=2, timestamp=3, key=b"k", value=b"v", headers=(("h", None),)
    )
    assert pickle.loads(pickle.dumps(record)) == record
    assert Record("t", 1, 2, 3, b"k", b"v", (("h", None),)) == record
    with pytest.raises(AttributeError):
        record.value = b"x"  # type: ignore[misc]
    assert len(repr(Record(value=b"x" * 10_000))) < 200
    assert Record().key is None and Record().headers == ()


def test_kafka_option_names_are_accepted_everywhere() -> None:
    with streamlog.open(":memory:", config={"num.partitions": "3"}) as cluster:
        assert len(cluster.create_topic("t", config={"retention.ms": "5"})) == 3
        assert cluster.producer(config={"linger.ms": 7}).config.linger_ms == 7
        assert cluster.consumer(config={"max.poll.records": 7}).config.max_poll_records == 7
        group = cluster.consumer_group("g", ["t"], config={"max.poll.records": 7})
        assert group.consumer(config={"fetch.min.bytes": 7}).config.max_poll_records == 7
        for make in (cluster.producer, cluster.consumer):
            with pytest.raises(ConfigError) as caught:
                make(config={"lingerr.ms": 7})
            assert "lingerr.ms" in str(caught.value)


def test_known_but_inapplicable_options_are_accepted() -> None:
    ported = {"bootstrap.servers": "x:9092"}
    with streamlog.open(":memory:") as cluster:
        cluster.producer(config={"ssl.ca.location": "/x", "socket.timeout.ms": 5, "client.id": "a"}).close()
        cluster.consumer(config={"security.protocol": "SSL", "sasl.mechanism": "PLAIN"}).close()
        with pytest.raises(ConfigError, match="connect"):
            cluster.producer(config=ported)


@pytest.mark.parametrize(
    "name", ["KafkaProducer", "KafkaConsumer", "AIOKafkaProducer", "AdminClient", "NewTopic"]
)
def test_class_names_from_other_clients_suggest_the_streamlog_equivalent(name: str) -> None:
    with pytest.raises(AttributeError, match=r"use `.*cluster\."):
        getattr(streamlog, name)
    with pytest.raises(AttributeError, match=r"no attribute 'opn'$"):
        getattr(streamlog, "opn")  # noqa: B009
