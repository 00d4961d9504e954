"""Helpers for errors that are stored and raised later, possibly more than once.

    caught --drop_frames--> stored without a traceback --fresh_copy--> a new copy for each raise

A traceback references frames, the frames reference the callers' variables, and those include the futures of
the failed records, which reference the error. Storing the error without its traceback avoids that reference
cycle.
"""

from streamlog.errors import StreamlogError


def drop_frames(error: BaseException) -> None:
    """Remove the tracebacks from an error and from all of its causes and contexts."""
    links = [error]
    for link in links:  # the list grows during the loop
        link.__traceback__ = None
        links += [
            linked
            for linked in (link.__cause__, link.__context__)
            if linked is not None and linked not in links
        ]


def fresh_copy[ErrorT: BaseException](error: ErrorT) -> ErrorT:
    """Return a copy of `error` to raise, so that the stored error does not acquire a traceback."""
    if not isinstance(error, StreamlogError):
        return error.with_traceback(None)
    copy = type(error).__new__(type(error))
    StreamlogError.__init__(copy, str(error), **error.facts)
    vars(copy).update(vars(error))
    if error.__cause__ is not None:
        copy.__cause__ = error.__cause__
    return copy


def indefinite_copy[ErrorT: BaseException](error: ErrorT) -> ErrorT:
    """Return a copy of an error which says that the write may have happened."""
    marked = fresh_copy(error)
    vars(marked)["indefinite"] = True
    return marked
