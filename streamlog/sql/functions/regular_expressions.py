"""The REGEXP functions of SQL.

They use the `regex` package because it can time out. A match in the standard `re` module holds the GIL until it
ends, so a pattern that backtracks in a background thread would freeze the process, including Ctrl-C.
"""

import re
from collections import deque
from collections.abc import Iterator, Mapping
from functools import lru_cache, wraps
from typing import Any, Final, NamedTuple
from weakref import WeakValueDictionary

lazy import regex

from streamlog.client.cancellation import check_cancelled
from streamlog.errors import SqlError
from streamlog.sql.functions.limits import check_elements, check_length
from streamlog.sql.functions.signatures import STRING_ARRAY, Definitions, Implementation
from streamlog.sql.functions.types import BOOLEAN, STRING

TIMEOUT_S = 1.0
"""The CPU time that a function may spend on one value."""
PATTERN_SIZE_MAX: Final = 100_000
"""The maximum length of a pattern with its counted repetitions written out, as `regex` does in memory."""
_UNTIMED_STEPS_MAX: Final = 1e8
_CACHED_STRINGS_MAX: Final = 50_000
"""The limit for all patterns together. Each checks it once for every `_CHECKED_STRINGS` that it adds."""
_CHECKED_STRINGS: Final = 100
_CACHED_LENGTH_MAX: Final = 200

_TOKENS: Final = re.compile(r"\\.|\[\^?\]?(?:\\.|[^\]\\[])*\]|\{(\d+)(?:,\d*)?\}|.", re.DOTALL)
_NOT_POLYNOMIAL: Final = re.compile(r"\)[*+{]|\(\?(?!:|P<|i\))|\\[0-9gX]")
"""Repeated groups, backreferences and extensions, for which there is no simple bound on the number of steps."""
_FUZZY_BRACE: Final = re.compile(r"\\[NpP]\{[^{}]*\}|\\.|(\{)(?!\d*,\d*\}|\d+\})", re.DOTALL)
"""Group 1 is a brace that `re` takes literally, but `regex` may read as fuzzy matching, as in `/users/{id}`."""
_GROUP_REFERENCE: Final = re.compile(r"\\(.)|\$(\d)|\$\{(\w+)\}", re.DOTALL)


class _Pattern(NamedTuple):
    compiled: Any
    untimed_length: float
    """The length up to which matching a string is certain to be quick. A timeout triples the cost of a call."""

    def options(self, text: str) -> dict[str, Any]:
        # Keep the GIL: taking it back after every row would wait for each busy thread's time slice.
        return {"concurrent": False, "timeout": None if len(text) < self.untimed_length else TIMEOUT_S}


@lru_cache(256)
def compile_pattern(pattern: str, ignores_case: bool = False) -> _Pattern:
    """Compile a regular expression.

    Raises:
        ValueError: The pattern is invalid or too large.
    """
    pattern = _FUZZY_BRACE.sub(lambda token: "\\{" if token[1] else token[0], pattern)
    if _expanded_size(pattern) > PATTERN_SIZE_MAX:
        raise ValueError(f"the regular expression expands to more than {PATTERN_SIZE_MAX:,} characters")
    try:
        compiled = regex.compile(
            pattern, regex.V0 | (regex.IGNORECASE if ignores_case else 0), cache_pattern=False
        )
    except (regex.error, RecursionError) as error:
        raise ValueError(f"invalid regular expression: {error}") from None
    if _NOT_POLYNOMIAL.search(pattern):
        return _Pattern(compiled, 0)
    # Each quantifier, and the search itself, multiplies the steps by the length. Each option doubles them.
    degree = 1 + sum(map(pattern.count, "*+{"))
    steps = _UNTIMED_STEPS_MAX * 0.5 ** sum(map(pattern.count, "|?")) / (len(pattern) + 1)
    return _Pattern(compiled, steps ** (1 / degree) - 1)


def _expanded_size(pattern: str) -> int:
    """Return the number of tokens in a pattern after writing out the minimum count of each repetition."""
    sizes, last = [0], 0
    for token in _TOKENS.finditer(pattern):
        if token[0] == "(":
            sizes.append(0)
        elif token[0] == ")" and len(sizes) > 1:
            last = sizes.pop()
            sizes[-1] += last
        elif token[1]:
            sizes[-1] += last * max(0, int(token[1][:12]) - 1)
        else:
            last = last if token[0].isspace() and last else 1  # Verbose patterns ignore spaces.
            sizes[-1] += 1
        if sizes[-1] > PATTERN_SIZE_MAX:
            break
    return sum(sizes)


def _time_limited(function: Implementation) -> Implementation:
    timed_out: deque[tuple[Any, ...]] = deque(maxlen=8)
    """The arguments of the latest failed calls. A persistent query repeats a failed batch to find the record at fault."""

    @wraps(function)
    def call(*values: Any) -> Any:
        check_cancelled()
        try:
            if values not in timed_out:
                return function(*values)
        except TimeoutError:
            timed_out.append(values)
        raise SqlError(
            f"a regular expression exceeded the limit of {TIMEOUT_S:g} s for one value; "
            "avoid repetitions that can match the same text in many ways, such as (a|aa)+"
        )

    return call


def _extract(pattern: str, text: str, group: int = 0) -> Any:
    found = compile_pattern(pattern)
    match = found.compiled.search(text, **found.options(text))
    return None if match is None else match[group]


class _Extracted(dict[str, "str | None"]):
    """The results of REGEXP_EXTRACT for one pattern and group, by string.

    Columns such as URLs and user agents repeat their values, and a query often has the same call in WHERE and
    in the select list. The results for recent short strings are therefore kept.
    """

    def __init__(self, pattern: str, group: int) -> None:
        self._pattern, self._group, found = pattern, group, compile_pattern(pattern)
        self._search, self._short = found.compiled.search, min(found.untimed_length, _CACHED_LENGTH_MAX)

    def __missing__(self, text: str) -> str | None:
        if len(text) < self._short:
            check_cancelled()
            match = self._search(text, None, None, False)  # The last argument is `concurrent`.
            result: str | None = None if match is None else match[self._group]
        else:
            result = _limited_extract(self._pattern, text, self._group)
        if len(text) <= _CACHED_LENGTH_MAX:
            if not len(self) % _CHECKED_STRINGS:
                _limit_extractors()
            self[text] = result
        return result


_limited_extract: Final = _time_limited(_extract)
_extractors: Final[WeakValueDictionary[tuple[str, int], _Extracted]] = WeakValueDictionary()


def _limit_extractors() -> None:
    caches = [cache for reference in _extractors.valuerefs() if (cache := reference())]
    if sum(map(len, caches)) >= _CACHED_STRINGS_MAX:
        for cache in caches:
            cache.clear()


def extractor(pattern: str, group: int = 0) -> Mapping[str, str | None] | None:
    """Return a mapping from any string to the result of REGEXP_EXTRACT, or None if there is no such group."""
    if not 0 <= group <= compile_pattern(pattern).compiled.groups:
        return None
    return _extractors.setdefault((pattern, group), _Extracted(pattern, group))


def _matches(pattern: str, text: str) -> Iterator[Any]:
    found = compile_pattern(pattern)
    matches: Iterator[Any] = found.compiled.finditer(text, **found.options(text))
    return matches


def _extract_all(pattern: str, text: str, group: int = 0) -> list[str | None]:
    parts, length = [], 0
    for match in _matches(pattern, text):
        parts.append(match[group])
        length += len(parts[-1] or "")
        check_elements("REGEXP_EXTRACT_ALL", len(parts), 0)
        check_length("REGEXP_EXTRACT_ALL", length, 0)  # Groups in a lookahead can overlap.
    return parts


def _split(text: str, pattern: str) -> list[str]:
    """Split a string at each match. Unlike in Python, the groups of the pattern are not returned."""
    parts, start = [], 0
    for match in _matches(pattern, text):
        if match.end() > 0 and match.start() < len(text):
            parts.append(text[start : match.start()])
            start = match.end()
            check_elements("REGEXP_SPLIT_TO_ARRAY", len(parts) + 1, 0)
    return [*parts, text[start:]]


def _replace(text: str, pattern: str, replacement: str, flags: str = "") -> Any:
    """Replace all matches of a pattern. The flag `i` ignores case, and `g` (global) is always implied."""
    found = compile_pattern(pattern, "i" in flags)
    template = _template(replacement, found.compiled) if "$" in replacement else replacement
    length = 0

    def checked(match: Any) -> Any:
        nonlocal length
        length += len(template) + template.count("\\") * max(len(group or "") for group in match[:])
        check_length("REGEXP_REPLACE", length, 0)
        return match.expand(template)

    is_small = len(text) * len(template) < 10_000
    try:
        return found.compiled.sub(template if is_small else checked, text, **found.options(text))
    except regex.error as error:
        raise ValueError(f"invalid replacement: {error}") from None


def _template(replacement: str, compiled: Any) -> str:
    """Translate Java's `$1`, `${name}` and `\\$`. A `$` that refers to no group of the pattern stays a `$`."""

    def translated(match: re.Match[str]) -> str:
        escaped, number, name = match.groups()
        if name in compiled.groupindex or (number and compiled.groups >= max(1, int(number))):
            return f"\\g<{number or name}>"
        return "$" if escaped == "$" else match[0]

    return _GROUP_REFERENCE.sub(translated, replacement)


FUNCTIONS: Final[Definitions] = {
    "REGEXP_EXTRACT": (_limited_extract, STRING),
    "REGEXP_EXTRACT_ALL": (_time_limited(_extract_all), STRING_ARRAY),
    "REGEXP_MATCHES": (_time_limited(lambda text, pattern: _extract(pattern, text) is not None), BOOLEAN),
    "REGEXP_REPLACE": (_time_limited(_replace), STRING),
    "REGEXP_SPLIT_TO_ARRAY": (_time_limited(_split), STRING_ARRAY),
}
