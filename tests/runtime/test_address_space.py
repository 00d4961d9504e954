"""streamlog works under `ulimit -v`, and its errors mention the limit when it is too low."""

import os
import resource
import subprocess
import sys
from textwrap import dedent

import pytest

import streamlog

pytestmark = pytest.mark.skipif(
    sys.platform != "linux" or "asan" in os.environ.get("LD_PRELOAD", ""),
    reason="only Linux enforces RLIMIT_AS, and AddressSanitizer cannot run under it",
)


def run_limited(folder, *arguments, mebibytes=2048, stdin=""):
    def limit():
        resource.setrlimit(resource.RLIMIT_AS, (mebibytes << 20, mebibytes << 20))

    command = [sys.executable, *arguments]
    return subprocess.run(command, cwd=folder, input=stdin, capture_output=True, text=True, preexec_fn=limit)


def output_of(folder, program, **options):
    done = run_limited(folder, "-c", "import streamlog\n" + dedent(program), **options)
    assert done.returncode == 0, done.stderr
    return done.stdout


def test_three_brokers_with_transactions_groups_and_state_stores(tmp_path):
    program = """
        with streamlog.open("data", brokers=3) as cluster:
            cluster.create_topic("t", partitions=3, replication_factor=3)
            with cluster.producer(transactional_id="p") as producer, producer.transaction():
                for number in range(3):
                    producer.send("t", b"x", partition=number)
            for name in "abcd":
                cluster.state_store(name).write([(b"key", b"value")])
            cluster.add_broker()
            with cluster.consumer_group("g", ["t"]).consumer(stop_at_end=True) as consumer:
                print(len(list(consumer)))
            cluster.backup("copy")
    """
    assert output_of(tmp_path, program) == "3\n"


def test_command_line_uses_a_directory_written_without_a_limit(tmp_path):
    with streamlog.open(tmp_path / "streamlog-data", brokers=3) as cluster:
        cluster.create_topic("t", replication_factor=3)
    for words in (["produce", "t"], ["verify"], ["backup", "copy"], ["consume", "t"]):
        done = run_limited(tmp_path, "-m", "streamlog", *words, stdin="one\n")
        assert done.returncode == 0, done.stderr
    assert done.stdout == "one\n"


def test_reader_follows_a_store_that_outgrows_its_map(tmp_path):
    program = """
        import resource, subprocess, sys
        WRITER = '''if True:
            import streamlog
            with streamlog.open("data", sync="off") as cluster, cluster.producer() as producer:
                for _ in range(100):
                    producer.send("t", bytes(500_000))
        '''
        unlimited = resource.getrlimit(resource.RLIMIT_AS)
        resource.setrlimit(resource.RLIMIT_AS, (512 << 20, unlimited[1]))
        with streamlog.open("data", mode="r") as reader:
            print(reader.topic("t")[0].log_end_offset)
            lift = lambda: resource.setrlimit(resource.RLIMIT_AS, unlimited)
            subprocess.run([sys.executable, "-c", WRITER], check=True, preexec_fn=lift)
            print(reader.topic("t")[0].log_end_offset)
    """
    with streamlog.open(tmp_path / "data") as cluster:
        cluster.create_topic("t")
    command = [sys.executable, "-c", "import streamlog\n" + dedent(program)]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True)
    assert done.stdout == "0\n100\n", done.stderr


@pytest.mark.parametrize(
    "action",
    [
        'streamlog.open("data", map_bytes=1 << 32)',
        's = streamlog.open("data").state_store("s"); [s.write([(b"%d" % n, bytes(1 << 20))]) for n in range(99)]',
        'import threading; threading.stack_size(1 << 30); streamlog.open("data", brokers=3)',
    ],
    ids=["map", "full store", "thread"],
)
def test_error_names_the_limit(tmp_path, action):
    done = run_limited(tmp_path, "-c", f"import streamlog; {action}", mebibytes=1024)
    assert "limited to 1024 MiB (ulimit -v)" in done.stderr
