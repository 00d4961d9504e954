"""Mirroring of topics from one cluster to another."""
