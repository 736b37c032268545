import threading

from tests.support.privileges import needs_root
from worker.kernel.nft.sockets import OPENING, open_socket


@needs_root
def test_a_socket_is_opened_only_while_no_other_thread_looks_for_its_own() -> None:
    opened = threading.Event()

    def work() -> None:
        with open_socket() as kernel:
            assert kernel.getsockname()[0]
        opened.set()

    thread = threading.Thread(target=work)
    with OPENING:
        thread.start()
        assert not opened.wait(0.05)
    assert opened.wait(5)
    thread.join()
