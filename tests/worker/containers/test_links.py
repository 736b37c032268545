"""What a container hears of those that it has links to."""

from dataclasses import replace

from tests.support.machine import plain
from worker.containers.links import link_hosts, with_linked
from worker.containers.record import Container, ContainerState, HostOptions
from worker.network.attachment import Attachment
from worker.network.builtin import BRIDGE_ID


def container(name: str, place: Attachment, *env: str, exposed: tuple[str, ...] = ()) -> Container:
    config = replace(plain(), name=name, host=HostOptions(exposed_ports=exposed))
    return Container(
        id=name * 32, config=config, image_id="", created_at=1.0, env=env, attachments=(place,)
    )


def on(network_id: str = BRIDGE_ID, address: str = "172.17.0.2", **links: str) -> Attachment:
    return Attachment(network_id=network_id, address=address, links=links)


DB = container("db", on(), "PASSWORD=x", exposed=("53/udp", "6380/tcp", "6379/tcp"))


def test_where_it_is_and_nothing_that_is_its_own() -> None:
    web = container("web", on(my_db="id", gone="other"), "MY_DB_PORT_53_UDP_PORT=mine", "A=b")
    attributes = with_linked(web, {"id": DB}.get)
    assert attributes[-2:] == ("MY_DB_PORT_53_UDP_PORT=mine", "A=b")
    assert attributes[:-2] == (
        "MY_DB_NAME=/web/my_db",
        "MY_DB_PORT=tcp://172.17.0.2:6379",
        "MY_DB_PORT_6379_TCP=tcp://172.17.0.2:6379",
        "MY_DB_PORT_6379_TCP_ADDR=172.17.0.2",
        "MY_DB_PORT_6379_TCP_PORT=6379",
        "MY_DB_PORT_6379_TCP_PROTO=tcp",
        "MY_DB_PORT_6380_TCP=tcp://172.17.0.2:6380",
        "MY_DB_PORT_6380_TCP_ADDR=172.17.0.2",
        "MY_DB_PORT_6380_TCP_PORT=6380",
        "MY_DB_PORT_6380_TCP_PROTO=tcp",
        "MY_DB_PORT_53_UDP=udp://172.17.0.2:53",
        "MY_DB_PORT_53_UDP_ADDR=172.17.0.2",
        "MY_DB_PORT_53_UDP_PROTO=udp",
    )


def test_nothing_is_said_of_networks_with_names_nor_of_one_that_is_elsewhere() -> None:
    assert with_linked(container("web", on("app", db="id"), "A=b"), {"id": DB}.get) == ("A=b",)
    away = replace(DB, attachments=(on("app"),))
    assert with_linked(container("web", on(db="id")), {"id": away}.get) == ()


def test_hosts_has_valid_names_of_running_targets_on_the_default_bridge() -> None:
    running = replace(DB, state=ContainerState.RUNNING)
    networks = [on(database="id", db="id", **{"a\nb": "id"}), on("app", other="id")]
    assert link_hosts(networks, {"id": running}.get) == "172.17.0.2\tdatabase dbdbdbdbdbdb db\n"
    assert link_hosts(networks, {"id": DB}.get) == ""
