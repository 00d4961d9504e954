"""The `Console` class, which serves the pages of one cluster on 127.0.0.1."""

from collections.abc import Callable
from html import escape
from typing import Final, Self

from streamlog.errors import ConfigError
from streamlog.runtime.http_server import HttpServer, require
lazy from streamlog import Cluster
lazy from streamlog.ui.server import create_application
lazy from streamlog.ui.site import OpenForChanges, Site

FEATURE: Final = "the web console"
THREADS: Final = 8


class Console:
    """A running web console. `Cluster.ui` documents its arguments and methods."""

    def __init__(
        self,
        cluster: Cluster,
        location: str,
        *,
        port: int = 0,
        allow_changes: bool = False,
        allow_faults: bool = False,
        open_for_changes: OpenForChanges | None = None,
        on_close: Callable[[], object] | None = None,
    ) -> None:
        for option, value in (("allow_changes", allow_changes), ("allow_faults", allow_faults)):
            if not isinstance(value, bool):
                raise ConfigError(
                    f"invalid {option}={value!r}: expected True or False", option=option, value=value
                )
        require("flask", FEATURE, "ui")
        self.site = Site(
            cluster,
            location,
            allow_changes=allow_changes,
            allow_faults=allow_faults,
            open_for_changes=open_for_changes,
        )
        self._on_close = on_close
        self._is_closed = False
        application = create_application(self.site)
        self._server = HttpServer(application, port=port, feature=FEATURE, extra="ui", threads=THREADS)
        self.port = self._server.port
        self.url = f"{self._server.url}/?token={self.site.token}"
        try:
            self.site.sampler.start()
        except BaseException:
            self.close()
            raise

    def __repr__(self) -> str:
        return "<Console closed>" if self._is_closed else f"<Console {self.url}>"

    def _repr_html_(self) -> str | None:
        """Return a link for notebooks."""
        if self._is_closed:
            return None
        return f'<a href="{escape(self.url)}" target="_blank" rel="noreferrer">Open the streamlog console</a>'

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        self._is_closed = True
        self.site.close()
        self._server.close()
        if self._on_close is not None:
            self._on_close()
