"""LMDB storage: layouts, the environment, logs and the log cleaner. The broker's rules are in `core`."""
