"""The public import path of `salted`, which hashes a password for the listener's `users` option."""

from streamlog.wire.security.scram import salted

__all__ = ["salted"]
