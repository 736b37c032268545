"""Templates see the zero values of omitted fields, as Docker's do."""

import copy
import json
from collections.abc import Callable
from typing import Any

import pytest

from cli.swarmctl.output.template import _warn_of_missing_key, render
from cli.swarmctl.output.zero_values import with_zero_values
from integration.support.engine_types import Types
from tests.support.unix_api import UnixApi

SERVICE = {
    "ID": "s",
    "Spec": {"Labels": {"a": "b"}, "TaskTemplate": {"ContainerSpec": {}}, "UpdateConfig": {}},
    "Endpoint": {"Spec": {"Ports": [{"TargetPort": 80}]}},
}
TEMPLATES = {
    '[{{index $c.Labels "team"}}]': "[<no value>]",
    '[{{index $c.Sysctls "x"}}]': "[<no value>]",
    '{{eq (index .Spec.Labels "x") ""}} {{index .Spec.Labels "a"}}': "true b",
    '[{{index .PreviousSpec.Labels "x"}}]': "[<no value>]",
    '{{index .Spec.Labels "x"}} {{or (index .Spec.Labels "x") "unset"}}': "<no value> unset",
    '{{(index $c.Labels "x").Name}}': "<no value>",
    "{{$c.Labels.team}} {{$c.Unknown}} {{.UpdateStatus.State}}": "<no value> <no value> <no value>",
    "[{{$c.User}}] {{$c.TTY}} {{$c.Env}} {{$c.Labels}}": "[] false [] map[]",
    '{{printf "%d" .Spec.UpdateConfig.Delay}} {{lt $c.OomScoreAdj 1}}': "0 true",
    "{{range .Endpoint.Spec.Ports}}{{.PublishedPort}}{{end}}": "0",
    "{{json $c.Env}} {{json $c.Sysctls}} {{json $c.Labels}}": "null null {}",
    "{{json $c}}": '{"Labels":{},"OomScoreAdj":0}',
    '{{len $c.Args}}{{join $c.Args ","}}{{range $c.Mounts}}x{{else}} none{{end}}': "0 none",
}


@pytest.mark.parametrize("template", TEMPLATES)
def test_templates(api: UnixApi, run: Callable[..., Any], template: str) -> None:
    api.answer("GET /services/web", SERVICE)
    text = "{{$c := .Spec.TaskTemplate.ContainerSpec}}" + template
    _warn_of_missing_key.cache_clear()
    code, out, err = run("service", "inspect", "-f", text, "web", "web")
    assert (code, out) == (0, f"{TEMPLATES[template]}\n" * 2)
    prints_missing_key = "{{index" in template and "<no value>" in out
    assert len(err.splitlines()) == err.count("use {{or (index") == int(prints_missing_key)


def test_the_json_has_the_empty_fields_of_the_first_release(
    api: UnixApi, run: Callable[..., Any]
) -> None:
    api.answer("GET /tasks/t", {"ID": "t", "DesiredState": "running"})
    (task,) = json.loads(run("inspect", "--type", "task", "t")[1])
    assert task == {"ID": "t", "DesiredState": "running", "NetworksAttachments": []}


@pytest.mark.parametrize(
    ("item", "path", "expected"),
    [
        ({"Id": "c", "HostConfig": {"CapAdd": None}}, ".HostConfig.CapAdd", "[]"),
        ({"Id": "n", "IPAM": {"Options": None}}, ".IPAM.Options", "map[]"),
        ({"Mountpoint": "/v", "Options": None}, ".Options", "map[]"),
    ],
)
def test_a_null_list_or_map_is_empty_in_a_template_and_stays_null_in_json(
    item: dict[str, Any], path: str, expected: str
) -> None:
    template = "{{" + path + "}} {{json " + path + "}}"
    assert render(template, with_zero_values(item)) == f"{expected} null"


def test_the_response_is_not_modified() -> None:
    before = copy.deepcopy(SERVICE)
    assert with_zero_values(SERVICE) != before
    assert before == SERVICE


def test_a_missing_key_of_another_map_has_no_value() -> None:
    assert render('{{json (index . "81/tcp")}}', {"80/tcp": []}) == "null"


@pytest.mark.parametrize(
    ("name", "marker"),
    [
        ("Service", "Endpoint"),
        ("Task", "DesiredState"),
        ("Node", "Description"),
        ("Network", "IPAM"),
    ],
)
def test_every_field_that_docker_omits_has_a_zero_value(name: str, marker: str) -> None:
    paths = Types().omitted(name, innermost=True)
    assert paths
    for path in paths:
        *parents, field = path.replace("[]", "").replace("HealthCheck", "Healthcheck").split(".")
        value: dict[str, Any] = {}
        for parent in reversed(parents):
            value = {parent: value}
        item = with_zero_values({"ID": "x", marker: None} | value)
        assert render("{{." + ".".join([*parents, field]) + "}}", item) != "<no value>", path
