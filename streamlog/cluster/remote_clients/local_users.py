"""Admit to a server without authentication only the users who may open the cluster's directory."""

from typing import Any

from streamlog.errors import ListenerError
from streamlog.runtime import INFO, WARNING, Logger
from streamlog.runtime.platform import IS_LINUX
from streamlog.runtime.platform.loopback_peers import can_name_peers, peer_user_id
from streamlog.storage.permissions import may_open


class LocalUsers:
    """The check of one server on a loopback address. On other systems than Linux, it admits everyone."""

    def __init__(self, location: str, server: str) -> None:
        """Create the check. Raise `ListenerError` if Linux cannot make it."""
        self._is_possible = can_name_peers()
        if IS_LINUX and not self._is_possible:
            raise ListenerError(
                f"{server} cannot find out which local user connects, because this system hides that; pass users= "
                "(--users FILE), or insecure=True (--insecure) to admit all local users"
            )
        self._location = location
        self._server = server
        self._refused: set[int | None] = set()

    def admits(self, own: tuple[Any, ...], peer: tuple[Any, ...]) -> bool:
        """Return whether to serve the connection between two addresses. The first refusal of each user is logged."""
        if not self._is_possible:
            return True
        user_id = peer_user_id(own, peer)
        if user_id is not None and may_open(self._location, user_id):
            return True
        if user_id not in self._refused:
            self._refused.add(user_id)
            Logger().log(
                INFO if user_id is None else WARNING,  # a check of the port may have disconnected already
                "%s refused a connection from user %s, who may not open %s; to admit other users, open the directory "
                "with unix_group=, or pass users= (--users FILE) or insecure=True (--insecure)",
                self._server,
                "(unknown)" if user_id is None else user_id,
                self._location,
            )
        return False
