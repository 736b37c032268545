"""Reads a host's clocks for the leader, which keeps swarm time by them."""

from common.model.swarm_time import ClockReading
from common.system.clock import BootClock, Clock


def read_clocks(wall: Clock, boot: BootClock) -> ClockReading:
    """Both at one moment."""
    return ClockReading(
        boot_id=boot.boot_id(), boot_seconds=boot.seconds(), wall_seconds=wall.now()
    )
