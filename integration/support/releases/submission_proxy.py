"""A proxy for swarmd's socket that holds back the submission of a release, or the response to it."""

import contextlib
import re
import select
import socket
import socketserver
import threading
from collections.abc import Iterator
from pathlib import Path

from typing_extensions import override

IDLE_SECONDS_MAX = 90
_SUBMISSION = re.compile(rb"POST \S*/swarmd/releases/\w+/apply")


class SubmissionProxy(socketserver.ThreadingUnixStreamServer):
    """Holds the first submission until ``resume``, and passes everything else."""

    daemon_threads = True

    def __init__(self, path: Path, upstream: str, *, holds_response: bool) -> None:
        super().__init__(str(path), socketserver.BaseRequestHandler)
        self.url, self._upstream = f"unix://{path}", upstream.removeprefix("unix://")
        self._holds_response, self._drops = holds_response, True
        self._resumed = threading.Event()
        self.has_held = False

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        threading.Thread(target=self.serve_forever, args=(0.05,)).start()
        try:
            yield
        finally:
            self._resumed.set()
            self.shutdown()
            self.server_close()

    def resume(self, *, drops: bool) -> None:
        """Delivers what it holds, or closes that connection instead."""
        self._drops = drops
        self._resumed.set()

    @override
    def finish_request(self, request, client_address) -> None:
        # Tests kill both ends; the other end then sees a closed connection.
        with socket.socket(socket.AF_UNIX) as server, contextlib.suppress(ConnectionError):
            server.connect(self._upstream)
            peers, held = {request: server, server: request}, None
            while readable := select.select(list(peers), [], [], IDLE_SECONDS_MAX)[0]:
                source = readable[0]
                if not (data := source.recv(1 << 16)):
                    return
                if _SUBMISSION.match(data):
                    held = server if self._holds_response else request
                if source is held and not self.has_held:
                    self.has_held = True
                    self._resumed.wait()
                    if self._drops:
                        return
                peers[source].sendall(data)
