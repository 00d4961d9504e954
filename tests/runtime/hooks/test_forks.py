"""A child that was forked in C behaves like one from `os.fork`, whatever it does first."""

import os
import subprocess
import sys

import pytest

PROGRAM = """
import contextlib, ctypes, gc, glob, os, pathlib, signal, sys, time, traceback, warnings
if sys.argv[2] == "pid":
    import mmap
    mmap.mmap = type("Page", (mmap.mmap,), {"madvise": lambda *_: os.close(-1)})  # as on other systems
import streamlog
from streamlog.backends.local.opening import close_all
from streamlog.runtime import current_frames

gc.freeze()  # Otherwise the collection in each child copies the pages of all modules.
warnings.simplefilter("ignore")
path, mode = sys.argv[1:]
options = {"sync": "off", "shared": mode != "exclusive"}
cluster = streamlog.open(path, **options)
topic = cluster.create_topic("t", partitions=2)
producer, transactional = cluster.producer(linger_ms=600_000), cluster.producer(transactional_id="id")
producer.send("t", b"stored", partition=0).result()
consumer = cluster.consumer_group("g", ["t"]).consumer(enable_auto_commit=False, heartbeat_interval_ms=10_000)
while not consumer.poll(0.01):
    pass
batched = producer.send("t", b"batched", key=b"k")
store, partition = cluster.state_store("s"), topic[0]

def in_transaction():
    with transactional.transaction():
        transactional.send("t", b"never")

CALLS = {
    "send": lambda: producer.send("t", b"child", key=b"k").result(),
    "send_many": lambda: producer.send_many("t", [(b"k", b"child")]).result(),
    "send_columns": lambda: producer.send_columns("t", [b"child"]).result(),
    "result": batched.result,
    "flush": producer.flush,
    "transaction": in_transaction,
    "poll": lambda: consumer.poll(0),
    "commit": consumer.commit,
    "read": partition.read,
    "topics": lambda: cluster.topics,
    "open": lambda: streamlog.open(path, **options),
    "open for reading": lambda: streamlog.open(path, mode="r").topics,
    "store": lambda: store.get(b"k"),
    "close the store": store.close,
    "close the consumer": consumer.close,
    "close the producer": producer.close,
    "close": cluster.close,
    "exit": close_all,
}

def outcome_of(call):
    try:
        call()
        return "ok"
    except streamlog.StreamlogError as error:
        return type(error).__name__

def wait_until_idle():
    quiet = 0
    while quiet < 3:
        time.sleep(0.002)
        names = [frame.f_code.co_name for frame in current_frames().values()]
        quiet = quiet + 1 if len(names) - names.count("wait") == 1 else 0

def other_threads():
    # The state and the number of context switches of each. Only Linux reports them.
    lines = []
    for path in sorted(set(glob.glob("/proc/self/task/*/status")) - {f"/proc/self/task/{os.getpid()}/status"}):
        with contextlib.suppress(OSError):  # the thread has ended
            lines += pathlib.Path(path).read_text().splitlines()
    return [line for line in lines if line.startswith("State:") or "ctxt_switches" in line]

def fork_while_idle(fork):
    # After a fork in C, CPython itself can hang if another thread was waiting for the GIL. A timer can wake one
    # at any moment, so the child starts only once the parent has seen that no thread ran.
    while True:
        may_start, start = os.pipe()
        wait_until_idle()
        before = other_threads()
        if (pid := fork()) == 0:
            os.close(start)
            if not os.read(may_start, 1):
                os._exit(1)
            return 0
        was_idle = fork is os.fork or (other_threads() == before and "running" not in str(before))
        os.write(start, b"x") if was_idle else (os.kill(pid, signal.SIGKILL), os.waitpid(pid, 0))
        os.close(may_start), os.close(start)
        if was_idle:
            return pid

def in_child(fork, call):
    heard, told = os.pipe()
    if (pid := fork_while_idle(fork)) == 0:
        try:
            signal.alarm(60)
            os.write(told, f"{outcome_of(call)}, then {outcome_of(lambda: cluster.topics)}".encode())
            gc.collect()
        except BaseException:
            traceback.print_exc()
            os._exit(1)
        os._exit(0)
    os.close(told)
    status = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
    assert status == 0, (call, status)
    return os.read(heard, 100).decode()

acknowledged = 0
for name, call in CALLS.items():
    expected, found = in_child(os.fork, call), in_child(ctypes.PyDLL(None).fork, call)
    assert expected and found == expected, (name, found, expected)
    acknowledged += 2 * (name.startswith("send") and found.startswith("ok"))
assert acknowledged == (0 if mode == "exclusive" else 6)
consumer.commit()
producer.flush()
values = sorted(record.value for part in topic for record in part.read())
assert values == [b"batched", *[b"child"] * acknowledged, b"stored"], values
assert cluster.is_owner
cluster.close()
"""


@pytest.mark.parametrize(
    ("mode", "is_pure"), [("shared", ""), ("exclusive", ""), ("shared", "1"), ("pid", "")]
)
def test_fork_in_c_is_like_os_fork(tmp_path, mode, is_pure):
    environment = {"STREAMLOG_PURE_PYTHON": is_pure, **os.environ}
    subprocess.run([sys.executable, "-c", PROGRAM, tmp_path, mode], env=environment, check=True, timeout=240)


@pytest.mark.parametrize("start", ["cluster.listen", "cluster.schemas.listen"])
def test_child_does_not_keep_a_port(tmp_path, start):
    program = f"""
import os, re, sys, streamlog
cluster = streamlog.open(sys.argv[1], shared=True)
server = {start}(port=0)
port = int(re.search(r":(\\d+)", getattr(server, "url", None) or server.bootstrap_servers)[1])
(forked, has_forked), (ended, has_ended) = os.pipe(), os.pipe()
if os.fork() == 0:
    os.close(has_ended), os.close(has_forked), os.read(ended, 1), os._exit(0)
os.close(has_forked), os.read(forked, 1)
server.close()
{start}(port=port).close()
"""
    subprocess.run([sys.executable, "-W", "ignore", "-c", program, tmp_path], check=True, timeout=60)


RESULTS = """
import multiprocessing, sys, pytest, streamlog
def fill():
    with cluster.producer() as producer:
        for partition in range(2):
            producer.send("t", b'{"a": 1}', partition=partition)
def work():
    fill()
    assert sql("SELECT n FROM totals")[0].n == 4
    with pytest.raises(streamlog.errors.StoreForkedError):
        app.store("n").get("1")
with streamlog.open(sys.argv[1], shared=True) as cluster:
    cluster.create_topic("t", partitions=2)
    fill()
    sql, app = cluster.sql, streamlog.Streams(cluster, "counts")
    sql("CREATE STREAM s (a INT) WITH (kafka_topic='t', value_format='json')")
    sql("CREATE TABLE totals AS SELECT a, COUNT(*) n FROM s GROUP BY a")
    assert sql("SELECT n FROM totals")[0].n == 2
    app.stream("t", value="json").group_by(streamlog.col.a).count("n")
    with app:
        child = multiprocessing.get_context("fork").Process(target=work, daemon=True)
        child.start()
        child.join(120)
sys.exit(child.exitcode != 0)
"""


def test_child_gets_no_results_from_before_the_fork(tmp_path):
    subprocess.run([sys.executable, "-c", RESULTS, tmp_path], check=True, timeout=240)
