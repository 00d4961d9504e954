"""Job queues on `kafka://`, with a listener as the broker. `tests/integration/kafka` has the rules."""

import subprocess
import sys

import pytest

confluent_kafka = pytest.importorskip("confluent_kafka")

import streamlog  # noqa: E402
from streamlog import errors  # noqa: E402
from streamlog.testing.real_kafka import real_cluster  # noqa: E402
from tests.wire.tls_files import make_tls_files  # noqa: E402


@pytest.fixture
def embedded():
    with streamlog.open(":memory:") as cluster:
        yield cluster


@pytest.mark.parametrize("mechanism", ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"])
def test_direct_requests_use_the_security_options(embedded, tmp_path, mechanism):
    files = make_tls_files(tmp_path)
    embedded.create_topic("jobs", partitions=2)
    embedded.share_group("workers", "jobs")
    listener = embedded.listen(
        users={"alice": "secret"}, certificate=files.certificate, key=files.key, client_ca=files.authority
    )
    with streamlog.connect(
        f"kafka://{listener.bootstrap_servers}",
        security_protocol="SASL_SSL",
        sasl_mechanism=mechanism,
        sasl_username="alice",
        sasl_password="secret",
        ssl_ca_location=str(files.authority),
        ssl_certificate_location=str(files.client_certificate),
        ssl_key_location=str(files.client_key),
    ) as cluster:
        assert cluster.share_groups == ["workers"]
        for option, value, error in [
            ("sasl.password", "wrong", errors.SaslAuthenticationError),
            ("ssl.ca.location", str(files.client_certificate), errors.AuthenticationError),
            ("ssl.cipher.suites", "HIGH", errors.UnsupportedOperationError),
        ]:
            cluster._backend._options[option] = value
            with pytest.raises(error) as raised:
                _ = cluster.share_groups
            assert raised.type is error


def test_old_client_library_is_rejected():
    program = (
        "import confluent_kafka, streamlog; del confluent_kafka.cimpl.ShareConsumer; "
        "streamlog.connect('kafka://127.0.0.1:1')"
    )
    result = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True)
    assert "requires the 'kafka' extra" in result.stderr


def test_queue_runs_and_the_fixture_deletes_it(embedded):
    attempts = []
    with real_cluster(embedded.listen().bootstrap_servers, {}) as cluster:
        cluster.create_topic("jobs", partitions=2)
        with cluster.producer() as producer:
            producer.send("jobs", b"bad")
        jobs = cluster.share_group("workers", "jobs", delivery_count_limit=3, dead_letters="dead")
        jobs.run(lambda job: attempts.append(job.delivery_count) or 1 / 0, backoff=0.01, stop_at_end=True)
        letters = [record.value for partition in cluster.topic("dead") for record in partition.read(0)]
        assert (attempts, letters) == ([1, 2, 3], [b"bad"])
        jobs.consumer().poll(0.1)
    assert embedded.share_groups == []
