"""The SASL state machine of a connection, tested without a socket."""

import random

import pytest

from streamlog.errors import IllegalSaslStateError, SaslAuthenticationError, UnsupportedSaslMechanismError
from streamlog.wire.security.sasl import Authentication
from streamlog.wire.security.users import Users
from tests.wire.security.scram_exchange import proof

FETCH, HANDSHAKE, VERSIONS, AUTHENTICATE = 1, 17, 18, 36
MECHANISMS = ["PLAIN", "SCRAM-SHA-256"]


def authentication() -> Authentication:
    return Authentication(
        Users({"alice": "secret", "tim": "tanstaaftanstaaf"}, random.Random(1)), MECHANISMS, lambda: "nonce"
    )


def test_authentication_must_come_first_and_happens_only_once() -> None:
    mine = authentication()
    for api_key in (HANDSHAKE, VERSIONS, AUTHENTICATE):
        mine.admit(api_key)
    with pytest.raises(IllegalSaslStateError, match=r"Fetch request before authentication.*=SASL_PLAINTEXT"):
        mine.admit(FETCH)
    with pytest.raises(IllegalSaslStateError):
        mine.step(b"\0alice\0secret")
    with pytest.raises(UnsupportedSaslMechanismError, match="PLAIN, SCRAM-SHA-256"):
        mine.choose("plain")
    mine.choose("PLAIN")
    with pytest.raises(IllegalSaslStateError):
        mine.choose("SCRAM-SHA-256")
    assert mine.step(b"\0alice\0secret") == b""
    assert (mine.principal, mine.is_done) == ("User:alice", True)
    mine.admit(FETCH)
    with pytest.raises(IllegalSaslStateError):
        mine.step(b"\0tim\0tanstaaftanstaaf")
    assert "secret" not in repr(mine)


def test_plain_example_from_rfc_4616() -> None:
    mine = authentication()
    mine.choose("PLAIN")
    mine.step(b"\0tim\0tanstaaftanstaaf")
    assert mine.principal == "User:tim"


@pytest.mark.parametrize(
    "token",
    [
        b"",
        b"alice\0secret",
        b"\0alice\0secret\0",
        b"\0alice\0\xff",
        b"tim\0alice\0secret",
        b"\0alice\0wrong",
        b"\0nobody\0secret",
    ],
)
def test_failed_authentication_cannot_be_retried(token: bytes) -> None:
    mine = authentication()
    mine.choose("PLAIN")
    with pytest.raises(SaslAuthenticationError):
        mine.step(token)
    with pytest.raises(IllegalSaslStateError):
        mine.admit(AUTHENTICATE)


def test_wrong_password_and_unknown_user_give_the_same_error() -> None:
    messages = []
    for mechanism in MECHANISMS:
        for name, password in ((b"alice", "wrong"), (b"nobody", "secret")):
            mine = authentication()
            mine.choose(mechanism)
            with pytest.raises(SaslAuthenticationError) as caught:
                if mechanism == "PLAIN":
                    mine.step(b"\0" + name + b"\0" + password.encode())
                first = b"n,,n=" + name + b",r=abc"
                mine.step(proof(first, mine.step(first), password, mechanism))
            messages.append(str(caught.value))
    assert len(set(messages)) == 1
