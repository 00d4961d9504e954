"""Storage for sinks that write whole files: a local directory or an S3-compatible bucket.

    lake/
    s3://bucket/orders
    s3://KEY:SECRET@bucket/orders?endpoint_override=127.0.0.1:9000&scheme=http

Files appear atomically. In a directory, a file is written under a temporary name and then renamed; an object
store exposes only complete objects. Credentials, region and endpoint come from the URL or from the standard
AWS configuration.

Source: pyarrow's S3FileSystem, whose `from_uri` defines the URL syntax.
"""

import os
import re
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any, Final, Protocol
from urllib.parse import urlencode

from streamlog.connectors.running.extras import library
from streamlog.errors import ConnectorError
from streamlog.errors.redacting import without_passwords
from streamlog.files import FilePath, local_path
from streamlog.runtime import platform

S3: Final = "s3://"
PLACES: Final = "a local path, s3://BUCKET/NAME"
DRAFT: Final = ".new"
_SETUP_ERROR: Final = re.compile(
    r"ACCESS_?DENIED|INVALID_?ACCESS_?KEY_?ID|SIGNATURE_?DOES_?NOT_?MATCH|NO_?SUCH_?BUCKET|HTTP status 40[13]"
    r"|AuthorizationHeaderMalformed|PermanentRedirect|Bucket '.*' not found",
    re.IGNORECASE,
)
"""Matches the S3 errors that a retry cannot fix. pyarrow raises a plain `OSError` for all errors."""


class Store(Protocol):
    """A collection of files addressed by relative names such as `day=2026-12-24/orders.parquet`."""

    def put(self, name: str, content: bytes) -> None:
        """Create or replace a file."""

    def get(self, name: str) -> bytes | None:
        """Return a file's content, or `None` if it does not exist."""

    def delete(self, name: str) -> None:
        """Delete a file if it exists."""

    def names(self, folder: str) -> list[str]:
        """Return the names of all files in a directory."""

    def walk(self) -> list[str]:
        """Return the names of all files, including those in subdirectories."""


def store_at(place: FilePath) -> Store:
    """Return the store for a directory path or S3 URL. It is not accessed until first use.

    Raises:
        ConfigError: `place` is a URL with another scheme.
    """
    name = os.fspath(place)
    return (
        Bucket(name) if name.startswith(S3) else Folder(os.path.expanduser(local_path(name, "place", PLACES)))
    )


class Folder:
    """A local directory, which is created if it does not exist."""

    def __init__(self, path: str) -> None:
        self._path = path

    def __repr__(self) -> str:
        return self._path

    def put(self, name: str, content: bytes) -> None:
        path = os.path.join(self._path, name)
        draft = self._draft(path)
        folder = os.path.dirname(path)
        os.makedirs(folder, exist_ok=True)
        with open(draft, "wb") as file:
            file.write(content)
            file.flush()
            os.fsync(file.fileno())
        platform.replace(draft, path)
        platform.sync_directory(folder)  # otherwise a position could survive a power loss without its records

    def get(self, name: str) -> bytes | None:
        try:
            with open(os.path.join(self._path, name), "rb") as file:
                return file.read()
        except FileNotFoundError:
            return None

    def delete(self, name: str) -> None:
        path = os.path.join(self._path, name)
        for candidate in (path, self._draft(path)):
            with suppress(FileNotFoundError):
                os.unlink(candidate)

    def names(self, folder: str) -> list[str]:
        try:
            found = os.listdir(os.path.join(self._path, folder))
        except FileNotFoundError:
            return []
        return [f"{folder}/{name}" for name in found if not name.endswith(DRAFT)]

    def walk(self) -> list[str]:
        return [
            os.path.relpath(os.path.join(folder, name), self._path).replace(os.sep, "/")
            for folder, _, names in os.walk(self._path)
            for name in names
            if not name.endswith(DRAFT)
        ]

    def _draft(self, path: str) -> str:
        """Return a hidden temporary path, so that readers never see a partial file."""
        folder, name = os.path.split(path)
        return os.path.join(folder, f".{name}{DRAFT}")


class Bucket:
    """An S3 bucket, or a prefix within one."""

    def __init__(self, url: str) -> None:
        self._fs = library("pyarrow.fs", "connectors to object stores need pyarrow", "arrow", "place")
        self._url = url
        self._opened: tuple[Any, str] | None = None

    def __repr__(self) -> str:
        return re.sub(r"//[^/]*@", "//", self._url).partition("?")[0]

    @contextmanager
    def _at(self, name: str) -> Iterator[tuple[Any, str]]:
        """Yield the client and a file's full path. The first call may query the store for its region.

        Raises:
            ConnectorError: The store rejects the credentials, or the bucket does not exist.
        """
        try:
            if self._opened is None:
                self._opened = self._fs.FileSystem.from_uri(_with_endpoint(self._url))
            client, base = self._opened
            yield client, f"{base.rstrip('/')}/{name}"
        except OSError as error:
            if not _SETUP_ERROR.search(str(error)):
                raise
            message = f"{self}: check the credentials, region and bucket name: {error}"
            raise ConnectorError(without_passwords(message)) from None

    def put(self, name: str, content: bytes) -> None:
        with self._at(name) as (client, path), client.open_output_stream(path) as file:
            file.write(content)

    def get(self, name: str) -> bytes | None:
        with self._at(name) as (client, path):
            try:
                with client.open_input_stream(path) as file:
                    return bytes(file.read())
            except FileNotFoundError:
                return None

    def delete(self, name: str) -> None:
        with self._at(name) as (client, path), suppress(FileNotFoundError):
            client.delete_file(path)

    def names(self, folder: str) -> list[str]:
        with self._at(folder) as (client, path):
            found = client.get_file_info(self._fs.FileSelector(path, allow_not_found=True))
        return [f"{folder}/{info.base_name}" for info in found if info.is_file]

    def walk(self) -> list[str]:
        with self._at("") as (client, path):
            selector = self._fs.FileSelector(path.rstrip("/"), allow_not_found=True, recursive=True)
            return [info.path.removeprefix(path) for info in client.get_file_info(selector) if info.is_file]


def _with_endpoint(url: str) -> str:
    """Add the endpoint from the environment to the URL. Otherwise pyarrow would send credentials to AWS."""
    endpoint = os.environ.get("AWS_ENDPOINT_URL_S3") or os.environ.get("AWS_ENDPOINT_URL")
    if not endpoint or "endpoint_override=" in url:
        return url
    scheme, _, host = endpoint.rpartition("://")
    query = urlencode({"scheme": scheme or "https", "endpoint_override": host.rstrip("/")})
    return f"{url}{'&' if '?' in url else '?'}{query}"
