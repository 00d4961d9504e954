"""Several processes on one directory (`shared=True`). See docs/internals/sharing.md.

The owner runs the brokers and a host. Every other process is a guest, which reads the stores itself and sends
its writes to the host over a link.

| Module | Purpose |
|---|---|
| `frames`, `terms` | the messages, and the options on which all processes must agree |
| `transport`, `sockets`, `memory` | connections: a Unix socket, or queues in a simulation |
| `server`, `handlers` | the thread on the socket, and requests that are relayed to other processes |
| `host`, `routing`, `commit_delay`, `calls`, `host_watches`, `departures` | the owner's side |
| `guest`, `link`, `lanes`, `guest_groups`, `guest_transactions`, `guest_watches` | a guest's side |
"""
