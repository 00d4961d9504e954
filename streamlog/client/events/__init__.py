"""Event stores: topics whose records are read by key, and appended only if the key has not changed."""
