"""One Kafka broker shared by all processes of a test run, started on demand and stopped after the last.

    python -m tests.integration.kafka.broker DIR      creates DIR/address when the broker is ready

Each test process holds a shared lock on `DIR/users`. A supervisor process stops the broker as soon as it gets
an exclusive lock, so a killed test run leaves no JVM running.
"""

import os
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from streamlog.runtime import platform

ROOT = Path(__file__).resolve().parents[3]
START_SECONDS = 120
FETCH_SECONDS = 600
LOOK_SECONDS = 0.05
LIGHT = {
    "group.consumer.assignment.interval.ms": 0,  # assign in the heartbeat that changes the group epoch
    "group.consumer.assignor.offload.enable": "false",
    "group.consumer.heartbeat.interval.ms": 500,
    "group.consumer.min.heartbeat.interval.ms": 500,
    "group.initial.rebalance.delay.ms": 0,
    "group.share.assignment.interval.ms": 0,
    "group.share.heartbeat.interval.ms": 500,
    "group.share.min.heartbeat.interval.ms": 500,
    "group.share.min.record.lock.duration.ms": 1_000,
    "log.initial.task.delay.ms": 0,  # with the default 30 s, retention would make tests flaky
    "log.retention.check.interval.ms": 100,
    "offsets.topic.num.partitions": 1,
    "offsets.topic.replication.factor": 1,
    "share.coordinator.state.topic.num.partitions": 1,
    "transaction.abort.timed.out.transaction.cleanup.interval.ms": 200,
    "transaction.state.log.min.isr": 1,
    "transaction.state.log.num.partitions": 1,
    "transaction.state.log.replication.factor": 1,
}
PASSWORDS = {"alice": "alice-secret", "mallory": "mallory-secret"}


def guarded(sasl_port: int) -> dict[str, object]:
    """Return options for a second listener that requires `PASSWORDS`. Access is allowed if no ACL exists."""
    users = " ".join(f'user_{name}="{password}"' for name, password in PASSWORDS.items())
    security = "org.apache.kafka.common.security"
    module = f"{security}.plain.PlainLoginModule"
    plain, sasl = "PLAINTEXT://127.0.0.1:{port}", f"SASL_PLAINTEXT://127.0.0.1:{sasl_port}"
    return {
        "listeners": f"{plain},{sasl},CONTROLLER://127.0.0.1:{{controller}}",
        "advertised.listeners": f"{plain},{sasl}",
        "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SASL_PLAINTEXT:SASL_PLAINTEXT",
        "sasl.enabled.mechanisms": "PLAIN,OAUTHBEARER",
        "listener.name.sasl_plaintext.plain.sasl.jaas.config": f"{module} required {users};",
        "listener.name.sasl_plaintext.oauthbearer.sasl.jaas.config": (
            f'{security}.oauthbearer.OAuthBearerLoginModule required unsecuredLoginStringClaim_sub="broker";'
        ),  # accepts unsigned tokens
        "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "allow.everyone.if.no.acl.found": "true",
        "super.users": "User:ANONYMOUS",
    }


@contextmanager
def shared_broker(directory: Path) -> Iterator[list[str]]:
    """Yield the `host:port` addresses of the shared broker, without and with authentication.

    All processes of the test run must pass the same directory.
    """
    directory.mkdir(exist_ok=True)
    address = directory / "address"
    with (directory / "users").open("w") as users:
        with (directory / "starting").open("w") as starting:
            platform.flock(starting.fileno(), platform.LOCK_EX)
            platform.flock(users.fileno(), platform.LOCK_SH)  # blocks while a broker is being stopped
            if not address.exists():
                _start(directory, address)
        yield address.read_text().split()


def _start(directory: Path, address: Path) -> None:
    log = directory / "log"
    with log.open("w") as output:
        keeper = subprocess.Popen(
            [sys.executable, "-m", __spec__.name if __spec__ else __name__, str(directory)],
            cwd=ROOT,
            env={**os.environ, "PYTHONPATH": str(ROOT)},
            stdout=output,
            stderr=output,
            start_new_session=True,  # Ctrl-C reaches only the tests; the broker stops after them
        )
    deadline = time.monotonic() + START_SECONDS + FETCH_SECONDS
    while not address.exists():
        if keeper.poll() is not None or time.monotonic() > deadline:
            keeper.kill()
            raise RuntimeError(f"Kafka did not start: {log.read_text()[-2000:]}")
        time.sleep(LOOK_SECONDS)


def keep(directory: Path) -> None:
    """Run a broker until no process uses it."""
    from benchmarks.kafka_brokers import free_ports, kafka_brokers

    data = directory / f"data-{os.getpid()}"
    data.mkdir()
    address = directory / "address"
    [sasl_port] = free_ports(1)
    options = {**LIGHT, **guarded(sasl_port)}
    with kafka_brokers(data, 1, options) as bootstrap, (directory / "users").open("w") as users:
        (directory / "address.new").write_text(f"{bootstrap} 127.0.0.1:{sasl_port}")
        (directory / "address.new").rename(address)
        platform.flock(users.fileno(), platform.LOCK_EX)
        address.unlink()


if __name__ == "__main__":
    keep(Path(sys.argv[1]))
