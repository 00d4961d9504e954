"""Find a single flipped bit with a CRC-32C, which tells damage from a write that was torn by a power loss.

Source: Ross Williams, "A Painless Guide to CRC Error Detection Algorithms". A CRC is linear, so the difference
between the stored and the computed CRC depends only on the position of the wrong bit.
"""

from typing import Final

from google_crc32c import value as crc32c

_POLYNOMIAL: Final = 0x82F63B78


def corrected(data: bytes, crc: int) -> bytes | None:
    """Return the data that matches `crc` if at most one bit of either has flipped, and otherwise None."""
    difference: int = crc32c(data) ^ crc
    if difference.bit_count() <= 1:
        return data
    undo = _undo_table()
    for index in reversed(range(len(data))):
        difference = (difference << 8 & 0xFFFFFFFF) ^ undo[difference >> 24]
        if difference < 256 and difference.bit_count() == 1:
            return data[:index] + bytes([data[index] ^ difference]) + data[index + 1 :]
    return None


def _undo_table() -> list[int]:
    """Return the table that runs the CRC's register backwards by one byte, indexed by its highest byte."""
    table = [0] * 256
    for byte in range(256):
        register = byte
        for _ in range(8):
            register = register >> 1 ^ (_POLYNOMIAL if register & 1 else 0)
        table[register >> 24] = register << 8 & 0xFFFFFFFF | byte
    return table
