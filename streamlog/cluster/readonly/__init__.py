"""Read-only access to a cluster directory, with or without an owner: reading, backup and verification.

The owner is the process that has the directory open for writing.
"""
