"""The concurrency model of a broker: pending requests, the turns that process them, and notifications.

A turn is one round in which a broker processes its queued requests in one LMDB transaction.
"""
