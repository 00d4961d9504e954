"""Resolve placeholders in connector files, so that passwords can be stored elsewhere.

    ${env:DB_PASSWORD}              an environment variable
    ${file:/etc/db.properties:pw}   the property `pw` in a properties file
    ${directory:/run/secrets:pw}    the contents of the file /run/secrets/pw

Every resolved value is treated as a secret. Status output, logs and errors show the placeholder instead.

Modeled on Kafka's EnvVarConfigProvider, FileConfigProvider and DirectoryConfigProvider.
"""

import os
import re
from typing import Any, Final
from urllib.parse import quote

from streamlog.connectors.settings.properties import read_properties
from streamlog.errors import ConfigError
from streamlog.errors.redacting import hide
from streamlog.files import open_text

_PLACEHOLDER: Final = re.compile(r"\$\{(\w+):([^}]*)\}")
_IN_USER: Final = re.compile(r"\w://[^/?#\s]*$")
"""Matches the text before a URL's user name or password, in which `@`, `/` and so on must be escaped."""
ALLOWED: Final = "${env:NAME}, ${file:PATH:NAME}, ${directory:PATH:FILE}"


def filled(value: Any, where: str) -> Any:
    """Return a setting with its placeholders resolved, recursing into lists and dicts.

    Args:
        value: The setting.
        where: The file and connector name, for error messages.

    Raises:
        ConfigError: A placeholder cannot be resolved.
    """
    if isinstance(value, dict):
        return {name: filled(item, where) for name, item in value.items()}
    if isinstance(value, list):
        return [filled(item, where) for item in value]
    if not isinstance(value, str):
        return value

    def resolve(found: re.Match[str]) -> str:
        try:
            secret = _look_up(found[1], found[2])
        except (LookupError, OSError, UnicodeDecodeError) as error:
            why = f" ({error.strerror or error})" if isinstance(error, OSError) else ""
            raise ConfigError(f"{where}: {found[0]} cannot be resolved{why}", option=found[0]) from None
        hide(secret, found[0])
        before, after = value[: found.start()], value[found.end() :]
        if _IN_USER.search(_PLACEHOLDER.sub("", before)) and "@" in after:
            secret = quote(secret, safe="")
            hide(secret, found[0])
        return secret

    return _PLACEHOLDER.sub(resolve, value)


def _look_up(provider: str, what: str) -> str:
    """Return a placeholder's value. Raise `LookupError` or `OSError` if it is missing or unreadable."""
    path, _, name = what.rpartition(":")
    if provider == "env":
        return os.environ[what]
    if provider == "file":
        return read_properties(path)[name]
    if provider == "directory":
        if os.path.basename(name) != name:
            raise LookupError(name)
        with open_text(os.path.expanduser(os.path.join(path, name))) as file:
            return file.read().removesuffix("\n")
    raise ConfigError(f"${{{provider}:{what}}}: allowed: {ALLOWED}", option=provider)
