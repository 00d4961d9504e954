"""Generate the events of an online auction, with the default distributions of the Nexmark suite for Flink.

    Of every 50 events       1 person, 3 auctions and 46 bids, in that order
    Average payload          200, 500 and 100 bytes, reached by padding the field `extra`
    Auction of a bid         1/2: the hot one, which changes every 100 auctions; else one of the latest 100
    Bidder, seller           3/4: the hot one, which changes every 100 people; else one of the latest 1,000
    Channel of a bid         1/2: one of four hot ones; else one of 10,000, of which 9/10 have an ID in the URL
    Price                    log-uniform from 100 to 100,000,000
    Duration of an auction   uniform, on average the time in which 100 auctions are opened

A reference can also be to one of the next ten auctions or people, so a bid may precede its auction.

A topic has no end that would close its last windows. Each kind of event therefore ends with `CLOSING_EVENTS`
events that are a minute later than all others and have negative IDs.
"""

from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

import numpy as np

KINDS = {"person": range(1), "auction": range(1, 4), "bid": range(4, 50)}
"""The positions of each kind of event within a round."""
ROUND_EVENTS = 50
BLOCK_ROUNDS = 2_000
CLOSING_EVENTS = 16
CLOSING_DELAY_MS = 60_000
START_MS = 1_767_657_570_000
"""2026-01-05 23:59:30, so that the daily reports have two days."""
SIDE_INPUT_ROWS = 10_000
TIMESTAMPS = {"iso": "ISO 8601 strings", "epoch": "milliseconds since the epoch"}

FIRST_ID = 1_000
HOT_SPAN = 100
LEAD = 10
ACTIVE_PEOPLE = 1_000
OPEN_AUCTIONS = 100
CHANNELS = 10_000
HOT_CHANNELS = ("Google", "Facebook", "Baidu", "Apple")
STATES = ("AZ", "CA", "ID", "OR", "WA", "WY")
CITIES = (
    *("Tucson", "San Diego", "Sacramento", "Pocatello", "Eugene"),
    *("Salem", "Spokane", "Tacoma", "Yakima", "Laramie"),
)
FIRST_NAMES = ("Alice", "Bruno", "Chen", "Dana", "Emil", "Farah", "Gita", "Hugo", "Ines", "Jonas", "Keiko")
LAST_NAMES = ("Alvarez", "Becker", "Cohen", "Dubois", "Evans", "Fischer", "Garcia", "Haddad", "Ito")
_TEXT_CHARS = 1 << 20

Array = Any


class Workload(NamedTuple):
    """The parameters that determine the events."""

    events: int
    rate: int = 10_000
    """The number of events per second of event time."""
    seed: int = 0
    timestamps: str = "iso"
    """One of `TIMESTAMPS`."""


class Block(NamedTuple):
    """Consecutive events of one kind."""

    kind: str
    times_ms: list[int]
    lines: list[str]
    """One JSON object for each event."""


def blocks(workload: Workload) -> Iterator[Block]:
    """Yield all events, in blocks that are in time order for each kind."""
    generator = _Generator(workload)
    size = BLOCK_ROUNDS * ROUND_EVENTS
    for start in range(0, workload.events, size):
        numbers = np.arange(start, min(start + size, workload.events))
        for kind, positions in KINDS.items():
            own = numbers[np.isin(numbers % ROUND_EVENTS, positions)]
            yield generator.block(kind, own, START_MS + own * 1_000 // workload.rate)
    end_ms = START_MS + workload.events * 1_000 // workload.rate + CLOSING_DELAY_MS
    for kind in KINDS:
        yield generator.block(kind, -1 - np.arange(CLOSING_EVENTS), np.full(CLOSING_EVENTS, end_ms))


def side_input() -> list[tuple[int, str]]:
    """Return the rows of the lookup table of q13."""
    return [(number, str(number)) for number in range(SIDE_INPUT_ROWS)]


class _Generator:
    """Creates events from their numbers. A negative number is a closing event, and is used as every ID."""

    def __init__(self, workload: Workload) -> None:
        self._rate, self._random = workload.rate, np.random.default_rng(workload.seed)
        self._timestamps = _iso_timestamps if workload.timestamps == "iso" else np.ndarray.tolist
        letters = self._random.integers(ord("a"), ord("z") + 1, _TEXT_CHARS, np.uint8)
        self._letters = letters.tobytes().decode()
        letters[self._random.random(_TEXT_CHARS) < 1 / 13] = ord(" ")
        self._words = letters.tobytes().decode()
        names = [*HOT_CHANNELS, *(f"channel-{number}" for number in range(CHANNELS))]
        folders = zip(*(self._strings(self._letters, 3, 5, len(names)) for _ in range(3)), strict=True)
        urls = [f"https://www.example.com/{'/'.join(path)}/item.htm?query=1" for path in folders]
        for index in range(len(HOT_CHANNELS), len(names)):
            if self._random.random() < 0.9:
                urls[index] += f"&channel_id={self._random.integers(2**31)}"
        self._channels = [f'"channel":"{name}","url":"{url}"' for name, url in zip(names, urls, strict=True)]

    def block(self, kind: str, numbers: Array, times_ms: Array) -> Block:
        make = {"person": self._people, "auction": self._auctions, "bid": self._bids}[kind]
        return Block(kind, times_ms.tolist(), make(numbers, times_ms))

    def _people(self, numbers: Array, times_ms: Array) -> list[str]:
        count, letters = len(numbers), self._letters
        rows = zip(
            _ids(numbers, numbers // ROUND_EVENTS),
            *(self._choices(options, count) for options in (FIRST_NAMES, LAST_NAMES, CITIES, STATES)),
            self._strings(letters, 3, 7, count),
            self._strings(letters, 3, 5, count),
            self._random.integers(10_000, size=(count, 4)).tolist(),
            self._timestamps(times_ms),
            self._padding(200 - 60, count),
            strict=True,
        )
        return [
            f'{{"id":{id},"name":"{first} {last}","email_address":"{user}@{host}.com",'
            f'"credit_card":"{a:04} {b:04} {c:04} {d:04}","city":"{city}","state":"{state}",'
            f'"date_time":{time},"extra":"{extra}"}}'
            for id, first, last, city, state, user, host, (a, b, c, d), time, extra in rows
        ]

    def _auctions(self, numbers: Array, times_ms: Array) -> list[str]:
        count, initial = len(numbers), self._prices(len(numbers))
        mean_ms = OPEN_AUCTIONS * ROUND_EVENTS * 1_000 // (len(KINDS["auction"]) * self._rate)
        rows = zip(
            _ids(numbers, numbers // ROUND_EVENTS * 3 + numbers % ROUND_EVENTS - 1),
            self._strings(self._words, 3, 20, count),
            self._strings(self._words, 3, 100, count),
            initial.tolist(),
            (initial + self._prices(count)).tolist(),
            self._timestamps(times_ms),
            self._timestamps(times_ms + 1 + self._random.integers(max(1, 2 * mean_ms), size=count)),
            self._person_ids(numbers, hot_offset=0),
            self._random.integers(10, 15, count).tolist(),
            self._padding(500 - 110, count),
            strict=True,
        )
        return [
            f'{{"id":{id},"item_name":"{name}","description":"{description}","initial_bid":{initial},'
            f'"reserve":{reserve},"date_time":{time},"expires":{expires},"seller":{seller},'
            f'"category":{category},"extra":"{extra}"}}'
            for id, name, description, initial, reserve, time, expires, seller, category, extra in rows
        ]

    def _bids(self, numbers: Array, times_ms: Array) -> list[str]:
        count, random = len(numbers), self._random
        latest = numbers // ROUND_EVENTS * 3 + 2
        recent = random.integers(np.maximum(latest - OPEN_AUCTIONS, 0), np.maximum(latest, 0) + 1 + LEAD)
        hot = len(HOT_CHANNELS)
        channels = np.where(
            random.random(count) < 1 / 2,
            random.integers(hot, size=count),
            hot + random.integers(CHANNELS, size=count),
        )
        rows = zip(
            _ids(numbers, np.where(random.random(count) < 1 / 2, latest - latest % HOT_SPAN, recent)),
            self._person_ids(numbers, hot_offset=1),
            self._prices(count).tolist(),
            map(self._channels.__getitem__, channels.tolist()),
            self._timestamps(times_ms),
            self._padding(100 - 32, count),
            strict=True,
        )
        return [
            f'{{"auction":{auction},"bidder":{bidder},"price":{price},{channel},"date_time":{time},'
            f'"extra":"{extra}"}}'
            for auction, bidder, price, channel, time, extra in rows
        ]

    def _person_ids(self, numbers: Array, hot_offset: int) -> list[int]:
        latest = np.maximum(numbers // ROUND_EVENTS, 0)
        active = self._random.integers(np.maximum(latest + 1 - ACTIVE_PEOPLE, 0), latest + 1 + LEAD)
        is_hot = self._random.random(len(numbers)) < 3 / 4
        return _ids(numbers, np.where(is_hot, latest - latest % HOT_SPAN + hot_offset, active))

    def _prices(self, count: int) -> Array:
        return np.rint(100 * 10 ** (6 * self._random.random(count))).astype(np.int64)

    def _choices(self, options: Sequence[str], count: int) -> list[str]:
        return [options[index] for index in self._random.integers(len(options), size=count).tolist()]

    def _padding(self, mean: int, count: int) -> list[str]:
        return self._strings(self._letters, mean - round(mean / 5), mean + round(mean / 5), count)

    def _strings(self, text: str, shortest: int, longest: int, count: int) -> list[str]:
        """Return random slices of `text` that are shorter than `longest`."""
        starts = self._random.integers(len(text) - longest, size=count)
        ends = starts + self._random.integers(shortest, longest, count)
        return [text[start:end] for start, end in zip(starts.tolist(), ends.tolist(), strict=True)]


def _ids(numbers: Array, indexes: Array) -> list[int]:
    return np.where(numbers < 0, numbers, FIRST_ID + indexes).tolist()


def _iso_timestamps(times_ms: Array) -> list[str]:
    distinct, indexes = np.unique(times_ms, return_inverse=True)
    strings = [f'"{text}"' for text in np.datetime_as_string(distinct.astype("datetime64[ms]"))]
    return list(map(strings.__getitem__, indexes.tolist()))
