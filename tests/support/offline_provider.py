"""Runs lexicon's process with all its connections led to one port of loopback. Arguments: the program and the port."""

import runpy
import socket
import sys

program, port = sys.argv[1], int(sys.argv[2])


def to_loopback(host, wanted, *_, **__):
    address = "127.0.0.1", wanted if host == "127.0.0.1" else port
    return [(socket.AF_INET, socket.SOCK_STREAM, socket.IPPROTO_TCP, "", address)]


socket.getaddrinfo = to_loopback
runpy.run_path(program, run_name="__main__")
