"""A port without a published number has no ``PublishedPort`` in the spec, as in Docker."""

from cli.swarmctl.compose.plan import comparable


def test_a_dynamic_port_is_rendered_and_compared_without_a_published_port() -> None:
    port = {"Protocol": "tcp", "TargetPort": 80, "PublishMode": "host"}
    spec = {
        "Name": "web",
        "TaskTemplate": {"ContainerSpec": {"Image": "web:1"}},
        "EndpointSpec": {"Ports": [{**port, "PublishedPort": 0}]},
    }
    assert comparable(spec, {})["EndpointSpec"]["Ports"] == {"[80/tcp/0]": port}
