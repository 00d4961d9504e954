"""Turns: batching, deferral, failures, inbox capacity, stopping, and interrupts at every bytecode."""

import threading
from collections.abc import Callable
from pathlib import Path

import pytest

from streamlog.broker.turns import turn as turns
from streamlog.broker.turns.turn import DEFER, Pending, Tick
from streamlog.errors import (
    ClosedError,
    IllegalStateError,
    InvalidRequestError,
    ReentrantCallError,
    StorageError,
    StoreFullError,
    StreamlogTimeoutError,
)
from streamlog.runtime import ThreadedRuntime
from tests.broker.builders import Add, Do, Frees, Ledger, in_thread
from tests.broker.interrupting import KINDS, Interrupt, TimeLimit, count_places, interrupted_at, places


def test_call_answers_and_stores(ledger: Ledger) -> None:
    assert [ledger.call(Add(value)) for value in "abc"] == [0, 1, 2]
    assert ledger.values == ("a", "b", "c")
    ledger.check()


def test_requests_in_the_inbox_share_one_turn(ledger: Ledger) -> None:
    pendings = [ledger.enqueue(Add(value)) for value in range(5)]
    before = ledger.environment.last_transaction_id()
    ledger.advance()
    assert [pending.result() for pending in pendings] == [0, 1, 2, 3, 4]
    assert ledger.environment.last_transaction_id() == before + 1


def test_request_that_is_enqueued_twice_is_decided_once(ledger: Ledger) -> None:
    pending = Pending(Add("once"))
    for _ in range(2):
        ledger.put(pending)
    ledger.advance()
    ledger.put(pending)
    ledger.advance()
    assert ledger.values == ("once",)


def test_a_turn_without_writes_begins_no_transaction(ledger: Ledger) -> None:
    before = ledger.environment.last_transaction_id()
    ledger.call(Do(lambda _, turn, pending: turn.reply(pending, None)))
    assert ledger.environment.last_transaction_id() == before


def test_deferred_requests_keep_their_order(ledger: Ledger) -> None:
    def once_a_turn(handler: Ledger, turn: turns.Turn, pending: Pending) -> object:
        if turn.partition_drafts:
            return DEFER
        turn.partition_drafts["values"] = (*handler.values, pending)
        handler.transaction(turn).put(b"\0\0\0\x08" + bytes(8), b"")
        turn.reply(pending, len(handler.turns))
        return None

    ledger._apply = lambda turn: (
        ledger.turns.append([]),
        setattr(ledger, "values", turn.partition_drafts.get("values", ledger.values)),
    )  # type: ignore[method-assign]
    pendings = [ledger.enqueue(Do(once_a_turn)) for _ in range(4)]
    ledger.advance()
    assert [pending.result() for pending in pendings] == [0, 1, 2, 3]
    assert ledger.values == tuple(pendings)
    ledger.values = ()


def test_error_in_one_request_fails_only_that_request(ledger: Ledger) -> None:
    def refuse(*_: object) -> None:
        raise InvalidRequestError("no")

    good, bad, also_good = ledger.enqueue(Add(1)), ledger.enqueue(Do(refuse)), ledger.enqueue(Add(2))
    ledger.advance()
    assert (good.result(), also_good.result()) == (0, 1)
    with pytest.raises(InvalidRequestError):
        bad.result()
    ledger.check()


def test_unexpected_error_in_one_request_does_not_affect_the_others(ledger: Ledger) -> None:
    seen = []

    def broken(handler: Ledger, turn: turns.Turn, pending: Pending) -> None:
        seen.append(1)
        handler.transaction(turn).put(b"\0\0\0\x08" + bytes(8), b"half a decision")
        raise ZeroDivisionError("a bug")

    good, bad, also_good = ledger.enqueue(Add(1)), ledger.enqueue(Do(broken)), ledger.enqueue(Add(2))
    ledger.advance()
    assert (good.result(), also_good.result()) == (0, 1)
    with pytest.raises(ZeroDivisionError):
        bad.result()
    assert len(seen) == turns.ATTEMPTS_MAX, "it was decided again and again"
    with ledger.environment.snapshot() as snapshot:
        assert snapshot.get(b"\0\0\0\x08" + bytes(8)) is None
    ledger.check()


def test_memory_error_while_deciding_fails_only_that_request(ledger: Ledger) -> None:
    def hungry(*_: object) -> None:
        raise MemoryError

    bad, good = ledger.enqueue(Do(hungry)), ledger.enqueue(Add(1))
    ledger.advance()
    assert good.result() == 0
    with pytest.raises(MemoryError):
        bad.result()


def test_failed_commit_fails_all_writers_and_stores_nothing(ledger: Ledger) -> None:
    ledger.call(Add("before"))
    fail = [True]

    def full(turn: turns.Turn) -> None:
        if fail and fail.pop():
            raise StoreFullError("full")

    ledger.before_commit = full
    pendings = [ledger.enqueue(Add(value)) for value in range(3)]
    ledger.advance()
    for pending in pendings:
        with pytest.raises(StoreFullError):
            pending.result()
    assert ledger.values == ("before",)
    assert ledger.call(Add("after")) == 1
    ledger.check()


def test_request_that_frees_space_is_not_failed_by_another_that_finds_the_store_full(ledger: Ledger) -> None:
    def full(turn: turns.Turn) -> None:
        if "values" in turn.partition_drafts:
            raise StoreFullError("full")

    ledger.before_commit = full
    writing, freeing = ledger.enqueue(Add(1)), ledger.enqueue(Frees())
    ledger.advance()
    with pytest.raises(StoreFullError):
        writing.result()
    assert freeing.result() == "freed"
    ledger.before_commit = lambda turn: None


def test_store_that_fails_every_turn_causes_errors_instead_of_a_loop(ledger: Ledger) -> None:
    def broken(turn: turns.Turn) -> None:
        raise StorageError("EIO")

    ledger.before_commit = broken
    pendings = [ledger.enqueue(Frees()), ledger.enqueue(Add(1)), ledger.enqueue(Tick())]
    in_thread(ledger.advance).result()
    assert all(isinstance(pending.error, (StorageError, TypeError)) for pending in pendings)
    ledger.before_commit = lambda turn: None
    assert ledger.call(Add(1)) == 0


def test_transaction_that_cannot_begin_fails_only_the_requests_that_need_it(ledger: Ledger) -> None:
    write = ledger.environment.write

    def refuse(*, reclaiming: bool = False) -> object:
        if not reclaiming:
            raise StoreFullError("no room")
        return write(reclaiming=True)

    ledger.transaction = lambda turn, reclaiming=False: (  # type: ignore[method-assign]
        refuse() if not reclaiming else Ledger.transaction(ledger, turn, reclaiming)
    )
    writing = ledger.enqueue(Add(1))
    reading = ledger.enqueue(Do(lambda _, turn, pending: turn.reply(pending, "read")))
    freeing = ledger.enqueue(Frees())
    ledger.advance()
    with pytest.raises(StoreFullError):
        writing.result()
    assert (reading.result(), freeing.result()) == ("read", "freed")
    del ledger.transaction


def test_writes_are_deferred_from_a_turn_that_uses_the_space_reserved_for_deletion(ledger: Ledger) -> None:
    freeing, writing = ledger.enqueue(Frees()), ledger.enqueue(Add(1))
    ledger.advance()
    assert freeing.result() == "freed" and writing.result() == 0
    assert [len(requests) for requests in ledger.turns] == [1, 1]


@pytest.mark.parametrize("error", [MemoryError(), RuntimeError("dictionary changed size during iteration")])
def test_failed_apply_is_retried(ledger: Ledger, error: Exception) -> None:
    fail = [error, error]

    def flaky(turn: turns.Turn) -> None:
        if fail:
            raise fail.pop()

    ledger.on_apply = flaky
    assert ledger.call(Add(1)) == 0
    ledger.check()


def test_persistent_apply_failure_stops_the_handler_with_illegal_state_error(tmp_path: Path) -> None:
    ledger = Ledger(tmp_path)
    ledger.call(Add("kept"))

    def broken(turn: turns.Turn) -> None:
        raise ZeroDivisionError("a bug in apply")

    ledger.on_apply = broken
    parked = Pending(None)
    ledger.parked.append(parked)
    with pytest.raises(IllegalStateError, match="a bug in apply") as caught:
        ledger.call(Add("in doubt"))
    assert isinstance(caught.value.__cause__, ZeroDivisionError)
    assert isinstance(parked.error, IllegalStateError)
    with pytest.raises(IllegalStateError):
        ledger.call(Add("refused"))
    assert ledger.stored() == ["'kept'", "'in doubt'"]
    ledger.environment.close()


def test_reentrant_posts_are_enqueued_and_waiting_for_them_raises(ledger: Ledger) -> None:
    inner: list[Pending] = []

    def nested(handler: Ledger, turn: turns.Turn, pending: Pending) -> None:
        inner.append(handler.post(Add("nested")))
        with pytest.raises(ReentrantCallError):
            handler.wait(inner[0])
        with pytest.raises(ReentrantCallError):
            handler.stop(lambda: None)
        turn.reply(pending, None)

    ledger.call(Do(nested))
    assert inner[0].result() == 0
    assert ledger.values == ("nested",)


def test_runner_of_one_handler_does_not_run_turns_of_a_sibling(tmp_path: Path) -> None:
    (tmp_path / "a").mkdir(), (tmp_path / "b").mkdir()
    one, other = Ledger(tmp_path / "a"), Ledger(tmp_path / "b")
    one.busy = other.busy
    posted: list[Pending] = []

    def nested(handler: Ledger, turn: turns.Turn, pending: Pending) -> None:
        posted.append(other.post(Add(1)))
        assert not posted[0].done
        with pytest.raises(ReentrantCallError):
            other.wait(posted[0])
        turn.reply(pending, None)

    one.call(Do(nested))
    other.wait(posted[0])
    assert other.values == (1,)
    one.close(), other.close()


def test_caller_runs_a_turn_when_the_inbox_is_full(tmp_path: Path) -> None:
    ledger = Ledger(tmp_path, requests_max=3)
    pendings = [ledger.enqueue(Add(value)) for value in range(10)]
    assert len(ledger.inbox) <= 3
    ledger.advance()
    assert [pending.result() for pending in pendings] == list(range(10))
    ledger.close()


def test_callers_wait_for_inbox_capacity_while_another_thread_runs_the_turn(tmp_path: Path) -> None:
    ledger = Ledger(tmp_path, requests_max=2)
    entered, go = threading.Event(), threading.Event()

    def slow(handler: Ledger, turn: turns.Turn, pending: Pending) -> None:
        entered.set()
        assert go.wait(60)
        turn.reply(pending, None)

    runner = in_thread(lambda: ledger.call(Do(slow)))
    assert entered.wait(60)
    ledger.enqueue(Add("fills the inbox"))
    waiting = in_thread(lambda: ledger.call(Add("waits")))
    waiting.thread.join(0.05)
    assert waiting.thread.is_alive() and len(ledger.inbox) == 2
    go.set()
    runner.result(), waiting.result()
    assert ledger.values == ("fills the inbox", "waits")
    ledger.close()


def test_offer_drops_the_request_instead_of_waiting_when_the_inbox_is_full(tmp_path: Path) -> None:
    ledger = Ledger(tmp_path, requests_max=1)
    offered = ledger.offer(Add(1))
    assert offered is not None and offered.result() == 0
    ledger.enqueue(Add(2))
    assert ledger.offer(Add("dropped")) is None
    ledger.advance()
    assert ledger.values == (1, 2)
    ledger.close()
    assert ledger.offer(Add("closed")) is None


def test_call_to_a_paused_handler_with_a_full_inbox_times_out(tmp_path: Path) -> None:
    ledger = Ledger(tmp_path, requests_max=1)
    ledger.paused = True
    waiting = ledger.post(Add(1))
    with pytest.raises(StreamlogTimeoutError):
        ledger.call(Add(2), timeout_ms=10)
    ledger.paused = False
    ledger.advance()
    assert waiting.done
    ledger.close()


def test_the_runner_may_post_into_a_full_inbox(tmp_path: Path) -> None:
    ledger = Ledger(tmp_path, requests_max=1)

    def nested(handler: Ledger, turn: turns.Turn, pending: Pending) -> None:
        for value in range(3):
            handler.post(Add(value))
        turn.reply(pending, None)

    in_thread(lambda: ledger.call(Do(nested))).result()
    ledger.advance()
    assert ledger.values == (0, 1, 2)
    ledger.close()


def test_timed_out_caller_does_not_strand_later_requests(ledger: Ledger) -> None:
    """Other callers must still be served if the runner hands over to a caller that has just timed out."""
    held: list[Pending] = []

    def park(handler: Ledger, turn: turns.Turn, pending: Pending) -> None:
        held.append(pending)

    with pytest.raises(StreamlogTimeoutError, match="the ledger did not respond to Do within 20 ms"):
        ledger.call(Do(park), timeout_ms=20)
    assert held[0].waiter is None
    assert ledger.call(Add(1)) == 0


def test_two_callers_may_wait_for_one_request(ledger: Ledger) -> None:
    held: list[Pending] = []
    pending = ledger.post(Do(lambda handler, turn, parked: held.append(parked)))
    waiting = [in_thread(lambda: ledger.wait(pending)) for _ in range(3)]
    ledger.call(Do(lambda handler, turn, own: (turn.reply(held[0], "late"), turn.reply(own, None))[1]))
    for each in waiting:
        each.result()
    assert pending.result() == "late"


def test_on_done_runs_outside_the_turn(ledger: Ledger) -> None:
    owned: list[bool] = []
    ledger.post(Add(1), on_done=lambda pending: owned.append(ledger.turn_lock._is_owned()))
    assert owned == [False]


def test_failing_on_done_callback_does_not_affect_other_requests(ledger: Ledger) -> None:
    def broken(pending: Pending) -> None:
        raise RuntimeError("can't start new thread")

    told: list[Pending] = []
    first, second = ledger.enqueue(Add(1), on_done=broken), ledger.enqueue(Add(2), on_done=told.append)
    ledger.advance()
    assert first.result() == 0 and told == [second]


# -- stopping ------------------------------------------------------------------------------------------------


def test_stop_finishes_accepted_requests_and_rejects_new_ones(tmp_path: Path) -> None:
    ledger = Ledger(tmp_path)
    taken = ledger.enqueue(Add(1))
    ledger.stop(lambda: None)
    assert taken.result() == 0
    with pytest.raises(ClosedError):
        ledger.call(Add(2))
    ledger.stop(lambda: pytest.fail("stopped twice"))
    ledger.environment.close()


def test_stop_fails_parked_requests(tmp_path: Path) -> None:
    ledger = Ledger(tmp_path)
    entered = threading.Event()
    waiting = in_thread(
        lambda: ledger.call(
            Do(lambda handler, turn, pending: (handler.parked.append(pending), entered.set())[1])
        )
    )
    assert entered.wait(60)
    ledger.stop(lambda: None)
    with pytest.raises(ClosedError):
        waiting.result()
    ledger.environment.close()


def test_request_that_races_with_stop_is_rejected_instead_of_stranded(tmp_path: Path) -> None:
    ledger = Ledger(tmp_path)
    ledger.stop(lambda: None)
    late = Pending(Add("late"))
    ledger.inbox.append(late)  # like a caller that checked `closed` before it was set
    with pytest.raises(ClosedError):
        in_thread(lambda: (ledger.wait(late), late.result())).result()
    assert ledger.stored() == []
    lost = Pending(Add("parked, and its handler forgot it"))
    with pytest.raises(ClosedError):
        in_thread(lambda: ledger.wait(lost)).result()
    ledger.environment.close()


def test_stop_under_contention_answers_every_caller(tmp_path: Path) -> None:
    ledger = Ledger(tmp_path)
    acked: list[list[int]] = [[] for _ in range(8)]
    started = threading.Barrier(9)

    def produce(number: int) -> None:
        started.wait()
        while True:
            acked[number].append(ledger.call(Add((number, len(acked[number])))))

    threads = [in_thread(lambda number=number: produce(number)) for number in range(8)]
    started.wait()
    while sum(map(len, acked)) < 200:
        pass
    ledger.stop(lambda: None)
    for thread in threads:
        with pytest.raises(ClosedError):
            thread.result()
    placed = sorted(place for places in acked for place in places)
    stored = ledger.stored()
    assert placed == list(range(len(placed))) or len(stored) >= len(placed)
    for number, own in enumerate(acked):
        for index, place in enumerate(own):
            assert stored[place] == repr((number, index))
    ledger.environment.close()


# -- contention ----------------------------------------------------------------------------------------------


def contend(ledger: Ledger, threads: int, each: int) -> None:
    def work(number: int) -> list[int]:
        return [ledger.call(Add((number, index))) for index in range(each)]

    running = [in_thread(lambda number=number: work(number)) for number in range(threads)]
    acked = [each.result(120) for each in running]
    ledger.check()
    assert sorted(place for own in acked for place in own) == list(range(threads * each))
    for number, own in enumerate(acked):
        assert own == sorted(own)
        assert [ledger.values[place] for place in own] == [(number, index) for index in range(each)]


def test_contended_callers_are_all_served_in_their_order(ledger: Ledger) -> None:
    contend(ledger, 8, 100)


@pytest.mark.long
def test_contended_callers_are_all_served_long(ledger: Ledger) -> None:
    contend(ledger, 32, 500)


def test_runner_serves_other_callers_for_a_limited_number_of_turns(ledger: Ledger) -> None:
    """A runner that other callers keep busy eventually returns, and a waiting caller runs the next turn."""
    go = threading.Event()
    served = in_thread(
        lambda: ledger.call(Do(lambda handler, turn, pending: (go.wait(60), turn.reply(pending, None))[1]))
    )
    others = [in_thread(lambda: [ledger.call(Add(0)) for _ in range(50)]) for _ in range(3)]
    go.set()
    served.result()
    for other in others:
        other.result()
    ledger.check()


class Bell:
    """A waiter that counts calls of `set` and runs a callback in `wait`."""

    def __init__(self, meanwhile: Callable[[], object] = lambda: None) -> None:
        self.rung = 0
        self.meanwhile = meanwhile

    def set(self) -> None:
        self.rung += 1

    def wait(self, timeout_ms: int | None) -> bool:
        self.meanwhile()
        return True


def riding(
    ledger: Ledger, meanwhile: Callable[[], object] = lambda: None
) -> tuple[list[Pending], list[Bell]]:
    """Enqueue three requests that each have a waiter."""
    pendings = [ledger.enqueue(Add(number)) for number in range(3)]
    bells = [Bell(meanwhile) for _ in pendings]
    for pending, bell in zip(pendings, bells, strict=True):
        pending.waiter = bell
    return pendings, bells


def test_waiters_wake_each_other_in_order(ledger: Ledger) -> None:
    pendings, bells = riding(ledger)
    in_thread(ledger.advance).result()
    assert [bell.rung for bell in bells] == [1, 0, 0]
    for number, pending in enumerate(pendings):
        ledger.wait(pending)
        assert [bell.rung > 0 for bell in bells] == [True] * min(number + 2, 3) + [False] * max(1 - number, 0)


def test_waiter_that_is_answered_before_it_blocks_wakes_the_next(ledger: Ledger) -> None:
    pendings, bells = riding(ledger)
    ledger.wait(pendings[0])  # runs the turn itself
    assert bells[1].rung == 1 and not bells[2].rung


@pytest.mark.parametrize("timeout_ms", [None, 0])
def test_interrupted_or_timed_out_waiter_does_not_break_the_wakeup_chain(
    ledger: Ledger, timeout_ms: int | None
) -> None:
    def answered_and_struck() -> None:
        in_thread(ledger.advance).result()
        raise Interrupt

    busy, go = threading.Event(), threading.Event()
    blocker = in_thread(
        lambda: ledger.call(
            Do(lambda handler, turn, pending: (busy.set(), go.wait(60), turn.reply(pending, 1))[2])
        )
    )
    busy.wait(60)
    pendings, bells = riding(ledger, lambda: (go.set(), blocker.result(), answered_and_struck()))
    if timeout_ms is None:
        with pytest.raises(Interrupt):
            ledger.wait(pendings[0])
        assert bells[1].rung == 1
    else:
        with pytest.raises(StreamlogTimeoutError):
            ledger.wait(pendings[0], timeout_ms)
        go.set()
        blocker.result()
        assert bells[1].rung == 1, "it became the first who waits"
    assert not bells[2].rung


# -- interrupts ----------------------------------------------------------------------------------------------

SEED = 20_261


def sweep(ledger: Ledger, count: int, kind: type[BaseException]) -> None:
    ledger.call(Add("first"))
    total = count_places(lambda: ledger.call(Add("measured")))
    assert total > 30
    print(f"seed {SEED}, {total} places")
    for place in places(total, count, SEED):
        before = ledger.values
        token = ("interrupted", place)
        where = interrupted_at(place, lambda token=token: ledger.call(Add(token)), kind, must_raise=True)
        assert where is not None, place
        after = ("after", place)
        assert in_thread(lambda after=after: ledger.call(Add(after))).result() == len(ledger.values) - 1, (
            where
        )
        assert ledger.values in ((*before, token, after), (*before, after)), where
        ledger.check()


@pytest.mark.parametrize("kind", KINDS)
def test_turn_is_atomic_under_sampled_interrupts(ledger: Ledger, kind: type[BaseException]) -> None:
    sweep(ledger, 150, kind)


@pytest.mark.long
@pytest.mark.parametrize("kind", KINDS)
def test_turn_is_atomic_under_an_interrupt_at_every_point(ledger: Ledger, kind: type[BaseException]) -> None:
    sweep(ledger, 10**9, kind)


@pytest.mark.parametrize("kind", KINDS)
def test_interrupt_of_the_runner_loses_no_callback(ledger: Ledger, kind: type[BaseException]) -> None:
    """Wherever the runner is interrupted, the `on_done` callback of a stored request is still called."""
    told: list[int] = []

    def run(number: int) -> None:
        ledger.enqueue(Add(number), on_done=lambda pending: told.append(number))
        ledger.advance()

    for place in range(1, count_places(lambda: run(0)) + 1):
        interrupted_at(place, lambda place=place: run(place), kind)
        ledger.advance()
        assert not ledger.values or ledger.values[-1] != place or told[-1] == place, place


@pytest.mark.parametrize("kind", KINDS)
def test_interrupt_of_one_caller_does_not_affect_the_others(
    ledger: Ledger, kind: type[BaseException]
) -> None:
    """An interrupt while deciding another caller's request is raised only in the runner."""
    strikes = [kind("from a signal's handler")]

    def struck(handler: Ledger, turn: turns.Turn, pending: Pending) -> None:
        if strikes:
            raise strikes.pop()
        turn.reply(pending, "answered")

    theirs, other = ledger.enqueue(Do(struck)), ledger.enqueue(Add(1))
    with pytest.raises(kind, match="from a signal's handler"):
        ledger.call(Add(2))
    assert theirs.result() == "answered" and other.result() == 0
    assert ledger.values == (1, 2)
    ledger.check()


@pytest.mark.parametrize("kind", KINDS)
def test_interrupt_after_a_failed_lock_attempt_does_not_disturb_the_running_turn(
    ledger: Ledger, kind: type[BaseException]
) -> None:
    class StruckLock:
        """The lock as another thread sees it, with a signal arriving right after the failed attempt."""

        _is_owned = ledger.turn_lock._is_owned

        def acquire(self, blocking: bool) -> bool:
            assert not ledger.turn_lock.acquire(blocking)
            raise kind

    def meanwhile(handler: Ledger, turn: turns.Turn, pending: Pending) -> None:
        handler._lock = StruckLock()  # type: ignore[assignment]
        with pytest.raises(kind):
            in_thread(handler.advance).result()
        handler._lock = handler.turn_lock
        assert handler.is_runner
        turn.reply(pending, "answered")

    assert ledger.call(Do(meanwhile)) == "answered"


@pytest.mark.parametrize("kind", KINDS)
def test_caller_interrupted_while_acquiring_the_lock_still_runs_the_turn_as_runner(
    ledger: Ledger, kind: type[BaseException]
) -> None:
    """Requests that another signal handler makes during that turn wait for the next turn, as usual."""
    strikes, seen = [kind()], []

    class StruckLock:
        _is_owned, release = ledger.turn_lock._is_owned, ledger.turn_lock.release

        def acquire(self, blocking: bool) -> bool:
            is_taken = ledger.turn_lock.acquire(blocking)
            if strikes:
                raise strikes.pop()
            return is_taken

    def look(handler: Ledger, turn: turns.Turn, pending: Pending) -> None:
        seen.append(handler.is_runner)
        turn.reply(pending, None)

    ledger.enqueue(Do(look))
    ledger._lock = StruckLock()  # type: ignore[assignment]
    with pytest.raises(kind):
        ledger.advance()
    ledger._lock = ledger.turn_lock
    assert seen == [True]
    ledger.check()


def test_repeating_an_interrupted_stop_fails_all_pending_requests(tmp_path: Path) -> None:
    def struck(place: int) -> str | None:
        ledger, told = Ledger(tmp_path), []
        waiting = [ledger.enqueue(Add(number), on_done=told.append) for number in range(3)]
        ledger.parked = waiting[:1]
        where = interrupted_at(place, lambda: ledger.stop(lambda: None, abruptly=True))
        ledger.stop(lambda: None, abruptly=True)
        assert {id(pending) for pending in told} == {id(pending) for pending in waiting}, where
        assert all(isinstance(pending.error, ClosedError) for pending in waiting), where
        ledger.environment.close()
        return where

    place = 1
    while struck(place) is not None:
        place += 1
    assert place > 30


@pytest.mark.parametrize("kind", KINDS)
def test_callback_that_is_interrupted_twice_is_still_called(
    ledger: Ledger, kind: type[BaseException]
) -> None:
    strikes, told = [kind(), kind()], []

    def struck(pending: Pending) -> None:
        if strikes:
            raise strikes.pop()
        told.append(pending)

    pending = ledger.enqueue(Add(1), on_done=struck)
    with pytest.raises(kind):
        ledger.advance()
    ledger.advance()
    assert told == [pending]


@pytest.mark.parametrize("kind", KINDS)
def test_interrupt_in_a_callback_propagates_and_all_callbacks_run(
    ledger: Ledger, kind: type[BaseException]
) -> None:
    strikes, told = [kind()], []

    def struck(pending: Pending) -> None:
        if strikes:
            raise strikes.pop()
        told.append(pending)

    first, second = ledger.enqueue(Add(1), on_done=struck), ledger.enqueue(Add(2), on_done=told.append)
    with pytest.raises(kind):
        ledger.advance()
    assert told == [first, second]


def test_after_own_turn_callback_runs_once_the_turn_has_finished(ledger: Ledger) -> None:
    """This models a signal handler that closes the cluster and then exits the program."""
    seen: list[object] = []

    def handled(handler: Ledger, turn: turns.Turn, pending: Pending) -> None:
        if not seen:
            seen.append(handler.after_own_turn(lambda: seen.append(handler.turn_lock._is_owned())))
            raise SystemExit
        turn.reply(pending, None)

    with pytest.raises(SystemExit):
        ledger.call(Do(handled))
    assert seen == [True, False]
    assert not ledger.after_own_turn(lambda: seen.append("never"))
    ledger.advance()
    assert len(seen) == 2


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize(
    "reached", [False, True], ids=["before the engine's commit", "after the engine's commit"]
)
def test_turn_interrupted_during_the_commit_is_applied_exactly_once(
    ledger: Ledger, reached: bool, kind: type[BaseException]
) -> None:
    ledger.call(Add("first"))
    strikes = [1]
    transaction_of = Ledger.transaction

    class Interrupting:
        def __init__(self, real: object) -> None:
            self.real = real

        def __getattr__(self, name: str) -> object:
            return getattr(self.real, name)

        def commit(self) -> None:
            if strikes:
                strikes.pop()
                if reached:
                    self.real.commit()  # type: ignore[attr-defined]
                raise kind
            self.real.commit()  # type: ignore[attr-defined]

    def patched(turn: turns.Turn, reclaiming: bool = False) -> object:
        if turn.transaction is None:
            transaction_of(ledger, turn, reclaiming)
            turn.transaction = Interrupting(turn.transaction)  # type: ignore[assignment]
        return turn.transaction

    ledger.transaction = patched  # type: ignore[method-assign,assignment]
    with pytest.raises(kind):
        ledger.call(Add("struck"))
    assert ledger.values == ("first", "struck"), "the interrupted runner finishes its turn before it leaves"
    assert ledger.call(Add("next")) == 2
    ledger.check()
    del ledger.transaction


def test_an_interrupt_in_apply_leaves_the_turn_to_be_applied_again(ledger: Ledger) -> None:
    strikes = [1, 1]

    def interrupted(turn: turns.Turn) -> None:
        if strikes:
            strikes.pop()
            raise Interrupt

    ledger.on_apply = interrupted
    with pytest.raises(Interrupt):  # interrupted in the turn, and again while finishing it
        ledger.call(Add(1))
    assert ledger.values == () and ledger.unfinished is not None
    assert in_thread(lambda: ledger.call(Add(2))).result() == 1
    assert ledger.values == (1, 2)


def test_two_time_limit_exceptions_in_apply_do_not_stop_the_handler(ledger: Ledger) -> None:
    strikes = [1, 1]

    def struck(turn: turns.Turn) -> None:
        if strikes:
            strikes.pop()
            raise TimeLimit

    ledger.on_apply = struck
    with pytest.raises(TimeLimit):
        ledger.call(Add(1))
    assert ledger.values == (1,) and ledger.call(Add(2)) == 1


def test_thread_that_leaked_the_turn_lock_can_stop_the_handler(tmp_path: Path) -> None:
    ledger = Ledger(tmp_path)
    assert ledger.turn_lock.acquire(False)
    ledger.busy[ledger] = None
    ledger.environment.write().put(b"\0\0\0\x09" + bytes(8), b"never committed")
    ledger.stop(lambda: None)
    assert not ledger.turn_lock._is_owned()
    ledger.environment.close()


def test_thread_recovers_a_turn_lock_that_it_leaked(ledger: Ledger) -> None:
    """Two interrupts in a row can leave the lock held. The next call notices that no turn is on the stack."""
    ledger.turn_lock.acquire()
    ledger.busy[ledger] = None
    assert ledger.call(Add(1)) == 0
    ledger.check()


def test_waiters_periodically_retry_the_turn_lock(ledger: Ledger, monkeypatch: pytest.MonkeyPatch) -> None:
    """A runner interrupted just before it releases the lock delays the waiters only briefly."""
    monkeypatch.setattr(turns, "STRANDED_WAIT_MS", 5)
    pending = Pending(Add(1))
    ledger.turn_lock.acquire()
    waiting = in_thread(lambda: ledger.wait(pending))
    ledger.inbox.append(pending)
    waiting.thread.join(0.03)
    assert waiting.thread.is_alive()
    ledger.turn_lock.release()  # without waking the waiter
    waiting.result()
    assert pending.result() == 0


def test_turn_outcome_is_determined_from_the_storage_transaction_id(ledger: Ledger) -> None:
    turn = turns.Turn(0, 0)
    ledger.transaction(turn).put(b"\0\0\0\x08" + bytes(8), b"x")
    assert not ledger._is_committed(turn)
    turn = turns.Turn(0, 0)
    ledger.transaction(turn).put(b"\0\0\0\x08" + bytes(8), b"x")
    turn.transaction.commit()  # type: ignore[union-attr]
    assert ledger._is_committed(turn)


def test_turn_respects_its_request_and_byte_limits(ledger: Ledger, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(turns, "TURN_REQUESTS_MAX", 4)
    for value in range(10):
        ledger.enqueue(Add(value))
    ledger.advance()
    assert [len(requests) for requests in ledger.turns] == [4, 4, 2]
    ledger.turns.clear()
    for value in range(4):
        ledger.enqueue(Add(value), cost_bytes=turns.TURN_BYTES_MAX // 2)
    ledger.advance()
    assert [len(requests) for requests in ledger.turns] == [2, 2]


def test_turn_respects_its_time_limit(ledger: Ledger, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(turns, "TURN_MS_MAX", 0)
    for value in range(100):
        ledger.enqueue(Add(value))
    ledger.advance()
    assert [len(requests) for requests in ledger.turns] == [32, 32, 32, 4]


def test_pending_repr_shows_its_state(ledger: Ledger) -> None:
    pending = ledger.enqueue(Add(1))
    assert repr(pending) == "Pending(Add, waiting)"
    ledger.advance()
    assert repr(pending) == "Pending(Add, done)"
    assert isinstance(ledger.runtime, ThreadedRuntime)
