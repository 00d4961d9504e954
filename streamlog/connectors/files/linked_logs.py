"""Keep track of the logs that a source reaches through symbolic links.

    containers/web.log -> pods/web/0.log     the target is rotated, as on Kubernetes
    app.log -> app-2026-01-05.log            the link is pointed to a new file, as by cronolog

A log is known by its target's path, so that its rotated files are found as if that path had been given. Once the
link leads elsewhere, the log counts as a rotated file of the link. Its records always name the link.
"""

import os

from streamlog.connectors.files.file_identity import Log, Logs
from streamlog.connectors.files.file_listing import Listing


def follow_links(listing: Listing, logs: Logs) -> None:
    """Update the paths of the logs whose links have changed. Call this before the files of a scan are identified."""
    for number, log in logs.by_number.items():
        if (listing.targets or log.link) and not log.is_gone:
            paths = _current_paths(log, listing)
            if paths != (log.path, log.name, log.link):
                log.path, log.name, log.link = paths
                logs.edit(number)


def _current_paths(log: Log, listing: Listing) -> tuple[str, str, str]:
    """Return the `path`, `name` and `link` that a log should have."""
    for name in (log.path, log.name):
        if name in listing.links:
            return log.path, name, listing.links[name]
    if not log.link or log.name in listing:
        return log.path, log.name, ""
    is_excluded = log.link not in listing.targets and log.link not in listing and os.path.lexists(log.link)
    return log.path, log.name if is_excluded else log.link, log.link
