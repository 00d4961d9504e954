"""examples/order_service gives the right totals in each deployment while its processes are killed."""

import json
import os
import random
import shutil
import signal
import socket
import subprocess
import sys
from collections import Counter
from contextlib import ExitStack, closing, contextmanager, suppress
from http.client import HTTPConnection, HTTPException
from pathlib import Path

import pytest

import streamlog
from tests.support.waiting import until

EXAMPLE = Path(__file__).resolve().parents[2] / "examples" / "order_service"
SERVERS = {
    "uvicorn workers": "uvicorn web:app --workers 2 --fd {}",
    "uvicorn reload": "uvicorn web:app --reload --fd {}",
    "gunicorn preload": "gunicorn web:app -w 2 -k uvicorn.workers.UvicornWorker --preload -b fd://{}",
}
DEPLOYMENTS = {
    "uwsgi": "uwsgi deploy/uwsgi.ini --http-socket fd://{}",
    "uwsgi lazy-apps": "uwsgi --module wsgi:app --master --processes 2 --lazy-apps --http-socket fd://{}",
    "gevent": "gunicorn -c deploy/gunicorn.conf.py -b fd://{}",
    "containers": "uvicorn web:app --fd {}",
    "systemd": "uvicorn web:app --workers 2 --fd {}",
}
IN_CONTAINER = ["unshare", "--user", "--map-current-user", "--pid", "--fork", "--kill-child", "--mount-proc"]
SECONDS = 120
ORDERS = 120


@contextmanager
def running(folder, command, prefix=(), **options):
    """Run a program of this environment in its own process group, and kill the whole group afterwards."""
    environment = {**os.environ, "SHOP_DATA": str(folder / "data"), "HOME": str(folder)}
    program, *arguments = command.split()
    environment["VIRTUAL_ENV"] = sys.prefix
    process = subprocess.Popen(
        [*prefix, Path(sys.executable).with_name(program), *arguments],
        cwd=folder,
        env=environment,
        start_new_session=True,
        **options,
    )
    try:
        yield process
    finally:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()


def request(port, method, path, body=None, attempts=5):
    """Send a request, and send it again if its worker dies before it responds."""
    with closing(HTTPConnection("127.0.0.1", port, timeout=SECONDS)) as connection:
        try:
            connection.request(method, path, json.dumps(body), {"Content-Type": "application/json"})
            response = connection.getresponse()
            return response.status, json.loads(response.read()) if response.status < 500 else None
        except ConnectionError, HTTPException:
            if not attempts:
                raise
    return request(port, method, path, body, attempts - 1)


def committed(cluster, topic):
    with cluster.consumer(isolation_level="read_committed", stop_at_end=True) as consumer:
        partitions = [partition.topic_partition for partition in cluster.topic(topic)]
        consumer.assign(partitions)
        consumer.seek_to_beginning(partitions)
        return list(consumer)


def test_manual_shows_the_tested_files():
    page = (EXAMPLE.parents[1] / "docs" / "deployment.md").read_text()
    files = [file for file in (EXAMPLE / "deploy").iterdir() if file.is_file()]
    assert len(files) == 4 and all(f"\n{file.read_text()}```" in page for file in files)


@pytest.mark.systems
@pytest.mark.skipif(not shutil.which("systemd-analyze"), reason="no systemd")
def test_unit_file_is_valid(tmp_path):
    unit = tmp_path / "billing.service"
    unit.write_text((EXAMPLE / "deploy" / unit.name).read_text().replace("/opt/shop/venv", sys.prefix))
    checked = subprocess.run(["systemd-analyze", "verify", unit], capture_output=True, text=True)
    assert checked.returncode == 0 and unit.name not in checked.stderr


@pytest.mark.storm
@pytest.mark.parametrize(
    "server", [*SERVERS, *(pytest.param(name, marks=pytest.mark.systems) for name in DEPLOYMENTS)]
)
def test_totals_and_invoices_are_right_although_workers_are_killed(server, tmp_path):
    folder = shutil.copytree(EXAMPLE, tmp_path / "shop", ignore=shutil.ignore_patterns("shop-data", "__*"))
    prefix = IN_CONTAINER if server == "containers" else []
    if prefix and subprocess.run([*prefix, "true"], capture_output=True).returncode:
        pytest.skip("this user cannot create a pid namespace")
    if "uwsgi" in server or "gevent" in server:
        pytest.importorskip("flask")
    generator = random.Random(7)
    orders = {
        str(number): {
            "product": generator.choice(["tea", "coffee", "<b>mate</b>", "чай"]),
            "quantity": generator.randint(1, 9),
            "card": generator.choices(["visa", "flaky", "declined"], [20, 2, 1])[0],
        }
        for number in range(ORDERS)
    }
    with socket.create_server(("127.0.0.1", 0)) as listening, ExitStack() as stack:
        port, descriptor = listening.getsockname()[1], listening.fileno()
        command = {**SERVERS, **DEPLOYMENTS}[server].format(descriptor)
        web = stack.enter_context(running(folder, command, prefix, pass_fds=[descriptor]))
        if not prefix:
            listening.close()  # so that requests fail immediately if the server exits
        if "web:app" not in command:
            stack.enter_context(running(folder, "python totals.py"))
            until(lambda: request(port, "GET", "/sold")[0] == 200, "the totals never started", seconds=10)
        assert request(port, "GET", "/sold") == (200, {})
        assert request(port, "PUT", "/orders/x", {"product": "tea", "quantity": 0, "card": ""})[0] == 422
        billing = stack.enter_context(running(folder, "python billing.py", prefix))
        mails = stack.enter_context(open(folder / "mails", "w"))
        stack.enter_context(running(folder, "python mailer.py", prefix, stdout=mails))

        for number, (order_id, order) in enumerate(orders.items(), 1):
            assert request(port, "PUT", f"/orders/{order_id}", order)[0] == 202
            if number % 40 == 20 and prefix:
                assert request(port, "GET", "/health")[1]["pid"] == 1
                web.kill()
                web = stack.enter_context(running(folder, command, prefix, pass_fds=[descriptor]))
            elif number % 40 == 20:
                workers = [request(port, "GET", "/health")[1] for _ in range(5)]
                os.kill(max(workers, key=lambda worker: worker["is_owner"])["pid"], signal.SIGKILL)
                if "reload" in server:  # it starts a new worker only when a file changes
                    with open(folder / "web.py", "a") as source:
                        source.write("\n")
            elif number % 40 == 0:
                billing.send_signal(signal.SIGTERM if server == "systemd" else signal.SIGKILL)
                billing.wait(SECONDS)
                billing = stack.enter_context(running(folder, "python billing.py", prefix))
        assert request(port, "PUT", "/orders/0", orders["0"])[0] == 202  # a client's retry

        sold = Counter()
        for order in orders.values():
            sold[order["product"]] += order["quantity"]
        until(lambda: request(port, "GET", "/sold") == (200, sold), "the totals are wrong", seconds=10)
        assert [request(port, "GET", "/sold") for _ in range(10)] == [(200, sold)] * 10

        with streamlog.open(folder / "data", mode="r") as cluster:
            group = cluster.consumer_group("billing", ["orders"])
            until(lambda: not any(group.lag().values()), "the orders were not billed", seconds=SECONDS)
            stored = Counter(record.key.decode() for record in committed(cluster, "orders"))
            invoices = [json.loads(record.value) for record in committed(cluster, "invoices")]
            dead = Counter(record.key.decode() for record in committed(cluster, "orders.dead"))
        expected = {f"mailed the invoice for order {invoice['order_id']}" for invoice in invoices}
        until(lambda: set((folder / "mails").read_text().splitlines()) == expected, seconds=SECONDS)

    declined = {order_id for order_id, order in orders.items() if order["card"] == "declined"}
    assert stored.keys() == orders.keys() and declined
    assert dead == {order_id: stored[order_id] for order_id in declined}
    assert Counter((one["order_id"], one["cents"]) for one in invoices) == {
        (order_id, order["quantity"] * 250): stored[order_id]
        for order_id, order in orders.items()
        if order_id not in declined
    }


BATCHING_APPLICATION = """
import os, streamlog
producer = streamlog.open(os.environ["SHOP_DATA"], shared=True).producer(linger_ms=100_000)

def app(environ, start):
    producer.send("t", b"x")
    start("200 OK", [("Content-Length", "2")])
    return [b"{}"]
"""


@pytest.mark.systems
def test_uwsgi_with_gevent_sends_batched_records_at_shutdown(tmp_path):
    (tmp_path / "batching.py").write_text(BATCHING_APPLICATION)
    options = (
        "--master --die-on-term --enable-threads --py-call-uwsgi-fork-hooks --gevent 10 --gevent-monkey-patch"
    )
    with (
        socket.create_server(("127.0.0.1", 0)) as listening,
        streamlog.open(tmp_path / "data", shared=True) as cluster,
    ):
        topic = cluster.create_topic("t")
        command = f"uwsgi {options} --module batching:app --http-socket fd://{listening.fileno()}"
        with running(tmp_path, command, pass_fds=[listening.fileno()]) as server:
            assert request(listening.getsockname()[1], "GET", "/") == (200, {})
            server.terminate()
            server.wait(SECONDS)
        assert len(topic[0].read()) == 1


BARE_UWSGI = "uwsgi --die-on-term --enable-threads --need-app --module preloaded:app --http-socket fd://{}"
UWSGI = BARE_UWSGI + " --master --py-call-uwsgi-fork-hooks"
PATCH = "from gevent import monkey; monkey.patch_all()\n"
PRELOADED_APPLICATION = """
import os, streamlog
cluster = streamlog.open(os.environ["SHOP_DATA"], shared=True)
cluster.create_topic("t", exist_ok=True)
producer = cluster.producer(linger_ms=100_000)
producer.send("t", b"loaded")

def app(environ, start):
    if environ["PATH_INFO"] == "/send":
        producer.send("t", b"request").result()
    start("200 OK", [("Content-Length", "6")])
    return [b"%6d" % (producer.config.linger_ms if environ["PATH_INFO"] == "/send" else 0)]
"""


@contextmanager
def preloaded(folder, command, source=PRELOADED_APPLICATION, **options):
    (folder / "preloaded.py").write_text(source)
    with socket.create_server(("127.0.0.1", 0)) as listening:
        descriptor = listening.fileno()
        with running(folder, command.format(descriptor), pass_fds=[descriptor], **options) as server:
            yield server, listening.getsockname()[1]


def stored_values(folder):
    with streamlog.open(folder / "data", mode="r") as cluster:
        return [record.value for record in cluster.topic("t")[0].read(max_records=10**6)]


@pytest.mark.systems
@pytest.mark.parametrize(
    "command", ["gunicorn preloaded:app -w 2 -k gevent --preload -b fd://{}", UWSGI + " --gevent 10"]
)
def test_workers_write_if_a_preloaded_application_applies_gevent_first(tmp_path, command):
    with preloaded(tmp_path, command, PATCH + PRELOADED_APPLICATION) as (_, port):
        assert request(port, "GET", "/send") == (200, 100_000)
        assert stored_values(tmp_path) == [b"loaded", b"request"]


@pytest.mark.systems
def test_gunicorn_master_with_greenlets_does_not_take_over(tmp_path):
    (tmp_path / "gunicorn.conf.py").write_text(
        "def on_exit(server):\n    __import__('preloaded').producer.send('t', b'late').result()"
    )
    command, source = "gunicorn preloaded:app -k gevent --preload -b fd://{}", PATCH + PRELOADED_APPLICATION
    with preloaded(tmp_path, command, source, stderr=subprocess.PIPE) as (server, port):
        assert request(port, "GET", "/") == (200, 0)
        server.terminate()
        assert b"gunicorn's master cannot run the brokers" in server.communicate(timeout=SECONDS)[1]


@pytest.mark.systems
@pytest.mark.parametrize("options", [" --master", " --processes 2", " --master --gevent 10"])
def test_uwsgi_cannot_preload_without_the_fork_hooks(tmp_path, options):
    with preloaded(tmp_path, BARE_UWSGI + options, stderr=subprocess.PIPE) as (server, _):
        assert b"add the uWSGI option py-call-uwsgi-fork-hooks" in server.communicate(timeout=SECONDS)[1]
    assert not (tmp_path / "data").exists()


@pytest.mark.systems
@pytest.mark.parametrize("options", ["", " --master --lazy-apps", " --processes 2 --lazy-apps"])
def test_uwsgi_needs_no_fork_hooks_unless_it_forks_the_application(tmp_path, options):
    with preloaded(tmp_path, BARE_UWSGI + options) as (_, port):
        assert request(port, "GET", "/send") == (200, 100_000)
        assert b"request" in stored_values(tmp_path)


@pytest.mark.systems
def test_uwsgi_master_neither_batches_nor_serves_other_processes(tmp_path):
    # To reload, pyuwsgi would otherwise run the interpreter outside this environment.
    with preloaded(tmp_path, f"{UWSGI} --binary-path {sys.executable}") as (server, port):
        assert request(port, "GET", "/") == (200, 0)
        assert stored_values(tmp_path) == [b"loaded"]
        with streamlog.open(tmp_path / "data", shared="guest") as job, job.producer() as producer:
            assert job.is_owner
            server.send_signal(signal.SIGHUP)
            until(
                lambda: producer.send("t", b"job").result() and stored_values(tmp_path).count(b"loaded") == 2,
                "uWSGI did not reload",
            )
            assert job.is_owner


@pytest.mark.systems
def test_uwsgi_master_does_not_write_to_reused_descriptors(tmp_path):
    closing_like_a_reload = """
import threading, traceback
from streamlog.runtime import current_frames
from time import sleep
descriptors = range(streamlog.runtime.prefork.sentinels[0][0], 100)
other = os.open("other", os.O_CREAT | os.O_RDWR)
for descriptor in descriptors:
    os.dup2(other, descriptor)
sender = threading.Thread(target=lambda: producer.send("t", b"late").result())
sender.start()
while sender.is_alive() and "stop_if_reloading" not in str(traceback.format_stack(current_frames()[sender.ident])):
    sleep(0.01)
sender.join(0.1)
os._exit(7 if sender.is_alive() else 1)
"""
    with preloaded(tmp_path, UWSGI, PRELOADED_APPLICATION + closing_like_a_reload) as (server, _):
        assert server.wait(SECONDS) == 7
    assert (tmp_path / "other").read_bytes() == b"" and stored_values(tmp_path) == [b"loaded"]


@pytest.mark.systems
def test_uwsgi_master_does_not_recover_from_a_closed_descriptor(tmp_path):
    failing = """
import errno, threading
from streamlog.runtime import prefork
from streamlog.storage.filesystem import failed
os.close(prefork.sentinels[0][0])
thread = threading.Thread(target=failed, args=("write", "JOURNAL", OSError(errno.EBADF, "closed")))
thread.start()
thread.join(0.5)
os._exit(7 if thread.is_alive() else 1)
"""
    with preloaded(tmp_path, UWSGI, PRELOADED_APPLICATION + failing) as (server, _):
        assert server.wait(SECONDS) == 7
