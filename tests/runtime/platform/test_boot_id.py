"""The boot ID, by which a state store tells a killed process from a restarted machine."""

import ctypes
from types import SimpleNamespace

import pytest

from streamlog.runtime import platform

pytestmark = pytest.mark.posix("a boot ID from the kernel")


def test_this_system_has_one():
    assert platform.boot_id() == platform.boot_id() != ""


@pytest.mark.parametrize("expected", ["0A1B2C3D-0000-4000-8000-123456789ABC", ""])
def test_macos_reads_it_with_sysctl(monkeypatch, expected):
    address, size_t = ctypes.c_void_p, ctypes.c_size_t

    @ctypes.CFUNCTYPE(ctypes.c_int, ctypes.c_char_p, address, ctypes.POINTER(size_t), address, size_t)
    def sysctlbyname(name, value, size, new_value, new_size):
        if name != b"kern.bootsessionuuid" or new_value or not 0 < len(expected) < size[0]:
            return -1
        ctypes.memmove(value, expected.encode(), len(expected) + 1)
        return 0

    monkeypatch.setattr(platform.posix, "sys", SimpleNamespace(platform="darwin"))
    monkeypatch.setattr(ctypes, "CDLL", lambda name: SimpleNamespace(sysctlbyname=sysctlbyname))
    assert platform.boot_id() == expected
