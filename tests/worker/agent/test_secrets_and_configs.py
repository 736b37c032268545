"""The files of a container, out of the secrets and configs of its node."""

import tracemalloc
from dataclasses import replace

import pytest

from common.errors import InvalidInputError
from common.model.config import Config
from common.model.container_spec import ContainerSpec, Driver, FileTarget, SecretReference
from common.model.secret import Secret
from common.services.template import Facts
from tests.support.builders import config, secret, template_with
from worker.agent.secrets_and_configs import EXPANDED_BYTES_MAX, SecretsAndConfigs
from worker.containers.record import ContainerFile
from worker.runtime.start_order import FILES_BYTES_MAX

KEY, CONF = secret("key"), config("conf")
GOLANG = Driver(name="golang")
FACTS = Facts(service_name="web", task_slot="3")


def spec(*items: Secret | Config) -> ContainerSpec:
    found = template_with(*items).container_spec
    assert found is not None
    return found


def given(*items: Secret | Config, is_complete: bool = False) -> SecretsAndConfigs:
    return SecretsAndConfigs(
        secrets={item.id: item for item in items if isinstance(item, Secret)},
        configs={item.id: item for item in items if isinstance(item, Config)},
        is_complete=is_complete,
    )


def test_a_secret_and_a_config_as_files() -> None:
    assert given(KEY, CONF).files_of(spec(KEY, CONF), FACTS) == (
        ContainerFile(path="/run/secrets/key", data=b"s3cret"),
        ContainerFile(path="/conf", data=b"a = 1"),
    )


def test_with_owner_mode_and_place() -> None:
    target = FileTarget(name="/etc/x", uid="7", gid="8", mode=0o4755)
    wanted = ContainerSpec(
        secrets=(SecretReference(file=target, secret_id="key", secret_name="key"),)
    )
    assert given(KEY).files_of(wanted, FACTS) == (
        ContainerFile(path="/etc/x", data=b"s3cret", uid=7, gid=8, mode=0o755),
    )


WAITS: dict[str, tuple[SecretsAndConfigs, ContainerSpec | None, bool]] = {
    "for what a manager has yet to send": (given(KEY), spec(KEY, CONF), False),
    "not when all is here": (given(KEY, CONF), spec(KEY, CONF), True),
    "not for what is gone for good": (given(is_complete=True), spec(KEY), True),
    "not without a container": (given(), None, True),
}


@pytest.mark.parametrize(("payloads", "wanted", "expected"), WAITS.values(), ids=WAITS)
def test_a_task_waits(
    payloads: SecretsAndConfigs, wanted: ContainerSpec | None, expected: bool
) -> None:
    assert payloads.has_or_never_will(wanted) is expected


def test_what_is_gone_is_named() -> None:
    for item, message in ((KEY, "secret key not found"), (CONF, "config conf not found")):
        with pytest.raises(InvalidInputError, match=message):
            given(is_complete=True).files_of(spec(item), FACTS)


def test_placeholders_are_filled_in_where_it_is_asked_for() -> None:
    text = b"{{.Service.Name}} {{.Task.Slot}}"
    plain, filled = config("a", data=text), config("b", data=text, templating=GOLANG)
    files = given(plain, filled).files_of(spec(plain, filled), FACTS)
    assert [file.data for file in files] == [text, b"web 3"]


FAULTS: dict[str, tuple[Secret | Config, str]] = {
    "an unknown driver": (config(templating=Driver(name="jinja")), "unknown template driver jinja"),
    "an unknown placeholder of a config": (
        config(data=b"{{.Nope}}", templating=GOLANG),
        "config conf: template line 1: unknown placeholder: '{{.Nope}}'",
    ),
    "an unknown placeholder of a secret": (
        secret(data=b"hush\n{{.hush}}", templating=GOLANG),
        "secret key: template line 2: unknown placeholder",
    ),
    "an unclosed placeholder of a secret": (
        secret(data=b"{{hush", templating=GOLANG),
        "secret key: template line 1: unclosed placeholder",
    ),
    "an unknown function of a secret": (
        secret(data=b'{{hush "hush"}}', templating=GOLANG),
        "secret key: template line 1: unsupported placeholder",
    ),
    "an unknown escape of a secret": (
        secret(data=rb'{{"\hush"}}', templating=GOLANG),
        "secret key: template line 1: unsupported escape",
    ),
    "an unknown target of a secret": (
        secret(data=b'{{config "hush"}}', templating=GOLANG),
        "secret key: template line 1: config target not found",
    ),
}


@pytest.mark.parametrize(("item", "message"), FAULTS.values(), ids=FAULTS)
def test_a_template_that_is_none(item: Secret | Config, message: str) -> None:
    with pytest.raises(InvalidInputError, match=message) as refused:
        given(item).files_of(spec(item), FACTS)
    assert "hush" not in str(refused.value)


def expanded(template: bytes) -> bytes:
    """Expands a config of a container that has only some of the node's secrets and configs."""
    main = config("main", data=template, templating=GOLANG)
    binary = secret("binary", data=bytes(range(256)))
    nested = secret("nested", data=b'{{config "main"}}', templating=GOLANG)
    wanted = spec(binary, nested, CONF, main)
    renamed = SecretReference(file=FileTarget(name="token"), secret_id="key", secret_name="key")
    wanted = replace(
        wanted,
        secrets=(*wanted.secrets, renamed),
        env=("BARE", "URL=a=b", "SLOT={{.Task.Slot}}", "TWICE=1", "TWICE=2", "web=by field"),
    )
    node = given(KEY, CONF, main, binary, nested, secret("foreign"), config("foreign"))
    return node.files_of(wanted, FACTS)[-1].data


FUNCTIONS = {
    "a variable": (b'{{env "URL"}}', b"a=b"),
    "a variable with its own placeholders expanded": (b'{{env "SLOT"}}', b"3"),
    "the first of two variables": (b'{{env "TWICE"}}', b"1"),
    "a variable that is not set is empty": (b'[{{env "PATH"}}{{env "BARE"}}]', b"[]"),
    "a field as the argument": (b"{{env .Service.Name}}", b"by field"),
    "a secret by its target": (b'x \n{{- secret "token" -}}\n y', b"xs3crety"),
    "a secret by its path": (b'{{secret "/run/secrets/token"}}', b"s3cret"),
    "a config by its target": (b"{{ config `conf` }}", b"a = 1"),
    "binary data": (b'\xff\xc3{{secret "binary"}}\xa9', b"\xff\xc3" + bytes(range(256)) + b"\xa9"),
    "an included template is not expanded": (b'{{secret "nested"}}', b'{{config "main"}}'),
    "a template that includes itself": (b'<{{config "main"}}>', b'<<{{config "main"}}>>'),
}


@pytest.mark.parametrize(("template", "expected"), FUNCTIONS.values(), ids=FUNCTIONS)
def test_template_functions(template: bytes, expected: bytes) -> None:
    assert expanded(template) == expected


NOT_FOUND = {
    "a secret of another task": 'secret "foreign"',
    "a config of another task": 'config "foreign"',
    "a secret by its name instead of its target": 'secret "key"',
    "a file of the node": 'config "/etc/passwd"',
    "a path with ..": 'secret "../secrets/token"',
    "a secret as a config": 'config "/run/secrets/token"',
}


@pytest.mark.parametrize("call", NOT_FOUND.values(), ids=NOT_FOUND)
def test_only_the_targets_of_the_task_are_found(call: str) -> None:
    with pytest.raises(InvalidInputError) as refused:
        expanded(b'{{secret "token"}}\n{{%s}}' % call.encode())
    assert refused.value.message == (
        f"config main: template line 2: {call.split(maxsplit=1)[0]} target not found: '{{{{{call}}}}}'"
    )


def test_expansion_stops_at_the_size_limit() -> None:
    large = secret(data=b"hush" * 125_000)
    bomb = config(data=b'{{secret "key"}}' * 10_000, templating=GOLANG)
    tracemalloc.start()
    try:
        with pytest.raises(InvalidInputError, match="expand to more than") as refused:
            given(large, bomb).files_of(spec(large, bomb), FACTS)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 3 * EXPANDED_BYTES_MAX
    assert "hush" not in str(refused.value)


def test_the_size_limit_is_for_all_files_of_a_container() -> None:
    large = secret(data=bytes(500_000))
    first, second = (config(name, data=b'{{secret "key"}}' * 5, templating=GOLANG) for name in "ab")
    node = given(large, first, second)
    assert len(node.files_of(spec(large, first), FACTS)[1].data) == 2_500_000
    with pytest.raises(InvalidInputError, match=f"config b: .* more than {FILES_BYTES_MAX} bytes"):
        node.files_of(spec(large, first, second), FACTS)


def test_data_is_in_no_text() -> None:
    text = repr(given(KEY)) + repr(given(KEY).files_of(spec(KEY), FACTS))
    assert "s3cret" not in text
