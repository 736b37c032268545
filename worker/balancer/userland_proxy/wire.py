"""The protocol between swarmd and the userland proxy, in the frames of ``worker.shim.frames``."""

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    Key = tuple[str, int, str]
    """Of a port: protocol, number, and the host's address, "" for all of them."""
    Backend = tuple[str, int]
    """Address and port."""
    Led = tuple[Sequence[Backend], Sequence[Backend], bool, bool]
    """Backends, lost backends, whether to send a PROXY protocol header, whether clients stay with one backend."""
    Table = Mapping[Key, Led]
    Refused = dict[Key, int]
    """Ports that cannot be had, and the number of the operating system's error."""

NAME = "doorkeeper"
"""The name of its socket and log below the exec root; released versions use it."""
TITLE = "userland proxy"
PROTOCOL = 2
"""Grows when a frame's meaning changes."""
HANDOVER = 2
"""Increased when the state for a successor changes: a proxy refuses to become a program that cannot read its state.
Older states can be read."""

HOLD = "hold"
"""Binds ports that are not bound yet; returns ``Refused``."""
LEAD = "lead"
"""Sets the whole ``Table``: backends for new connections; connections to lost backends are reset, other ports released.
Returns ``Refused``."""
CHANGE = "change"
"""Two parts: the part of the ``Table`` that is new or has changed, and the keys of ports to release. Returns
``Refused``."""
SUSPECT = "suspect"
"""Backends that may be alive though the next table lacks them: existing UDP flows to them are kept."""
LIVE = "live"
"""Returns the number of open connections to these backends."""

KEEP_NAMES = "keep names"
"""Registers the DNS sockets of a container, by its id, with two descriptors: UDP and TCP. The client reads from them
until it disconnects; then the proxy does."""
LEAVE_NAMES = "leave names"
"""Container, answers by question, and questions that have none yet: for the time in which the client is away."""
TAKE_NAMES = "take names"
"""Returns the sockets of a container with the content of ``LEAVE_NAMES`` and the queries that wait by now; None if
there are none."""
DROP_NAMES = "drop names"
"""Of these containers: their sockets are closed."""
LIST_NAMES = "list names"
"""Returns the ids of the containers whose sockets it has."""
