r"""Match client-supplied regular expressions in time that is linear in the length of the input.

    "billing-.*|audit" --parse--> NFA states --advance all of them, one character at a time--> match?

Python's `re` can backtrack almost forever on a bad pattern and blocks the whole process meanwhile, so it is
used only to test single characters ("[a-z]", "\d"). Kafka uses RE2 for the same reason.

Sources: RE2's syntax; Thompson, "Regular Expression Search Algorithm" (1968).
Not implemented, and rejected: flags, named classes (\pL, [:alpha:]), \b and \Q...\E.
"""

import re
from collections.abc import Callable, Iterable
from functools import lru_cache
from typing import Any, Final

from streamlog.errors import InvalidRegularExpressionError
lazy from streamlog.cluster.cluster import BrokerCluster

CACHED_SUBSCRIPTIONS_MAX: Final = 64
STEPS_MAX: Final = 1_000
DEPTH_MAX: Final = 50
COUNT: Final = re.compile(r"\{(\d{1,4})(,?)(\d{0,4})\}")
GROUP: Final = re.compile(r"\((\?:|\?P?<\w+>|(?!\?))")
CHARACTER: Final = re.compile(
    r"\[\^?\]?(?:\\.|[^\]\\])*\]|\\[dDsSwWnrtfv]|\\x[0-9a-fA-F]{2}|\\[^\w\s]|[^\\*+?)|\[(]"
)
"""The syntax that matches a single character: a class, an escape or a literal."""

BEGIN: Final = "start of input"
END: Final = "end of input"
type Build = Callable[[int], int]
"""A function that builds a subexpression's states, given the state after it, and returns the entry state."""


def matching_topics(pattern: str, cluster: BrokerCluster) -> tuple[str, ...]:
    """Return the sorted topics that a subscription pattern matches. Raises InvalidRegularExpressionError."""
    if not pattern:
        return ()
    return _matching(
        pattern, tuple(name for name, image in cluster.topics.copy().items() if not image.is_hidden)
    )


@lru_cache(CACHED_SUBSCRIPTIONS_MAX)
def _matching(pattern: str, names: tuple[str, ...]) -> tuple[str, ...]:
    return tuple(sorted(filter(Pattern(pattern).matches, names)))


class Pattern:
    """A regular expression in RE2's syntax."""

    def __init__(self, text: str) -> None:
        """Compile a pattern. Raise InvalidRegularExpressionError if it is invalid or unsupported."""
        self._text = text
        self._at = 0
        self._depth = 0
        self._steps: list[tuple[Any, tuple[int, ...]]] = [(lambda _: None, ())]  # state 0 accepts
        build = self._alternatives()
        if self._at < len(text):
            raise self._error(f"unexpected {text[self._at]!r}")
        self._first = build(0)

    def __repr__(self) -> str:
        return f"Pattern({self._text!r})"

    def matches(self, text: str) -> bool:
        """Return whether the pattern matches the whole string."""
        states = self._reached([self._first], is_begin=True, is_end=not text)
        for at, character in enumerate(text, 1):
            taken = [self._steps[state][1][0] for state in states if self._steps[state][0](character)]
            states = self._reached(taken, is_begin=False, is_end=at == len(text))
            if not states:
                return False
        return 0 in states

    def _reached(self, states: Iterable[int], is_begin: bool, is_end: bool) -> set[int]:
        """Follow empty transitions, and return the states that consume a character or accept."""
        seen, waiting = set(states), list(states)
        reached = set()
        while waiting:
            state = waiting.pop()
            matcher, following = self._steps[state]
            if callable(matcher):
                reached.add(state)
            elif matcher is None or (is_begin if matcher is BEGIN else is_end):
                waiting += [state for state in following if state not in seen]
                seen.update(following)
        return reached

    # -- parsing ---------------------------------------------------------------------------------------------

    def _error(self, reason: str) -> InvalidRegularExpressionError:
        return InvalidRegularExpressionError(
            f"invalid or unsupported regular expression {self._text[:200]!r} at position {self._at}: {reason}"
        )

    def _step(self, matcher: Any, *following: int) -> int:
        if len(self._steps) > STEPS_MAX:
            raise self._error(f"the pattern needs more than {STEPS_MAX} states")
        self._steps.append((matcher, following))
        return len(self._steps) - 1

    def _next_is(self, character: str) -> bool:
        return self._text.startswith(character, self._at)

    def _alternatives(self) -> Build:
        parts = [self._sequence()]
        while self._next_is("|"):
            self._at += 1
            parts.append(self._sequence())
        return lambda following: self._step(None, *[part(following) for part in parts])

    def _sequence(self) -> Build:
        parts: list[Build] = []
        while self._at < len(self._text) and self._text[self._at] not in "|)":
            parts.append(self._repeated(self._part()))

        def build(following: int) -> int:
            for part in reversed(parts):
                following = part(following)
            return following

        return build

    def _part(self) -> Build:
        group = GROUP.match(self._text, self._at)
        if group:
            self._at, self._depth = group.end(), self._depth + 1
            if self._depth > DEPTH_MAX:
                raise self._error(f"groups are nested more than {DEPTH_MAX} levels deep")
            inner = self._alternatives()
            if not self._next_is(")"):
                raise self._error("missing closing parenthesis")
            self._at, self._depth = self._at + 1, self._depth - 1
            return inner
        found = CHARACTER.match(self._text, self._at)
        if not found:
            raise self._error(f"unexpected {self._text[self._at : self._at + 2]!r}")
        if "[:" in found[0]:
            raise self._error("named character classes are not supported")
        self._at = found.end()
        if found[0] in "^$":
            matcher: Any = BEGIN if found[0] == "^" else END
        else:
            try:
                # Escape "[" inside a class, or `re` warns about nested sets.
                written = found[0][0] + re.sub(r"(?<!\\)\[", r"\[", found[0][1:])
                matcher = re.compile(written, re.ASCII).fullmatch
            except re.error as error:
                raise self._error(str(error)) from error
        return lambda following: self._step(matcher, following)

    def _repeated(self, part: Build) -> Build:
        least, most = self._times()
        if (least, most) == (1, 1):
            return part
        if most is not None and most < least:
            raise self._error("the minimum repeat count is greater than the maximum")

        def build(following: int) -> int:
            if most is None:
                first = self._step(None)  # a loop state, which leads back to itself
                self._steps[first] = (None, (part(first), following))
            else:
                first = following
                for _ in range(most - least):
                    first = self._step(None, part(first), following)
            for _ in range(least):
                first = part(first)
            return first

        return build

    def _times(self) -> tuple[int, int | None]:
        """Parse an optional quantifier ("*", "+", "?", "{2}", "{2,}", "{2,5}") and return its bounds."""
        times: tuple[int, int | None] = (1, 1)
        counted = COUNT.match(self._text, self._at)
        if counted:
            least, comma, most = counted.groups()
            times = int(least), int(most or least) if most or not comma else None
            self._at = counted.end()
        elif self._at < len(self._text) and self._text[self._at] in "*+?":
            times = {"*": (0, None), "+": (1, None), "?": (0, 1)}[self._text[self._at]]
            self._at += 1
        else:
            return times
        if self._next_is("?"):  # a lazy quantifier makes no difference to a full match
            self._at += 1
        if self._at < len(self._text) and self._text[self._at] in "*+?":
            raise self._error("a quantifier cannot follow another quantifier")
        return times
