"""The users of a listener and their secrets. Secrets are not exposed outside authentication.

    {"alice": "secret", "bob": "SCRAM-SHA-256$4096:..."}       a password, or the text from `scram.salted`

A users file has one `name:secret` line per user, and lines that start with # are comments. Only its owner may
have access to it. If the cluster stores a credential for a user (`ScramCredential`), it overrides the secret
that the listener was given.

To keep clients from discovering which names exist, an unknown name is checked against a dummy secret of the
same kind as the first user's. Users with a stored credential are an exception: a client can recognize them by
their iteration count, if it is not 4,096, and by the time that PLAIN takes.

A plain password is salted again for every SCRAM proof, which takes 2 ms. A salted secret costs nothing for
SCRAM but supports only one of the two SCRAM mechanisms, and takes 2 ms for PLAIN.
"""

import hmac
import os
import stat
from collections.abc import Callable, Mapping
from hashlib import sha256
from typing import Final

from streamlog.errors import ConfigError
from streamlog.runtime import platform
from streamlog.wire.security.scram import HASHES, ITERATIONS, Salted, read_salted, salted
lazy from streamlog.cluster.remote_clients.access_control import ScramCredential
lazy from streamlog.runtime import RandomSource

SALT_BYTES: Final = 16


class Users:
    """Verifies secrets in a time that does not depend on the user name."""

    def __init__(
        self,
        secrets: Mapping[str, str],
        rng: RandomSource,
        stored: Callable[[], Mapping[tuple[str, str], ScramCredential]] = dict,
    ) -> None:
        """Store the secrets. `stored` returns the cluster's current credentials by user and mechanism.

        Raises ConfigError for an invalid entry. The message never includes the secret.
        """
        self._stored = stored
        self._secrets: dict[str, str | Salted] = {}
        for name, secret in secrets.items():
            if not name or "\0" in name or not secret or "\0" in secret:
                raise ConfigError(
                    f"invalid entry {name!r} in users: the name and the secret must not be empty or contain NUL",
                    option="users",
                )
            self._secrets[name] = read_salted(secret) or secret
        self._key = rng.getrandbits(256).to_bytes(32, "big")
        unknown = self._key.hex()
        first = next(iter(self._secrets.values()), unknown)
        self._unknown: str | Salted = (
            salted(unknown, first.mechanism, self._key[:SALT_BYTES], first.iterations)
            if isinstance(first, Salted)
            else unknown
        )

    def __repr__(self) -> str:
        return f"<{len(self._secrets)} users>"

    @property
    def mechanisms(self) -> list[str]:
        """The SASL mechanisms that at least one user can authenticate with."""
        kinds = {
            secret.mechanism if isinstance(secret, Salted) else None for secret in self._secrets.values()
        }
        kinds.update(mechanism for _, mechanism in self._stored())
        return ["PLAIN", *(name for name in HASHES if None in kinds or name in kinds)]

    def _find(self, name: str, mechanism: str = "") -> str | Salted | None:
        """Return a user's secret, preferring the given mechanism, or None if the user is unknown."""
        stored = self._stored()
        for candidate in (mechanism, *HASHES) if stored else ():
            found = stored.get((name, candidate))
            if found is not None:
                return Salted(candidate, found.iterations, found.salt, found.stored_key, found.server_key)
        return self._secrets.get(name)

    def accepts(self, name: str, password: str) -> bool:
        """Return whether the password is correct for the user."""
        known = self._find(name)
        secret = known or self._unknown
        if isinstance(secret, Salted):
            given = salted(password, secret.mechanism, secret.salt, secret.iterations).stored_key
            return hmac.compare_digest(given, secret.stored_key) and known is not None
        digests = (sha256(self._key + text.encode()).digest() for text in (password, secret))
        return hmac.compare_digest(*digests) and known is not None

    def salt_of(self, name: str, mechanism: str) -> tuple[bytes, int]:
        """Return the salt and iteration count for a SCRAM challenge, even for an unknown user."""
        known = self._find(name, mechanism)
        secret = known or self._unknown
        if isinstance(secret, Salted):
            if known is not None and secret.mechanism == mechanism:
                return secret.salt, secret.iterations
            return self._salt(name, mechanism), secret.iterations
        return self._salt(name, mechanism), ITERATIONS

    def find(self, name: str, mechanism: str) -> Salted:
        """Return the credential that verifies a user's proof. For an unknown user, no proof matches it."""
        secret = self._find(name, mechanism) or self._unknown
        if isinstance(secret, Salted):
            return secret if secret.mechanism == mechanism else salted(self._key.hex(), mechanism, b"-", 1)
        return salted(secret, mechanism, *self.salt_of(name, mechanism))

    def _salt(self, name: str, mechanism: str) -> bytes:
        return hmac.digest(self._key, f"{mechanism} {name}".encode(), "sha256")[:SALT_BYTES]


def read_users(path: str) -> dict[str, str]:
    """Read a users file. Raise ConfigError if it is invalid; the message never includes a secret."""
    try:
        with open(path, encoding="utf-8") as file:
            mode = stat.S_IMODE(os.fstat(file.fileno()).st_mode)
            if not platform.IS_WINDOWS and mode & 0o077:
                raise ConfigError(
                    f"{path} contains passwords but is accessible to other users (mode {mode:o}); run chmod 600 {path}",
                    option="users",
                )
            lines = file.read().splitlines()
    except (OSError, UnicodeDecodeError) as error:
        raise ConfigError(f"cannot read the users file {path}: {error}", option="users") from error
    users: dict[str, str] = {}
    for number, line in enumerate(lines, 1):
        if not line.strip() or line.startswith("#"):
            continue
        name, colon, secret = line.partition(":")
        if not (name and colon and secret) or name in users:
            raise ConfigError(
                f"invalid or duplicate user on line {number} of {path}: expected one name:secret per line",
                option="users",
            )
        users[name] = secret
    return users
