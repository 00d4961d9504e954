"""The mechanisms that change the host process: its functions, signal handlers, collector, threads and allocator.

A change lasts only while it is needed, and is undone only if no other code has replaced it since.
"Effects on the process" in docs/deployment.md lists the changes, including those that cannot be undone.
"""
