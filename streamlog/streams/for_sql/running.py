"""The functions that run an application step by step, follow its progress, and reset or rebuild it."""

from streamlog.streams.running.writers import Committed, Writers, high_watermarks
lazy from streamlog.streams.conversion import Conversion, convert_state, is_converted
lazy from streamlog.streams.running.edit_lock import await_killed_rebuild, group_lock
lazy from streamlog.streams.running.engine import Engine
lazy from streamlog.streams.running.main_loop import opened, release_results, run, step
lazy from streamlog.streams.running.replay import REBUILD_SUFFIX
lazy from streamlog.streams.running.reset import (
    accept_finding,
    finish_interrupted_swap,
    has_replayable_input,
    has_unread_input,
    process_unread_input,
    rebuild,
    reset,
)
lazy from streamlog.streams.running.run_state import claimant, give_back, name_in_use, try_claim
lazy from streamlog.streams.running.topics import OUTPUT, all_partitions, widen_repartition
lazy from streamlog.streams.running.trial_run import has_missing_versions
lazy from streamlog.streams.running.views import StoreView
