"""AppArmor's word on containers: on a host that has it."""

import pytest

from common.errors import InvalidInputError
from integration.support.runtime_world import World, under
from worker.runtime.apparmor_profile import DEFAULT_PROFILE, UNCONFINED, AppArmor

pytestmark = pytest.mark.skipif(
    AppArmor().default_profile != DEFAULT_PROFILE, reason="AppArmor is not on, or has no parser"
)
OURS = f"{DEFAULT_PROFILE} (enforce)"
PROFILE = "cat /proc/self/attr/current"


@under("", "crun", "runc")
async def test_a_program_and_further_ones_run_under_the_profile(world: World) -> None:
    assert await world.say("a", PROFILE, apparmor=DEFAULT_PROFILE) == [OURS]
    await world.client.start(world.bundle("b", "sleep", "77", apparmor=DEFAULT_PROFILE))
    command = ["cat", "/proc/self/attr/current"]
    said = await world.client.exec("b", command, timeout_seconds=30, output_max_bytes=99)
    assert said.output.decode().split("\n")[0] == OURS
    assert await world.say("c", PROFILE, apparmor=UNCONFINED) == [UNCONFINED]


async def test_the_init_process_is_confined_and_may_be_signalled(world: World) -> None:
    script = f"cat /proc/1/attr/current; {PROFILE}; kill -0 1 && echo yes"
    said = await world.say("a", script, apparmor=DEFAULT_PROFILE, init=True)
    assert said == [OURS, OURS, "yes"]


async def test_what_the_profile_denies_is_denied_to_root_with_all_rights(world: World) -> None:
    script = """
        mount -t tmpfs x /tmp 2>/dev/null || echo refused
        (echo 1 > /proc/sys/vm/swappiness) 2>/dev/null || echo refused
        echo 5 > /proc/self/oom_score_adj && echo written"""
    said = await world.say(
        "a",
        script,
        apparmor=DEFAULT_PROFILE,
        capabilities=frozenset({"CAP_SYS_ADMIN"}),
        read_only_paths=(),
    )
    assert said == ["refused", "refused", "written"]


async def test_a_profile_that_is_not_loaded_is_named(world: World) -> None:
    with pytest.raises(InvalidInputError, match="the AppArmor profile nowhere is not loaded"):
        await world.client.start(world.bundle("a", "true", apparmor="nowhere"))
