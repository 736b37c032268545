"""The labels of routes in compose files."""

from cli.swarmctl.compose.ordering import protected_routes

BASE = """
services:
  base:
    image: web:1
    deploy:
      labels:
        - swarmd.route=a.test:80
        - swarmd.route=a.test/admin:80
        - swarmd.route.allow.a.test/admin=::1
        - swarmd.route.allow.a.test/admin=::2
  web:
    extends: base
    deploy: {labels: {swarmd.route: "b.test/admin:80 a.test/admin:80"}}
"""


def test_a_list_adds_routes_and_a_service_that_extends_it_replaces_them(folder):
    project = folder.load(BASE)
    routes = {
        name: one["deploy"]["labels"]["swarmd.route"] for name, one in project.services.items()
    }
    assert routes == {"base": "a.test:80,a.test/admin:80", "web": "b.test/admin:80 a.test/admin:80"}
    (warning,) = project.warnings
    assert "only its last value applies: '::2'" in str(warning)
    assert protected_routes(project) == ("a.test/admin",)


def test_a_deploy_warns_when_it_can_announce_no_further_path(folder, monkeypatch, capsys):
    project = folder.load(BASE)
    protected_routes(project)
    assert not capsys.readouterr().err
    monkeypatch.setattr("cli.swarmctl.compose.ordering.PROTECTED_NAMES_MAX", 1)
    protected_routes(project)
    assert "may serve those after a.test/admin" in capsys.readouterr().err


def test_a_yaml_list_gets_the_advice_for_its_label(folder):
    labels = "{swarmd.route: [a.test:80, b.test:80], swarmd.route.headers: ['A: b'], other: [a]}"
    other, routes, headers = folder.faults(
        f"services: {{web: {{image: web:1, deploy: {{labels: {labels}}}}}}}"
    )
    assert "separate the items with commas" in routes
    assert "a line for each header" in headers
    assert "put the value in quotes" in other


def test_headers_as_a_yaml_mapping_get_the_same_advice(folder):
    web = "{image: web:1, deploy: {labels: {swarmd.route.headers: {A: b}}}}"
    (fault,) = folder.faults(f"services: {{web: {web}}}")
    assert "a line for each header" in fault
