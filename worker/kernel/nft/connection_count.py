"""Finds out whether nftables can count connections, which takes the kernel module ``nft_connlimit``."""

import logging
from contextlib import closing
from functools import cache

from common.errors import SwarmdError
from worker.kernel.namespaces import in_temporary_network_namespace
from worker.kernel.nft.nftables import TABLE, Netfilter

log = logging.getLogger(__name__)


@cache
def can_count_connections() -> bool:
    """Tries a rule once."""
    try:
        with in_temporary_network_namespace(), closing(Netfilter()) as netfilter:
            netfilter.run(f"table {TABLE} {{ chain test {{ ct count 1; }}; }}")
    except (SwarmdError, OSError) as error:
        log.warning("only routes prefer nearby tasks: cannot use nft_connlimit: %s", error)
        return False
    return True
