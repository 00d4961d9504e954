"""Compaction between the steps of a comparison, which must not change any result."""


def clean_for_most_seeds(cluster, seed):
    """Compact all topics. Every fifth seed keeps its records, so that queries also meet replaced rows."""
    if seed % 5:
        cluster.clean()
