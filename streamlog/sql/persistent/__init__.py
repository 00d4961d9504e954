"""Persistent and push queries, which run as `streams` applications, and the catalogue that records them."""
