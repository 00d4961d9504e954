"""Async functions are awaited wherever a step takes a function, and leave no thread or loop behind."""

import asyncio
import functools
import threading

import pytest

from streamlog import Streams, col, sum_
from streamlog.errors import IllegalStateError, StreamProcessingError
from streamlog.streams.rows.async_calls import AsyncRunner, blocking, resolved, use_loop
from streamlog.testing import TopologyDriver
from tests.support.waiting import SECONDS_MAX


def plain(function):
    return function


def async_def(function):
    async def call(*arguments):
        await asyncio.sleep(0)
        return function(*arguments)

    return call


def partial(function):
    return functools.partial(async_def(lambda _, *arguments: function(*arguments)), None)


def callable_object(function):
    class Client:
        async def __call__(self, *arguments):
            return function(*arguments)

    return Client()


def decorated(function):
    inner = async_def(function)
    return functools.wraps(inner)(lambda *arguments: inner(*arguments))


def returning_a_coroutine(function):
    return lambda *arguments: async_def(function)(*arguments)


def sometimes_returning_a_coroutine(function):
    return lambda value, *rest: (function if value in (1, 2) and not rest else async_def(function))(
        value, *rest
    )


ASYNC = [async_def, partial, callable_object, decorated]
STEPS = {
    "map": lambda app, numbers, form: numbers.map(form(lambda n: 12 // (n - 4))).to("out"),
    "filter": lambda app, numbers, form: numbers.filter(form(lambda n: n % 2)).to("out"),
    "flat_map": lambda app, numbers, form: numbers.flat_map(form(range)).to("out"),
    "peek": lambda app, numbers, form: numbers.peek(form(lambda n: 1 / (n - 4))).to("out"),
    "rekey": lambda app, numbers, form: numbers.rekey(form(str)).to("out"),
    "group_by": lambda app, numbers, form: numbers.group_by(form(lambda n: n % 2)).count("n").to("out"),
    "sum_": lambda app, numbers, form: numbers.group_by_key().aggregate("n", sum_(form(abs))).to("out"),
    "split": lambda app, numbers, form: numbers.split({"out": form(lambda n: n % 2)}),
    "to": lambda app, numbers, form: (
        numbers.to(form(lambda n: "out" if n % 2 else None)),
        numbers.to("out"),
    ),
    "timestamp": lambda app, numbers, form: app.stream("in", value="json", timestamp=form(abs)).to("out"),
    "global join": lambda app, numbers, form: numbers.left_join(
        app.global_table("names"), form(lambda n, _=None: -n)
    ).to("out"),
    "table": lambda app, numbers, form: (
        numbers.rekey(str).to_table("t").filter(form(lambda n: n % 2)).to("out")
    ),
}


def outputs(cluster, build, form, **options):
    app = Streams(cluster, "app", **options)
    build(app, app.stream("in", value="json"), form)
    with TopologyDriver(app) as driver:
        for number in range(1, 6):
            driver.send("in", number, key="k", run=False)
        driver.run()
        return [(record.key, record.value, record.timestamp) for record in driver.records("out")]


def threads():
    return {thread for thread in threading.enumerate() if thread.name.endswith("-loop")}


@pytest.mark.parametrize("build", STEPS.values(), ids=STEPS)
def test_every_kind_of_async_function_gives_the_results_of_a_plain_one(cluster, build):
    before = threads()
    expected = outputs(cluster, build, plain, on_error="skip")
    assert expected
    others = [*ASYNC[1:], returning_a_coroutine] if build is STEPS["filter"] else []
    for form in [async_def, sometimes_returning_a_coroutine, *others]:
        assert outputs(cluster, build, form, on_error="skip") == expected, form.__name__
    assert threads() <= before


@pytest.mark.parametrize("form", [async_def, returning_a_coroutine])
def test_error_in_an_async_function_names_the_record(cluster, form):
    with pytest.raises(StreamProcessingError, match=r"record 3 of in-0 failed in map") as caught:
        outputs(cluster, STEPS["map"], form)
    assert isinstance(caught.value.__cause__, ZeroDivisionError)


def test_flat_map_collects_an_async_generator(cluster):
    async def below(number):
        for one in range(number):
            yield one

    expected = outputs(cluster, STEPS["flat_map"], plain)
    assert outputs(cluster, STEPS["flat_map"], lambda _: below) == expected
    assert outputs(cluster, STEPS["flat_map"], lambda _: lambda number: below(number)) == expected


@pytest.mark.parametrize("form", [*ASYNC, returning_a_coroutine])
def test_on_error_is_awaited(cluster, form):
    offsets = []
    outputs(cluster, STEPS["map"], plain, on_error=form(lambda record, error: offsets.append(record.offset)))
    assert offsets == [3]


def test_stop_iteration_fails_one_record_instead_of_truncating_the_batch(cluster):
    def build(app, numbers, form):
        numbers.filter(lambda number: next(iter([True] * (number != 2)))).to("out")

    assert [value for _, value, _ in outputs(cluster, build, plain, on_error="skip")] == [
        b"1",
        b"3",
        b"4",
        b"5",
    ]
    with pytest.raises(StreamProcessingError, match=r"record 1 of in-0 .* StopIteration"):
        outputs(cluster, build, plain)


def test_driver_works_inside_a_running_loop(cluster):
    async def main():
        return outputs(cluster, STEPS["filter"], async_def)

    assert asyncio.run(main()) == outputs(cluster, STEPS["filter"], plain)


def test_blocking_keeps_the_name_and_returns_other_objects_unchanged():
    for form in ASYNC:
        assert blocking(form(max))(1, 2) == 2
    assert blocking(async_def(max)).__name__ == "call"
    for other in (max, plain, None, "skip", col.price, dict):
        assert blocking(other) is other


def test_future_from_a_producer_is_not_awaited(cluster):
    cluster.create_topic("audit")
    with cluster.producer() as producer:
        future = producer.send("audit", b"x")
        assert resolved(future) is future


async def current_loop():
    return asyncio.get_running_loop()


def test_runner_keeps_one_loop_and_cancels_its_tasks_on_close():
    async def start_background_task():
        return [asyncio.ensure_future(asyncio.Event().wait())]

    before, runner = threads(), AsyncRunner("app")
    loops = set()
    for _ in range(2):
        with runner.active():
            loops.add(resolved(current_loop()))
            [task] = resolved(start_background_task())
    runner.close()
    [loop] = loops
    assert loop.is_closed() and task.cancelled() and threads() <= before


def test_use_loop_selects_the_loop_unless_that_would_deadlock():
    def call_on(loop):
        with use_loop(loop):
            return resolved(current_loop())

    async def nested():
        return blocking(current_loop)()

    async def main():
        loop = asyncio.get_running_loop()
        assert await asyncio.to_thread(call_on, loop) is loop
        assert call_on(loop) is not loop

    asyncio.run(main())
    assert resolved(nested()).is_closed()


def test_closed_loop_raises_instead_of_blocking_forever():
    loop = asyncio.new_event_loop()
    loop.close()
    coroutine = current_loop()
    with use_loop(loop), pytest.raises(IllegalStateError, match="its event loop was closed"):
        resolved(coroutine)
    coroutine.close()


def test_system_exit_reaches_the_waiting_thread():
    async def leave():
        raise SystemExit(3)

    with pytest.raises(SystemExit, match="3"):
        resolved(leave())


def test_all_calls_of_a_run_share_one_loop_that_is_closed_afterwards(cluster):
    loops = set()

    async def note(*_):
        loops.add(asyncio.get_running_loop())

    app = Streams(cluster, "app", on_error=note)
    app.stream("in", value="json").peek(note).peek(note, concurrency=2).process(note)
    with TopologyDriver(app) as driver:
        driver.send("in", 1)
        driver.restart()
        driver.send("in", b"{")
        [loop] = loops
        assert not loop.is_closed()
    assert loop.is_closed()


def test_application_started_from_asyncio_uses_the_callers_loop(cluster):
    async def main():
        loops = asyncio.Queue()

        async def note(_):
            loops.put_nowait(asyncio.get_running_loop())

        app = Streams(cluster, "app")
        app.stream("in").peek(note)
        async with app:
            assert await asyncio.wait_for(loops.get(), SECONDS_MAX) is asyncio.get_running_loop()

    cluster.create_topic("in")
    with cluster.producer() as producer:
        producer.send("in", b"1")
    asyncio.run(main())


@pytest.mark.parametrize("concurrency", [1, 4])
def test_cancelled_call_stops_the_application_instead_of_skipping_the_record(cluster, concurrency):
    async def cancelled(_):
        asyncio.current_task().cancel()
        await asyncio.sleep(0)

    cluster.create_topic("in")
    with cluster.producer() as producer:
        producer.send("in", b"1")
    app = Streams(cluster, "app", on_error="skip")
    app.stream("in").map(cancelled, concurrency=concurrency).to("out")
    with pytest.raises(IllegalStateError, match="because it was cancelled"):
        app.run(stop_at_end=True)
    assert sum(cluster.consumer_group("app").offsets().values()) == 0
