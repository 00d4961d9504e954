"""Replication between brokers: roles, follower fetches, ISR changes and requests that wait for followers."""
