"""Convert states and partials between two versions of a step whose aggregates differ."""

import msgspec

from streamlog.streams.rows.typedefs import AggregateState


class Rearrangement(msgspec.Struct, frozen=True):
    """The position that each aggregate had in the earlier version. It is stored in the manifest."""

    sources: tuple[int | None, ...]
    """None stands for a new aggregate."""
    was_single: bool
    is_single: bool

    def __call__(self, state: AggregateState) -> AggregateState:
        """Return a state or partial of the earlier version in the current form. None stays None."""
        if state is None:
            return None
        old = [state] if self.was_single else state
        new = [None if source is None else old[source] for source in self.sources]
        return new[0] if self.is_single else new
