"""Pull queries, which return a finite result from the current data."""
