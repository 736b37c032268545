"""The protocol between swarmd and the supervisor: verbs and versions. ``worker.shim.frames`` has the framing.

``attach`` turns its connection into a stream once it is answered: from then on both ends send ``(kind, content)``.
``spawn`` has a connection of its own, too: the process's descriptors come with the request, the answer is the pid, and
a second answer with the same number is the exit code. A client that closes the connection gets no exit code.
"""

PROTOCOL = 3
"""Grows when a frame's meaning changes; the client re-executes a supervisor that speaks another."""
HANDOVER = 2
"""Grows when what a supervisor hands to its successor changes: it becomes none that does not understand it."""
PROTOCOL_WITH_HANDOVER = 3
"""From here on a client says which handover the successor understands."""

GRACE_MS_MAX = 10 * 60 * 1000
"""Of a container when its host shuts down: none holds up the host for longer, whatever its stop timeout says."""

NAME = "supervisor"
"""In words, and of its socket, its log and so on below the exec root."""

GROUPS = "groups"
"""A directory below the exec root: which control groups are not right below the daemon's (``GroupNames``)."""

SUSPENDED = "etc/{}/suspended"
"""A file below the exec root, by container id. While it exists, the container is killed rather than thawed."""

START = "start"
SIGNAL = "signal"
KILL = "kill"
WAIT = "wait"
EXEC = "exec"
CLEANUP = "cleanup"
LEASE = "lease"
PAUSE = "pause"
RESUME = "resume"
LIMIT = "limit"
RUNNING = "running"
WITH_PIDS = "pids"
"""Asks ``RUNNING`` for the first processes too. A supervisor of 0.1.0 tells the containers only."""
ATTACH = "attach"
SPAWN = "spawn"
RESIZE = "resize"

STDOUT = 1
"""A piece of an attached container's output; of a terminal's, too."""
STDERR = 2
END = 3
"""No more output comes."""
INPUT = 4
"""A piece of input."""
INPUT_END = 5
"""No more input comes: the process reads its end."""
SIZE = 6
"""Rows and columns of the terminal."""
