"""Scheduled jobs: records that wait in a compacted topic until a transaction moves them to their own topic."""
