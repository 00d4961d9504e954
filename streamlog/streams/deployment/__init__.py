"""Decide whether a program can resume from what its earlier versions have stored.

    program --parts--+
    manifest --------+--> comparison --> Plan: findings that are safe, or that refuse the start
    topics, offsets -+

The rule: after any change to the program, its inputs or its committed offsets, an application either computes the
right result or refuses to run and says what to do. `running/reset.py` rebuilds stores.
"""
