"""The table of labels agrees with the source code, the API, swarmctl, compose files and the reference page."""

import dataclasses
import re
import runpy

import pytest

from cli.swarmctl.command_table import find
from cli.swarmctl.compose.load import Request, load
from cli.swarmctl.compose.service_spec import Placed
from cli.swarmctl.compose.stack import stack_of
from cli.swarmctl.flags import service_flags
from common.engine_api.network_request import WireNetwork
from common.errors import InvalidInputError
from common.labels import table, values
from common.labels.table import LABELS, Target
from common.labels.validation import find_label
from common.model.config import ConfigSpec
from common.services.run_options import RunOptions
from common.services.service_labels import PullPolicy
from common.specs.network_spec import cluster_spec_of
from common.specs.secret_and_config_spec import check_config
from common.specs.service_spec import parse_service_spec
from manager.api.nodes import parse_node_spec
from tests.test_tidy import ROOT, SOURCES

# ---------------------------------------------------------------------------------------- the source

MENTION = re.compile(r"(?<![\w./-])swarmd\.[a-z][\w.-]*\w(?![\w-]*\.?\*)")
LOGGER = re.compile(r'getLogger\("[^"]*"\)')
NOT_LABELS = {
    "swarmd.sock", "swarmd.pid", "swarmd.log", "swarmd.yaml", "swarmd.service", "swarmd.socket", "swarmd.md",
    "swarmd.build.steps",  # a key of image configs
    "swarmd.clone",  # reserved: a node sets it on a volume, and refuses it from clients
    "swarmd.run.FLAG", "swarmd.run.NAME", "swarmd.run", "swarmd.health", "swarmd.publish",  # prefixes
}  # fmt: skip


def unknown_labels(text):
    names = set(MENTION.findall(LOGGER.sub("", text))) - NOT_LABELS - {row.name for row in LABELS}
    return {name for name in names if not any(find_label(name, target) for target in Target)}


def test_the_source_and_the_manual_mention_only_labels_of_the_table():
    paths = [*SOURCES, *(ROOT / "docs").rglob("*.md")]
    found = {str(path.relative_to(ROOT)): unknown_labels(path.read_text()) for path in paths}
    assert {path: names for path, names in found.items() if names} == {}


def test_a_label_outside_the_table_is_noticed():
    text = 'get("swarmd.backup.schedule") or "swarmd.pull", "swarmd.publish.80.client-address"'
    assert unknown_labels(text) == {"swarmd.backup.schedule"}


def test_names_are_unique():
    assert len({row.name for row in LABELS}) == len(LABELS)


@pytest.mark.parametrize("omitted", ["type", "permission"])
def test_a_row_has_no_default_for_its_validation_or_its_permission(omitted):
    with pytest.raises(TypeError, match=omitted):
        table.Label(**{key: value for key, value in table.PULL._asdict().items() if key != omitted})


def test_a_value_type_has_no_default_parser():
    with pytest.raises(TypeError, match="parse"):
        values.ValueType("a new syntax")


@pytest.mark.parametrize("default", [True, False])
def test_a_stored_boolean_that_is_absent_or_invalid_has_the_default(default):
    expected = {"TRUE": True, "1": True, "False": False, "0": False, "": default, "yes": default}
    assert {text: values.boolean_or(text, default=default) for text in expected} == expected


def test_an_invalid_value_is_reported_before_a_conflict():
    labels = {table.BACKUP_DUMP.name: "pg_dump", table.BACKUP_MODE.name: "stop"}
    with pytest.raises(InvalidInputError, match=r"dump cannot be combined with .*mode=stop"):
        submit(Target.SERVICE, labels)
    with pytest.raises(InvalidInputError, match="use true or false"):
        submit(Target.SERVICE, {**labels, table.STICKY.name: "yes"})


def test_each_run_label_is_a_field_of_the_run_options():
    names = {row.name for row in LABELS if row.name.startswith(table.RUN_PREFIX)}
    fields = dataclasses.fields(RunOptions)
    assert names == {table.RUN_PREFIX + field.name.replace("_", "-") for field in fields}


def test_pull_policies_are_the_choices_of_their_label():
    assert table.PULL.type.choices == tuple(PullPolicy)


def test_the_reference_page_is_current():
    script = runpy.run_path(str(ROOT / "scripts" / "label_reference.py"))
    page = script["PAGE"].read_text()
    assert page == script["updated"](page), "run scripts/label_reference.py"
    assert [target for target in Target if f"<!-- generated: {target} -->" not in page] == []


# ------------------------------------------------------------------------------------------- the API


def submit(target, labels):
    """Parses a request that has the labels on this kind of object."""
    if target is Target.NODE:
        return parse_node_spec({"Role": "worker", "Availability": "active", "Labels": labels})
    if target is Target.CONFIG:
        spec = ConfigSpec(name="files", labels=labels, data=b"x")
        check_config(spec)
        return spec
    if target is Target.NETWORK:
        return cluster_spec_of(WireNetwork(name="net", driver="overlay", options=labels))
    placed = {target: labels}
    options = {"Labels": placed.get(Target.MOUNT)}
    container = {
        "Image": "web:1",
        "Labels": placed.get(Target.CONTAINER),
        "Mounts": [{"Type": "volume", "Source": "data", "Target": "/d", "VolumeOptions": options}],
    }
    is_scheduled = any(name.startswith(f"{table.SCHEDULE.name}.") for name in labels)
    if is_scheduled:
        placed[target] = {table.SCHEDULE.name: "@daily", **labels}
    is_job = is_scheduled or table.REHEARSE_CHECK.name in labels
    return parse_service_spec(
        {
            "Mode": {"GlobalJob": {}} if is_job else None,
            "Labels": placed.get(Target.SERVICE),
            "TaskTemplate": {"ContainerSpec": container},
            "EndpointSpec": {"Ports": [{"TargetPort": 80}]},
        }
    )


TYPED = [
    (row.name.replace(table.PORT, "80"), target)
    for row in LABELS
    for target in row.targets
    if row.type not in (values.TEXT, values.LIST)
]


@pytest.mark.parametrize(("name", "target"), TYPED)
def test_every_typed_label_refuses_an_invalid_value(name, target):
    with pytest.raises(InvalidInputError) as caught:
        submit(target, {name: ":/../?"})
    assert "unknown label" not in str(caught.value)


ACCEPTED = [
    *((target, row.name, word) for row in LABELS for target in row.targets for word in row.type.choices),
    (Target.SERVICE, "swarmd.balance.sticky", "TRUE"),
    (Target.SERVICE, "swarmd.balance.sticky", "0"),
    (Target.SERVICE, "swarmd.drain", "0"),
    (Target.SERVICE, "swarmd.depends-on", ""),
    (Target.SERVICE, "swarmd.disconnect.stop-after", "1s"),
    (Target.SERVICE, "swarmd.disconnect.stop-after", "12h"),
    (Target.SERVICE, "swarmd.publish.client-address", ""),
    (Target.SERVICE, "swarmd.publish.80.client-address", "preserve"),
    (Target.SERVICE, "swarmd.publish.81.client-address", "of a port that is not published"),
    (Target.CONTAINER, "swarmd.run.cpu-shares", "0512"),
    (Target.CONTAINER, "swarmd.run.pid", "{{.Node.Hostname}}"),
    (Target.CONTAINER, "swarmd.mine", "x"),
    (Target.MOUNT, "swarmd.mine", "x"),
    (Target.NODE, "swarmd.mine", "x"),
    (Target.NETWORK, "swarmd.checksum-offload", "OFF"),
]  # fmt: skip


@pytest.mark.parametrize(("target", "name", "value"), ACCEPTED)
def test_accepted(target, name, value):
    assert repr(value) in repr(submit(target, {name: value}))


REFUSED = [
    ("swarmd.volume.pn", "false", "did you mean swarmd.volume.pin?"),
    ("swarmd.zzz", "1", "known labels: swarmd.autoscale, swarmd.autoscale.cpu"),
    ("swarmd.run.privileged", "true", "set it on a container, not on a service"),
    ("swarmd.drain.volumes", "wait", "set it on a node, not on a service"),
    ("swarmd.publish.PORT.client-address", "preserve", "replace PORT with a port number"),
    ("swarmd.publish.123456.client-address", "preserve", "unknown label"),
    ("swarmd.volume.pin", "no", 'swarmd.volume.pin: invalid value "no": use true or false'),
    ("swarmd.disconnect.replace", "False", 'invalid value "False": use true or false'),
    ("swarmd.disconnect.stop-after", "", "invalid duration"),
    ("swarmd.disconnect.stop-after", "999ms", "must be from 1s to 12h"),
    ("swarmd.disconnect.stop-after", "12h1s", "must be from 1s to 12h"),
    ("swarmd.drain", "-1s", "invalid duration"),
]


@pytest.mark.parametrize(("name", "value", "message"), REFUSED)
def test_refused_on_a_service(name, value, message):
    with pytest.raises(InvalidInputError, match=re.escape(message)):
        submit(Target.SERVICE, {name: value})


# ------------------------------------------------------------------------------------------ swarmctl

FLAGS = {f"{command} --{row.flag}": row for row in LABELS if row.flag for command in row.commands}


@pytest.mark.parametrize("words", FLAGS)
def test_each_flag_of_the_table_exists_with_its_choices(words):
    noun, verb, flag = words.split()
    (option,) = [one for one in find([noun, verb]).parameters if flag in one.flags]
    choices = option.choices if option.metavar else ("true", "false")
    assert set(choices) == set(FLAGS[words].type.choices)


def test_service_flags_set_exactly_the_labels_of_the_table():
    settings = [one for one in service_flags.SETTINGS if one.path[-1].startswith(table.PREFIX)]
    expected = {row.flag: row.name for row in LABELS if row.flag and Target.SERVICE in row.targets}
    assert {one.flag: one.path[-1] for one in settings} == expected
    spec = service_flags.created("web", "web:1", (), {"volume-pin": "false"})
    assert spec["Labels"] == {"swarmd.volume.pin": "false"}


# ------------------------------------------------------------------------------------- compose files

COMPOSE = {
    "depends_on": "{db: {condition: service_completed_successfully}}",
    "pull_policy": "never", "ports": '["127.0.0.1:80:80"]', "privileged": "true",
    "devices": "[/dev/fuse]", "device_cgroup_rules": '["c 1:3 mr"]', "gpus": "all",
    "deploy.resources.reservations.devices": "[{capabilities: [gpu], count: 1}]",
    "pid": "host", "ipc": "none", "uts": "host", "userns_mode": "host", "cgroup": "private", "cgroup_parent": "/batch",
    "cpu_shares": "512", "cpuset": "0-1", "runtime": "crun", "domainname": "example.com",
    "security_opt": '["apparmor:mine"]',
}  # fmt: skip
"""A value for each compose key of the table."""


@pytest.mark.parametrize("key", sorted({key for row in LABELS for key in row.compose}))
def test_each_compose_key_of_the_table_sets_its_label(key, tmp_path):
    text = COMPOSE[key]
    for part in reversed(key.split(".")[1:]):
        text = f"{{{part}: {text}}}"
    file = tmp_path / "compose.yaml"
    file.write_text(
        f"services: {{db: {{image: a}}, web: {{image: a, {key.split('.')[0]}: {text}}}}}"
    )
    project = load(Request(files=[str(file)], environment={}, name="shop"))
    spec, db = map(stack_of(project, Placed(has_jobs=True)).services.get, ("shop_web", "shop_db"))
    parse_service_spec({**spec, "EndpointSpec": None})
    labels = {**db["Labels"], **spec["Labels"], **spec["TaskTemplate"]["ContainerSpec"]["Labels"]}
    ours = {name for name in labels if name.startswith(table.PREFIX)}
    assert ours == {row.name for row in LABELS if key in row.compose}


def test_compose_sets_no_label_for_which_the_table_has_no_key():
    text = "".join(path.read_text() for path in (ROOT / "cli/swarmctl/compose").glob("*.py"))
    rows = {name: row for name, row in vars(table).items() if isinstance(row, table.Label)}
    used = {row for name, row in rows.items() if re.search(rf"\btable\.{name}\b", text)}
    used |= {row for row in LABELS if f'"{row.name}"' in text}
    assert {row for row in used if not row.compose} <= {
        table.VOLUME_KEEP_ANONYMOUS,
        table.MIGRATION,
        table.SCHEDULE,
        table.ROUTE,  # only read
        table.ROUTE_HEADERS,  # only for a hint
        table.ARCHIVE,  # of the configs for x-swarmd.ship-files
    }
