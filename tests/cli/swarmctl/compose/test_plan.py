"""The difference between a stack and the cluster."""

from typing import Any

from cli.swarmctl.compose.plan import Difference, Plan, Present, plan
from cli.swarmctl.compose.service_spec import Placed
from cli.swarmctl.compose.stack import Stack, stack_of
from cli.swarmctl.compose.text import plan_text
from common.model.engine_json import parse, render
from common.model.service import ServiceSpec
from tests.cli.swarmctl.compose.conftest import SERVICE, Folder

TEXT = SERVICE + "    configs: [page]\nconfigs: {page: {content: one}}\n"


def stack(folder: Folder, text: str = TEXT) -> Stack:
    return stack_of(folder.load(text), Placed())


def deployed(found: Plan, given: Stack, before: Present | None = None) -> Present:
    """What the cluster has after a plan was carried out, as the API shows it."""
    old = before or Present()
    networks = {name: {"Id": f"id of {name}", "Name": name, "Driver": "overlay", "Labels": one["Labels"]}
                for name, one in given.networks.items()}  # fmt: skip
    made = {"config": dict(old.configs), "secret": dict(old.secrets)}
    for step in found.steps:
        if step.noun in made and step.action == "remove":
            del made[step.noun][step.name]
        elif step.noun in made:
            made[step.noun][step.spec["Name"]] = {"ID": "c", "Spec": dict(step.spec)}
    services = {}
    for name, spec in found.specs.items():
        kept = render(parse(ServiceSpec, spec))
        for network in kept["TaskTemplate"]["Networks"]:
            network["Target"] = f"id of {network['Target']}"
        service: dict[str, Any] = {"ID": name, "Version": {"Index": 1}, "Spec": kept}
        if name in old.services:
            service["PreviousSpec"] = old.services[name]["Spec"]
        services[name] = service
    return Present(
        services=services, networks=networks, secrets=made["secret"], configs=made["config"]
    )


def same_data(_noun: str, item: dict[str, Any], payload: Any) -> bool:
    return bool(item["Spec"]["Data"] == payload.spec("")["Data"])


def names(found: Plan) -> list[str]:
    return [f"{step.action} {step.noun} {step.name}" for step in found.steps]


def test_what_is_not_there_is_created(folder: Folder) -> None:
    given = stack(folder)
    assert names(plan(given, Present(), same_data)) == [
        "create network shop_default",
        "create config shop_page",
        "create service shop_web",
    ]


def test_deploying_again_changes_nothing(folder: Folder) -> None:
    given = stack(folder)
    present = deployed(plan(given, Present(), same_data), given)
    assert plan(given, present, same_data, prunes=True).steps == ()


def test_changes_are_told_field_by_field(folder: Folder) -> None:
    before = stack(folder, SERVICE + "    environment: {A: 1, B: 2}\n")
    after = stack(folder, SERVICE + "    environment: {A: 3, C: 4}\n    deploy: {replicas: 2}\n")
    (step,) = plan(after, deployed(plan(before, Present(), same_data), before), same_data).steps
    assert step.differences == (
        Difference("TaskTemplate.ContainerSpec.Env[A]", "A=1", "A=3"),
        Difference("TaskTemplate.ContainerSpec.Env[B]", "B=2", None),
        Difference("TaskTemplate.ContainerSpec.Env[C]", None, "C=4"),
        Difference("Mode.Replicated.Replicas", 1, 2),
    )


def test_new_content_gets_a_new_name_and_the_old_one_stays_for_a_rollback(folder: Folder) -> None:
    first = stack(folder)
    one = deployed(plan(first, Present(), same_data), first)
    second = stack(folder, TEXT.replace("one", "two"))
    found = plan(second, one, same_data)
    assert names(found) == ["replace config shop_page", "update service shop_web"]
    two = deployed(found, second, one)
    assert sorted(two.configs) == ["shop_page", "shop_page-2"]
    assert plan(second, two, same_data).steps == ()
    third = stack(folder, TEXT.replace("one", "three"))
    found = plan(third, two, same_data)
    assert names(found) == [
        "replace config shop_page",
        "update service shop_web",
        "remove config shop_page",
    ]


def test_the_former_content_is_found_again(folder: Folder) -> None:
    first, second = stack(folder), stack(folder, TEXT.replace("one", "two"))
    one = deployed(plan(first, Present(), same_data), first)
    two = deployed(plan(second, one, same_data), second, one)
    assert names(plan(first, two, same_data)) == ["update service shop_web"]


def test_what_the_files_have_no_more_is_removed_when_asked(folder: Folder) -> None:
    before = stack(folder, TEXT + "networks: {other: {}}\n".replace("other", "default"))
    more = stack(folder, TEXT.replace("services:\n", "services:\n  old: {image: 'old:1'}\n"))
    present = deployed(plan(more, Present(), same_data), more)
    assert names(plan(before, present, same_data)) == []
    assert names(plan(before, present, same_data, prunes=True)) == ["remove service shop_old"]


def test_things_of_other_stacks_are_left_alone(folder: Folder) -> None:
    foreign = {"ID": "x", "Spec": {"Name": "other", "Labels": {}, "Data": ""}}
    present = Present(
        networks={"ingress": {"Id": "i", "Name": "ingress", "Labels": {}}},
        configs={"other": foreign},
    )
    found = plan(stack(folder), present, same_data, prunes=True)
    assert all(step.action == "create" for step in found.steps)


def test_a_network_cannot_change(folder: Folder) -> None:
    before = stack(folder, SERVICE)
    after = stack(
        folder, SERVICE + "networks: {default: {ipam: {config: [{subnet: 10.1.0.0/24}]}}}\n"
    )
    found = plan(after, deployed(plan(before, Present(), same_data), before), same_data)
    assert found.steps == ()
    assert "network shop_default is not updated: the subnet cannot be changed" in str(
        found.warnings[0]
    )


def test_a_plan_as_text(folder: Folder) -> None:
    given = stack(folder)
    present = deployed(plan(given, Present(), same_data), given)
    changed = stack(folder, TEXT.replace("one", "two").replace("web:1", "web:2"))
    assert (
        plan_text(plan(changed, present, same_data))
        == """\
~ config shop_page: new content, as shop_page-2
~ service shop_web
    Labels.com.docker.stack.image: web:1 -> web:2
    TaskTemplate.ContainerSpec.Image: web:1 -> web:2
    TaskTemplate.ContainerSpec.Configs[page].ConfigName: shop_page -> shop_page-2

0 to create, 2 to change, 0 to remove."""
    )


def test_a_misplaced_label_gets_a_warning(folder: Folder) -> None:
    text = """
services: {db: {image: a, volumes: ['data:/d'], labels: {swarmd.autoscale: "1:2"}}}
volumes: {data: {labels: {swarmd.volume.standby: 1m, swarmd.backup: "false"}}}
"""
    first, second = map(str, plan(stack(folder, text), Present(), same_data).warnings)
    assert "'swarmd.autoscale' has no effect on a container: set it on the service" in first
    assert "'swarmd.volume.standby' has no effect on a volume mount: set it on the" in second


def test_a_volume_plugin_gets_a_warning(folder: Folder) -> None:
    text = "services: {db: {image: a, volumes: ['data:/d']}}\nvolumes: {data: {driver: rexray}}"
    (warning,) = plan(stack(folder, text), Present(), same_data).warnings
    assert "_db: no node can run a task with volume driver 'rexray'" in str(warning)


def test_a_rename_without_prune_warns_of_two_writers(folder: Folder) -> None:
    text = "services: {postgres: {image: pg, volumes: ['data:/data']}}\nvolumes: {data: {}}\n"
    old, new = stack(folder, text), stack(folder, text.replace("postgres", "db"))
    present = deployed(plan(old, Present(), same_data), old)
    [warning] = plan(new, present, same_data).warnings
    assert warning.message == (
        "service shop_postgres is no longer in the files, but keeps running: it and shop_db both "
        "write to volume shop_data"
    )
    assert not plan(new, present, same_data, prunes=True).warnings
    assert not plan(new, present, same_data, in_files=["shop_postgres"]).warnings
    reader = stack(folder, text.replace("postgres", "db").replace("/data", "/data:ro"))
    assert not plan(reader, present, same_data).warnings
