"""The web console, which `Cluster.ui` and `streamlog ui` start.

    sampling/ --latest results--> views/ --templates/--> server --HTTP--> static/console.js
    browsing/ <--background jobs--+

Pages are rendered on the server, charts included. The script polls the current page and patches it in place.

Invariants:
 1. The console uses only the public API and `client.services.staleness`, so it works on every kind of cluster.
 2. Browsing joins no group, commits nothing and never takes ownership of a directory.
 3. `None` means unknown. It is displayed as a dash with the reason, never as zero.
 4. Markup is created only by templates, which escape every value.

Not implemented: users and roles, several clusters, ACLs, stored history and alerts.
"""
