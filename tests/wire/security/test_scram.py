"""SCRAM: the example exchanges from the RFCs, and invalid messages."""

import pytest

from streamlog.errors import SaslAuthenticationError
from streamlog.wire.security.scram import read_salted, salted
from tests.wire.security.scram_exchange import FIRST, SALT, proof, server

CHALLENGE = b"r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096"
FINAL = b"c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ="
SIGNED = b"v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4="


def test_example_exchange_from_rfc_7677() -> None:
    scram = server()
    assert scram.step(FIRST) == CHALLENGE
    assert scram.user is None
    assert scram.step(FINAL) == SIGNED
    assert scram.user == "user"
    assert "pencil" not in repr(scram)


def test_rfc_5802_exchange_with_sha_512() -> None:
    scram = server("SCRAM-SHA-512")
    challenge = scram.step(FIRST)
    assert scram.step(proof(FIRST, challenge, "pencil", "SCRAM-SHA-512")).startswith(b"v=")
    assert scram.user == "user"


@pytest.mark.parametrize(
    "first",
    [
        b"",
        b"\0user\0pencil",
        b"y,,n=user,r=abc",
        b"p=tls-unique,,n=user,r=abc",
        b"n,,n=,r=abc",
        b"n,,n=user,r=",
        b"n,,n=us=er,r=abc",
        b"n,,r=abc,n=user",
        b"n,a=admin,n=user,r=abc",
        b"n,,m=ext,n=user,r=abc",
        b"n,,n=\xff,r=abc",
    ],
)
def test_invalid_client_first_message_is_rejected(first: bytes) -> None:
    with pytest.raises(SaslAuthenticationError):
        server().step(first)


def test_user_name_may_contain_a_comma() -> None:
    scram = server()
    first = b"n,a=a=2Cb=3D,n=a=2Cb=3D,r=abc"
    challenge = scram.step(first)
    scram.step(proof(first, challenge, "pencil", "SCRAM-SHA-256"))
    assert scram.user == "a,b="


@pytest.mark.parametrize(
    "final",
    [
        b"",
        FIRST,
        FINAL[:-8] + b"AAAAAAA=",
        FINAL.replace(b"k0,p", b"k1,p"),  # the nonce of another exchange
        FINAL.split(b",p=")[0] + b",p=AAAA",
        FINAL.split(b",p=")[0] + b",p=A",
        FINAL + b",x=y",
    ],
)
def test_invalid_client_final_message_is_rejected(final: bytes) -> None:
    scram = server()
    scram.step(FIRST)
    with pytest.raises(SaslAuthenticationError):
        scram.step(final)
    assert scram.user is None


def test_stored_credential_format_matches_postgresql() -> None:
    # The example is from RFC 7677. PostgreSQL stores the same string for `pencil` with this salt.
    kept = salted("pencil", "SCRAM-SHA-256", SALT)
    text = (
        "SCRAM-SHA-256$4096:W22ZaJ0SNY7soEsUEjb6gQ==$WG5d8oPm3OtcPnkdi4Uo7BkeZkBFzpcXkuLmtbsT4qY=:"
        "wfPLwcE6nTWhTAmQ7tl2KeoiWGPlZqQxSrmfPwDl2dU="
    )
    assert kept.text() == text
    assert read_salted(text) == kept
    assert "W22Z" not in repr(kept)
    assert read_salted("secret") is None
    assert read_salted(text.replace("W22ZaJ0SNY7soEsUEjb6gQ==", "A")) is None
    assert read_salted(text.replace("256", "512")) is None
