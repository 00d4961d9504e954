"""Named warnings: one way to tell users that their program loses, repeats or misreads data.

    warn("expired-on-arrival", "topic 'readings'", "3 records are older than the topic's retention", count=3)

    topic 'readings': 3 records are older than the topic's retention. <the remedy> [expired-on-arrival]

Every name is declared in `catalogue`, with an explanation and a remedy. The catalogue is imported with the
first warning. Messages about operation, such as a leader change, are ordinary log messages instead.

Invariants:
1. A warning is logged once per name, subject and process. Later calls only add to its count.
2. `log_totals` logs each count that has grown since it was last logged.
3. An ignored warning is neither logged nor counted.
4. Any thread may call these functions, but not inside a turn, because they run the application's log handlers.
"""

import atexit
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from typing import Final

from streamlog.errors.wording import closest, plural
from streamlog.runtime import WARNING, Logger, new_process_lock
from streamlog.runtime.hooks import forks
lazy from streamlog.pitfalls.catalogue import PITFALLS, Pitfall

LOGGER: Final = "streamlog.pitfalls"
SUBJECTS_MAX: Final = 100
"""The number of subjects that are logged for one name. Further ones share one message and one count."""
OTHER_SUBJECTS: Final = "other subjects"


class _Count:
    """The occurrences of one warning for one subject."""

    __slots__ = ("text", "total", "logged")

    def __init__(self, text: str, count: int) -> None:
        self.text = text
        self.total = self.logged = count


_lock: Final = new_process_lock()
_counts: Final[dict[str, dict[str, _Count]]] = {}
"""By name, then by subject."""
_ignored: Final[dict[object, frozenset[str]]] = {}
"""The names that each open cluster ignores."""
_ignored_by_commands: Final[dict[object, frozenset[str]]] = {}
"""The names that each running command ignores."""
forks.in_child(_counts.clear)


def warn(name: str, subject: str, message: str, *, count: int = 1, remedy: str | None = None) -> None:
    """Log a warning, unless it is ignored or was already logged for this subject.

    Args:
        name: The warning's name in the catalogue.
        subject: The topic, group or store that is affected, such as `"topic 'orders'"`.
        message: What happened and to how many records, without a final period.
        count: The number of newly affected records, or of the catalogue's other unit. Use 0 for a condition
            that is merely found again, and so has no total.
        remedy: Replaces the catalogue's remedy, for example to give the exact call.
    """
    text = record(name, subject, message, count=count, remedy=remedy)
    if text is not None:
        Logger(LOGGER).log(WARNING, "%s", text)


def record(name: str, subject: str, message: str, *, count: int = 1, remedy: str | None = None) -> str | None:
    """Count a warning as `warn` does, for a caller that shows it in another way.

    Returns:
        The text to show, or None if the warning is ignored or was already recorded for this subject.
    """
    if is_ignored(name):
        return None
    text = describe(name, subject, message, remedy)
    with _lock:
        if not _counts:
            atexit.unregister(log_totals)  # `take` may have cleared the counts
            atexit.register(log_totals)
        subjects = _counts.setdefault(name, {})
        if subject not in subjects and len(subjects) >= SUBJECTS_MAX:
            subject = OTHER_SUBJECTS
        if subject in subjects:
            subjects[subject].total += count
            return None
        subjects[subject] = _Count(text, count)
    return text


def describe(name: str, subject: str, message: str, remedy: str | None = None) -> str:
    """Return the text of a warning: the subject, what happened, the remedy and the name."""
    declared = PITFALLS[name].remedy
    return f"{subject}: {message}. {(remedy or declared).removesuffix('.')} [{name}]"


def log_totals() -> None:
    """Log the total of each warning whose count has grown. Call this when a run ends."""
    if not _counts:
        return
    with _lock:
        messages = _new_totals(PITFALLS)
    for text in messages:
        Logger(LOGGER).log(WARNING, "%s", text)


def _new_totals(pitfalls: Mapping[str, Pitfall]) -> list[str]:
    """Return a message for each count that has grown, and mark it as logged. The caller holds the lock."""
    messages = []
    for name, subjects in _counts.items():
        pitfall = pitfalls[name]
        for subject, count in subjects.items():
            if count.total > count.logged:
                count.logged = count.total
                affected = f"this warning has affected {plural(count.total, pitfall.unit)} in total"
                messages.append(f"{subject}: {affected} [{name}]")
    return messages


def take() -> list[str]:
    """Return the first message of each warning so far, and reset them all, so that they are logged again."""
    with _lock:
        messages = [count.text for subjects in _counts.values() for count in subjects.values()]
        _counts.clear()
    return messages


def checked_names(names: object, option: str = "ignore_warnings") -> frozenset[str]:
    """Return the names that a user gave, as one string or several.

    An unknown name is logged and left out, because a program must keep starting after a warning has been removed.
    """
    if not names:
        return frozenset()
    given = list(names) if isinstance(names, Iterable) and not isinstance(names, str) else [names]
    known = frozenset(name for name in map(str, given) if name in PITFALLS)
    for name in sorted(set(map(str, given)) - known):
        near = closest(name, PITFALLS)
        hint = f"did you mean {near!r}?" if near else "remove it"
        Logger("streamlog").log(WARNING, "%s: no warning is named %r; %s", option, name, hint)
    return known


def ignore(cluster: object, names: frozenset[str] = frozenset()) -> None:
    """Ignore warnings until a cluster is closed: the given ones, and those of the command that has opened it."""
    names = names.union(*_ignored_by_commands.copy().values())
    if names:
        _ignored[cluster] = names


@contextmanager
def ignored_by_command(names: frozenset[str]) -> Iterator[None]:
    """Ignore warnings while a command runs. The clusters that it opens ignore them too."""
    command = object()
    _ignored_by_commands[command] = names
    try:
        yield
    finally:
        del _ignored_by_commands[command]


def cluster_closed(cluster: object) -> None:
    """Log the totals, and stop ignoring the warnings that a cluster was opened with."""
    log_totals()
    _ignored.pop(cluster, None)


def is_ignored(name: str) -> bool:
    """Return whether this process does not log a warning. A check that is expensive can then be skipped.

    Any open cluster can silence a warning, so no result may depend on this.
    """
    return any(name in names for names in [*_ignored.values(), *_ignored_by_commands.values()])


def ignored_by(cluster: object) -> frozenset[str]:
    """Return the warnings that were named for this cluster, or for the command that has opened it."""
    return _ignored.get(cluster, frozenset())
