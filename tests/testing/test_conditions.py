"""`wait_until`, and the `quiet` period of `assert_records`, cover the effects that `settle` cannot see."""

import asyncio

import pytest

import streamlog.aio
from streamlog.client.services.internals import backend_of
from streamlog.errors import ConfigError, IllegalStateError
from streamlog.testing import aio, assert_records, records, wait_until
from tests.testing.orders import abandon_record, send


def in_loop(function):
    return lambda *arguments, **options: asyncio.run(function(*arguments, **options))


@pytest.fixture(params=[wait_until, in_loop(aio.wait_until)], ids=["blocking", "asyncio"])
def wait(request):
    return request.param


def test_first_true_result_is_returned(wait):
    assert wait(iter([None, [], "row", "later"]).__next__) == "row"


@pytest.mark.parametrize("is_given", [False, True])
def test_timeout_shows_the_lag_of_a_crashed_service(cluster, wait, is_given):
    abandon_record(cluster)
    with pytest.raises(AssertionError, match=r"(?s)last result: \[\].*billing .* lag \{'orders-1': 1\}"):
        wait(list, 0, cluster=cluster if is_given else None)


def test_timeout_skips_a_cluster_that_is_being_closed(tmp_path):
    with streamlog.open(tmp_path, shared=True) as closing:
        backend_of(closing).close()
        with pytest.raises(AssertionError, match="was not met") as raised:
            wait_until(list, 0)
    assert tmp_path.name not in str(raised.value)


def test_mistakes_are_raised(wait):
    with pytest.raises(ConfigError, match="expected a function"):
        wait(True)
    with pytest.raises(ZeroDivisionError):
        wait(lambda: 1 / 0)


def test_async_predicate_needs_the_asyncio_version():
    async def main():
        with pytest.raises(IllegalStateError, match=r"aio\.wait_until"):
            wait_until(list)
        results = iter([0, 7])
        assert await aio.wait_until(lambda: asyncio.sleep(0, next(results))) == 7
        async with streamlog.aio.open(":memory:") as cluster:
            with pytest.raises(AssertionError, match="did not return"):
                await aio.wait_until(asyncio.Event().wait, 0, cluster=cluster)

    with pytest.raises(ConfigError, match=r"aio\.wait_until"):
        wait_until(lambda: asyncio.sleep(0, False))
    asyncio.run(main())


@pytest.mark.parametrize("check", [assert_records, in_loop(aio.assert_records)], ids=["blocking", "asyncio"])
@pytest.mark.parametrize("expected", [[], ["order"]], ids=len)
def test_record_that_arrives_during_the_quiet_period_fails(cluster, monkeypatch, check, expected):
    for _ in expected:
        send(cluster)
    check(cluster, "orders", expected, quiet="20ms")
    lookups, partitions_of = [], records.partitions_of

    def send_after_first_read(*arguments):
        lookups.append(arguments)
        if len(lookups) == 2:
            send(cluster)
        return partitions_of(*arguments)

    monkeypatch.setattr(records, "partitions_of", send_after_first_read)
    with pytest.raises(AssertionError, match="extra"):
        check(cluster, "orders", expected, quiet=True)
