"""The runtime shared by all connectors: threads, positions, retries and rejected records."""
