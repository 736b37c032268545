"""Runs swarmd as on a host that was booted with ``ipv6.disable=1``: the kernel refuses all sockets of IPv6."""

import ctypes
import errno
import socket

from cli.swarmd.main import main

ALLOW, ERRNO = 0x7FFF0000, 0x00050000
EQUAL = 4
MAY_GAIN_PRIVILEGES = 3


class Comparison(ctypes.Structure):
    """struct scmp_arg_cmp of libseccomp."""

    _fields_ = (
        ("argument", ctypes.c_uint),
        ("operation", ctypes.c_int),
        ("value", ctypes.c_uint64),
        ("mask", ctypes.c_uint64),
    )


def refuse_ipv6() -> None:
    """For this process and all that it starts."""
    library = ctypes.CDLL("libseccomp.so.2")
    library.seccomp_init.restype = ctypes.c_void_p
    rules = ctypes.c_void_p(library.seccomp_init(ALLOW))
    family = Comparison(0, EQUAL, socket.AF_INET6, 0)
    call = library.seccomp_syscall_resolve_name(b"socket")
    action = ctypes.c_uint(ERRNO | errno.EAFNOSUPPORT)
    done = (
        library.seccomp_attr_set(rules, MAY_GAIN_PRIVILEGES, ctypes.c_uint(0)),
        library.seccomp_rule_add_array(rules, action, call, 1, ctypes.byref(family)),
        library.seccomp_load(rules),
    )
    assert not any(done), f"libseccomp refused: {done}"


if __name__ == "__main__":
    refuse_ipv6()
    main()
