"""Files that would expand without a limit are refused in a sentence; long chains need no recursion."""

import pytest

from cli.swarmctl.compose.faults import DIAGNOSTICS_MAX, FaultyFileError
from cli.swarmctl.compose.ordering import in_planned_order
from cli.swarmctl.compose.plan import Present, plan
from cli.swarmctl.compose.service_spec import Placed
from cli.swarmctl.compose.stack import stack_of

LONG = "x" * 900_000
VALUES, CHARACTERS = "more than 300000 values", "more than 16777216 characters"
BUILD = "{build: {additional_contexts: [x=service:%s]}}"
FILES = {
    ".env": f"LONG={LONG}\n",
    "long": LONG,
    "doubling.env": "A0=xxxxxxxx\n"
    + "".join(f"A{n}=$A{n - 1}$A{n - 1}\n" for n in range(1, 17))
    + "B=$A16\n" * 5000,
}


def services(count, keys, first=""):
    """Services s0, s1…, whose keys may name {previous} and {next}."""
    lines = (
        f"  s{n}: {{image: a, {keys.format(previous=f's{n - 1}', next=f's{n + 1}', n=n)}}}\n"
        for n in range(1, count)
    )
    return f"services:\n  s0: {{image: a, {first}}}\n{''.join(lines)}  s{count}: {{image: a}}\n"


def items(count, text):
    return f"[{', '.join(text.format(n=n) for n in range(count))}]"


EXPLOSIVE = {
    "aliases of a long text": (f"x-a: &a {LONG}\nx-b: {items(5000, '*a')}", CHARACTERS),
    "aliases of a long key": (f"x-a: &a {{? {LONG}: 1}}\nx-b: {items(5000, '*a')}", CHARACTERS),
    "an alias of itself": ("x-a: &a [*a]", "refers to itself"),
    "a merge of itself": ("x-a: &a {<<: *a}", "refers to itself"),
    "millions of values": (f"x-a: [{'1,' * 2_000_000}]", "too many values"),
    "deep nesting": (
        f"x-a: {'[' * 1_000_000}{']' * 1_000_000}",
        "nested more than 64 deep|nesting depth",
    ),
    "many documents": ("---\nname: a\n" * 1000, "at most 256 files or YAML documents"),
    "port ranges": (services(100, "ports: ['1-65535:1-65535']"), VALUES),
    "extends of earlier services": (services(2000, "extends: {previous}"), "chain of extends"),
    "extends of later services": (services(2000, "extends: {next}"), "chain of extends"),
    "extends of a long text": (services(100, "extends: s0", f"user: {LONG}"), CHARACTERS),
    "a variable in one text": (f"x-a: {'$LONG' * 5000}", "characters after interpolation"),
    "a variable in many texts": (f"x-a: {items(5000, '$LONG')}", CHARACTERS),
    "very many variables": (f"x-a: {'$a' * 400_000}", VALUES),
    "a variable without a value": (services(100, "environment: [LONG]"), CHARACTERS),
    "an env file of many services": (services(100, "env_file: .env"), CHARACTERS),
    "an env file that doubles": (services(2, "env_file: doubling.env"), CHARACTERS),
    "a long command": (services(2, f"command: {LONG}"), "write it as a list"),
    "volumes_from": (services(100, "volumes_from: [s0]", f"volumes: ['/a:/{LONG}']"), CHARACTERS),
    "labels of a volume": (
        services(100, "volumes: ['v:/v']") + f"volumes: {{v: {{labels: {{a: {LONG}}}}}}}",
        CHARACTERS,
    ),
    "one file in many configs": (
        services(100, "configs: [c{n}]")
        + "configs:\n"
        + "".join(f"  c{n}: {{file: long}}\n" for n in range(100)),
        "total size exceeds",
    ),
    "many unknown keys": (services(2000, "imagee{n}: a"), f"and {DIAGNOSTICS_MAX - 50} more"),
    "builds that need each other": (
        f"services: {{a: {BUILD % 'b'}, b: {BUILD % 'a'}}}",
        "dependency cycle detected: a -> b -> a",
    ),
}


@pytest.mark.parametrize("case", EXPLOSIVE)
def test_an_explosive_file_is_refused_in_a_short_message(folder, case):
    text, expected = EXPLOSIVE[case]
    for name, content in FILES.items():
        (folder.path / name).write_text(content)
    with pytest.raises(FaultyFileError, match=expected) as caught:
        stack_of(folder.load(text), Placed())
    assert len(str(caught.value)) < 20_000


def test_includes_that_multiply_are_refused(folder):
    for n in range(30):
        (folder.path / f"i{n}").write_text(
            f"include: [i{n + 1}, i{n + 1}]" if n < 29 else "name: a"
        )
    assert "at most 256 files" in folder.faults("include: [i0]")[0]


def test_a_file_that_many_services_extend_is_read_once(folder):
    (folder.path / "base").write_text("services: {base: {user: me}}")
    project = folder.load(services(300, "extends: {{file: base, service: base}}"))
    assert project.services["s299"]["user"] == "me"


def test_a_long_chain_of_dependencies_is_ordered(folder):
    stack = stack_of(folder.load(services(1100, "volumes_from: [{next}]")), Placed())
    found = plan(stack, Present(), lambda *_: False)
    order = [step.name for step in in_planned_order(stack, found, is_leader=True)]
    assert order == ["shop_s0", *(f"shop_s{n}" for n in range(1100, 0, -1))]
