"""A client's listeners must be unreachable before the garbage collector tears them down."""

import gc

from streamlog.client.lifeline import Lifeline


def test_link_is_dead_when_a_lifeline_in_a_cycle_reports_that_it_was_dropped():
    targets = []
    gc.collect()
    gc.disable()  # keeps the lifeline first in the collector's list, so it is cleared while still referenced
    try:
        lifeline = Lifeline()
        link = lifeline._link
        lifeline.on_dropped = lambda: targets.append(link.target() is None)
        cycle = [lifeline]
        cycle.append(cycle)
        del lifeline, cycle
        gc.collect()
    finally:
        gc.enable()
    assert targets == [True]
