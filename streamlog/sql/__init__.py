"""Streaming SQL in the ksqlDB dialect, executed in process on the `streams` engine.

The lexer and parser turn SQL text into the syntax trees of `syntax.py`. Planning turns a statement into
either a Streams application or a direct read of topics and state stores.
"""
