"""Watchers wait for notifications from their sources without missing any."""

from typing import Any

import pytest

from streamlog.broker.turns.watching import Watch, Watched, Watcher
from streamlog.runtime import ThreadedRuntime
from tests.broker.builders import in_thread
from tests.broker.interrupting import count_places, interrupted_at


class Numbered(Watched):
    """A source with a view."""

    __slots__ = ("view",)

    def __init__(self) -> None:
        super().__init__()
        self.view = 0

    def publish(self, view: int) -> None:
        self.view = view
        self.notify()


def watcher_of(*sources: Watched) -> Watcher:
    runtime = ThreadedRuntime()
    watcher = Watcher(runtime, runtime.lock())
    for source in sources:
        watcher.watch(source, source)
    return watcher


def taken(watcher: Watcher) -> list[Any]:
    found = []
    while (watch := watcher.take()) is not None:
        found.append(watch.subject)
    return found


def test_newly_watched_source_is_ready_immediately() -> None:
    source = Numbered()
    assert taken(watcher_of(source)) == [source]


def test_ready_sources_are_taken_once_each_in_notification_order() -> None:
    sources = [Numbered() for _ in range(4)]
    watcher = watcher_of(*sources)
    taken(watcher)
    for index in (2, 1, 2, 2):
        sources[index].publish(index)
    assert taken(watcher) == [sources[2], sources[1]]
    assert taken(watcher) == []


def test_ready_queue_does_not_grow_if_the_reader_never_takes() -> None:
    source = Numbered()
    watcher = watcher_of(source)
    for view in range(100):
        source.publish(view)
    assert len(watcher.ready) == 1


def test_notification_after_take_marks_the_source_again() -> None:
    source = Numbered()
    watcher = watcher_of(source)
    assert watcher.take() is not None
    source.publish(1)
    assert watcher.wait(0) and taken(watcher) == [source]


def test_wait_returns_immediately_if_ready_and_is_woken_by_a_notification() -> None:
    source = Numbered()
    watcher = watcher_of(source)
    assert watcher.wait(0)
    taken(watcher)
    while watcher.waiter.wait(0):
        pass
    assert not watcher.wait(0)
    waiting = in_thread(lambda: watcher.wait(10_000))
    source.publish(1)
    assert waiting.result() is True


def test_wake_ends_a_wait_without_a_notification() -> None:
    watcher = watcher_of()
    waiting = in_thread(lambda: watcher.wait(None))
    watcher.wake()
    assert waiting.result() is True and taken(watcher) == []


def test_unwatch_stops_notifications_for_that_watcher_only() -> None:
    source = Numbered()
    first, second = watcher_of(source), watcher_of(source)
    watch = first.take()
    assert watch is not None
    first.unwatch(watch)
    taken(second)
    source.publish(1)
    assert taken(first) == [] and taken(second) == [source]


def test_marking_and_putting_back() -> None:
    source = Numbered()
    watcher = watcher_of(source)
    watcher.put_back()
    watch = watcher.take()
    assert watch is not None and taken(watcher) == []
    watcher.put_back()
    assert taken(watcher) == [source]
    watcher.mark(watch), watcher.mark(watch)
    assert taken(watcher) == [source]


def test_repeating_an_interrupted_notify_loses_no_wakeup() -> None:
    """An interrupted turn is applied again, and one of the two attempts must notify every watcher."""
    sources = (Numbered(), Numbered())
    watcher = watcher_of(*sources)
    for place in range(1, 40):
        taken(watcher)
        while watcher.waiter.wait(0):
            pass
        struck = interrupted_at(place, lambda: [source.notify() for source in sources])
        for source in sources:
            source.notify()
        assert watcher.waiter.wait(0), struck
        assert set(taken(watcher)) == set(sources), struck
        if struck is None:
            return
    raise AssertionError("too many places")


def test_interrupts_anywhere_in_take_lose_no_mark() -> None:
    source = Numbered()
    watcher = watcher_of(source)
    total = count_places(watcher.take)
    for place in range(1, total + 1):
        watcher.mark(next(iter(source.watches)))
        if interrupted_at(place, watcher.take) is not None:
            watcher.put_back()
            assert taken(watcher) == [source]


@pytest.mark.parametrize("threads", [3])
def test_no_notification_is_lost_between_threads(threads: int) -> None:
    sources = [Numbered() for _ in range(threads)]
    watcher = watcher_of(*sources)
    rounds = 2_000

    def publish(source: Numbered) -> None:
        for view in range(1, rounds + 1):
            source.publish(view)

    publishing = [in_thread(lambda source=source: publish(source)) for source in sources]
    seen = dict.fromkeys(sources, 0)
    while any(view < rounds for view in seen.values()):
        watch = watcher.take()
        if watch is None:
            assert watcher.wait(10_000), f"lost: {seen.values()}"
            continue
        assert isinstance(watch, Watch)
        seen[watch.subject] = watch.subject.view
    for thread in publishing:
        thread.result()
