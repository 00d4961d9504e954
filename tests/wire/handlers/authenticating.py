"""Users, and the SASL exchange that authenticates a connection."""

from tests.wire.wire_client import WireClient

USERS = {"alice": "secret"}


def authenticate(client: WireClient, user: str = "alice", password: str = "secret", version: int = 2) -> int:
    """Authenticate with PLAIN and return the error code."""
    client.call("SaslHandshake", 1, mechanism="PLAIN")
    token = f"\0{user}\0{password}".encode()
    code: int = client.call("SaslAuthenticate", version, auth_bytes=token)["error_code"]
    return code
