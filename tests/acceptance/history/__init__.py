"""A history check in the manner of Jepsen's Kafka workload, with real threads, real time and SIGKILL.

    python -m tests.acceptance.history --seconds 120 --seed 7

A child process runs producers, transactions, consumers, a consumer group and an exactly-once copier while brokers fail,
and records every result. It is killed after a few seconds, and the next one continues in the same directory. At the end
the recorded history is compared with the log. The check uses only the public API and nothing from `streamlog.testing`.

    events    the history file
    workload  the clients
    faults    the broker and network failures
    child     the entry point of the child processes
    rules     the comparison of a history with the final log
    trial     starting and killing the children
"""
