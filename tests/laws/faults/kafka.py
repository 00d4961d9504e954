"""Three Apache Kafka brokers that can fail, and a separate controller that never does."""

import signal
import socket
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from benchmarks import jars
from benchmarks.kafka_brokers import format_storage, kafka_libraries, new_cluster_id
from tests.laws.faults.brokers import BROKERS, A, Brokers
from tests.laws.faults.clusters import GROUPS, TRANSACTIONS
from tests.laws.faults.network_clients import NetworkCluster
from tests.laws.faults.proxies import Proxies
from tests.laws.faults.scenarios import Answers, Scenario
from tests.wire.wire_client import WireClient, fetch

CONTROLLER = 3
START_SECONDS = 300
DEBUGGING_REPLICA = -2
"""With this replica ID, ListOffsets returns the log end offset instead of the high watermark."""
LATEST = -1
KAFKA_OPTIONS = {
    "controller.listener.names": "CONTROLLER",
    "listener.security.protocol.map": "CONTROLLER:PLAINTEXT,BROKERS:PLAINTEXT,PLAINTEXT:PLAINTEXT",
    "group.consumer.heartbeat.interval.ms": 500,
    "group.consumer.min.heartbeat.interval.ms": 500,
    "background.threads": 2,
    "metadata.max.idle.interval.ms": 0,
    "num.io.threads": 2,
    "num.network.threads": 1,
    "log.cleaner.dedupe.buffer.size": 4 << 20,  # The default would fill half of the heap.
    "replica.fetch.backoff.ms": 100,
}
# Starting brokers takes most of the time, so these options trade the JVM's later speed for a fast start.
JAVA_OPTIONS = ["-Xmx256m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-XX:-UsePerfData"]


class KafkaBrokers(Brokers):
    patience_seconds = 150
    poll_seconds = 0.2

    def __init__(self, directory: Path, addresses: list[str], proxies: Proxies) -> None:
        self.addresses = addresses
        self._proxies = proxies
        self._directory = directory
        self._java = ["java", *JAVA_OPTIONS, "-cp", f"{kafka_libraries()}/*"]
        self._archive = jars.cache() / f"kafka-{jars.KAFKA_VERSION}-classes.jsa"
        """The JVM ignores this archive if it is missing, or if it was made for other jars or by another JVM."""
        self._processes: dict[int, subprocess.Popen[bytes]] = {}

    def create(self) -> None:
        """Format and start every node."""
        cluster_id = new_cluster_id()
        for node in (CONTROLLER, *BROKERS):
            internal = self._proxies.address(node)
            role = {"process.roles": "controller", "listeners": f"CONTROLLER://{internal}"}
            if node != CONTROLLER:
                role = {
                    "process.roles": "broker",
                    "listeners": f"PLAINTEXT://{self.addresses[node]},BROKERS://{internal}",
                    "inter.broker.listener.name": "BROKERS",
                }
            options = {
                **self.options(),
                **KAFKA_OPTIONS,
                **role,
                "node.id": node,
                "controller.quorum.voters": f"{CONTROLLER}@{self._proxies.address(CONTROLLER)}",
                "log.dirs": self._directory / f"data-{node}",
            }
            self._properties(node).write_text("".join(f"{name}={value}\n" for name, value in options.items()))
            self._hosts(node).write_text(self._proxies.hosts_file(node))
            format_storage(self._command(node), self._properties(node), cluster_id)
            self._start(node)

    def archive_classes(self) -> None:
        """Save the classes that a broker has loaded, so that later starts need not parse and verify them."""
        if self._archive.exists():
            return
        # The broker is still appending to its list, so the last line may be incomplete.
        complete_lines = self._class_list(A).read_text().rpartition("\n")[0]
        classes = self._directory / "classes"
        classes.write_text(complete_lines + "\n")
        self._archive.parent.mkdir(parents=True, exist_ok=True)
        unfinished = self._archive.with_suffix(f".{self._directory.name}")
        options = [
            "-Xshare:dump",
            f"-XX:SharedClassListFile={classes}",
            f"-XX:SharedArchiveFile={unfinished}",
        ]
        subprocess.run([*self._java, *options], check=True, capture_output=True, timeout=START_SECONDS)
        unfinished.replace(self._archive)  # Other clusters must never see half of it.

    def close(self) -> None:
        for node in self._processes:
            self.apply("crash", node)

    def apply(self, operation, broker):
        if operation == "start":
            self._start(broker)
            return
        if operation in ("isolate", "heal"):
            self._proxies.isolate(broker if operation == "isolate" else None)
            return
        signals = {
            "crash": signal.SIGKILL,
            "stop": signal.SIGTERM,
            "pause": signal.SIGSTOP,
            "resume": signal.SIGCONT,
        }
        self._processes[broker].send_signal(signals[operation])
        if operation in ("crash", "stop"):
            self._processes[broker].wait(self.patience_seconds)
        elif operation == "pause":
            # A leader holds each fetch for 100 ms. A record that arrived sooner would be sent in the response, and the
            # paused broker would find it in its socket when it resumes.
            self.sleep(0.3)

    def log_end_offset(self, topic, leader):
        wanted = {"name": topic, "partitions": [{"partition_index": 0, "timestamp": LATEST}]}
        with WireClient(self.addresses[leader]) as client:
            response = client.call("ListOffsets", 7, replica_id=DEBUGGING_REPLICA, topics=[wanted])
        return response["topics"][0]["partitions"][0]["offset"]

    def high_watermark(self, topic, broker):
        with WireClient(self.addresses[broker]) as client:
            return fetch(client, topic, 0)[
                "high_watermark"
            ]  # Kafka's followers serve consumers too (KIP-392).

    def _properties(self, node: int) -> Path:
        return self._directory / f"{node}.properties"

    def _class_list(self, node: int) -> Path:
        return self._directory / f"{node}.classes"

    def _hosts(self, node: int) -> Path:
        return self._directory / f"{node}.hosts"

    def _command(self, node: int) -> list[str]:
        java = [*self._java, f"-Djdk.net.hosts.file={self._hosts(node)}"]
        if self._archive.exists():
            return [*java, f"-XX:SharedArchiveFile={self._archive}"]
        return [*java, f"-XX:DumpLoadedClassList={self._class_list(node)}"]

    def _start(self, node: int) -> None:
        with (self._directory / f"{node}.log").open("a") as log:
            command = [*self._command(node), "kafka.Kafka", str(self._properties(node))]
            self._processes[node] = subprocess.Popen(command, stdout=log, stderr=log)


@contextmanager
def reserved_address() -> Iterator[str]:
    """Bind a free port without listening on it, so that no other program gets it while its broker is down."""
    with socket.socket() as holder:
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        holder.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{holder.getsockname()[1]}"


class KafkaRunner:
    """Runs scenarios one after another on the same cluster, which it starts when it is first needed."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._stack = ExitStack()
        self._cluster: NetworkCluster | None = None

    def run(self, scenario: Scenario) -> Answers:
        try:
            return scenario.run(self._healthy_cluster())
        except BaseException:
            self.close()  # The state of the brokers is unknown, so the next scenario gets new ones.
            raise

    def close(self) -> None:
        self._cluster = None
        self._stack.close()

    def _healthy_cluster(self) -> NetworkCluster:
        if self._cluster is not None:
            try:
                self._reset(self._cluster)
            except AssertionError:
                # Now and then, a broker that the previous scenario killed does not rejoin its cluster.
                self.close()
        if self._cluster is None:
            self._cluster = self._start()
        return self._cluster

    def _start(self) -> NetworkCluster:
        addresses = [self._stack.enter_context(reserved_address()) for _ in BROKERS]
        internal = {node: self._stack.enter_context(reserved_address()) for node in (*BROKERS, CONTROLLER)}
        proxies = Proxies({node: int(address.rpartition(":")[2]) for node, address in internal.items()})
        self._stack.callback(proxies.close)
        directory = Path(tempfile.mkdtemp(dir=self._directory))
        brokers = KafkaBrokers(directory, addresses, proxies)
        self._stack.callback(brokers.close)
        brokers.create()
        cluster = NetworkCluster(brokers)
        has_started = brokers.within(START_SECONDS, lambda: len(cluster.listed_brokers()) == len(BROKERS))
        assert has_started, f"Kafka did not start; its output is in {directory}"
        cluster.create_probes()
        self._reset(cluster)
        brokers.archive_classes()
        return cluster

    def _reset(self, cluster: NetworkCluster) -> None:
        """Delete the previous scenario's topics, and wait until the internal ones are in sync."""
        cluster.settle()
        while cluster.topic_names:
            cluster.delete(cluster.topic_names.pop())
        cluster.coordinator(GROUPS)
        cluster.coordinator(TRANSACTIONS)
