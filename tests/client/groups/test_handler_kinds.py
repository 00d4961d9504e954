"""Handlers that are generators or coroutines, and the context in which a handler runs."""

import contextvars

import pytest

from streamlog import connectors
from streamlog.errors import ConfigError, ConnectorError
from tests.client.groups.runners import WAYS, fail, opened, run, send, values


@pytest.fixture
def cluster():
    with opened() as cluster:
        yield cluster


def generator(*_):
    yield b"output"


async def async_generator(*_):
    yield b"output"


async def coroutine(*_):
    pass


@pytest.mark.parametrize(
    ("way", "handler", "options"),
    [
        ("run", generator, {}),
        ("run", async_generator, {}),
        ("aio run", generator, {}),
        ("aio run", async_generator, {}),
        ("run", fail, {"on_error": coroutine}),
        ("process", fail, {"on_error": generator}),
    ],
)
def test_nothing_is_committed_for_a_function_that_has_not_run(cluster, way, handler, options):
    send(cluster, 1)
    with pytest.raises(ConfigError):
        run(way, cluster, handler, **options)
    assert not any(cluster.consumer_group("connect-g").offsets().values())


def test_sink_that_returns_a_coroutine_fails(cluster):
    send(cluster, 1)
    with pytest.raises(ConnectorError, match="coroutine"), connectors.Worker(cluster) as worker:
        worker.sink("g", lambda records: coroutine(), ["orders"])
        worker.run(stop_at_end=True)
    assert not cluster.consumer_group("connect-g").offsets()


def test_asyncio_process_writes_what_an_async_generator_yields(cluster):
    send(cluster, 1)
    run("aio process", cluster, async_generator)
    assert values(cluster, "out") == [b"output"] * 2


@pytest.mark.parametrize("way", WAYS)
def test_handler_sees_the_context_variables_of_the_caller(cluster, way):
    tenant, seen = contextvars.ContextVar("tenant", default=None), []
    tenant.set("acme")
    send(cluster, 1)
    run(way, cluster, lambda record: seen.append(tenant.get()))
    assert seen == ["acme", "acme"]


@pytest.mark.parametrize("way", ["run", "process"])
def test_stop_iteration_from_a_handler_is_raised_unchanged(cluster, way):
    send(cluster, 1)
    with pytest.raises(StopIteration):
        run(way, cluster, lambda record: next(iter(())), retries=1, backoff=0)
