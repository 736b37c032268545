"""Instructions that change an image's config alone, as ``docker commit --change`` takes them. Pure."""

from collections.abc import Iterable
from typing import Final

from common.errors import InvalidInputError
from worker.build.dockerfile import instructions as of
from worker.build.dockerfile.parser import parse_instructions
from worker.build.image_config import check_entries, encoded
from worker.build.stage_state import DEFAULT_PATH, Settings, StageState
from worker.images.commit import merged_settings

CHANGES_MAX: Final = 256
_ALLOWED: Final = (
    of.Cmd,
    of.Entrypoint,
    of.Env,
    of.Expose,
    of.Healthcheck,
    of.Label,
    of.OnBuild,
    of.StopSignal,
    of.User,
    of.Volume,
    of.Workdir,
)


def settings_after(changes: Iterable[str], given: Settings | None = None) -> Settings:
    """What is ``given`` after these changes. As in a Dockerfile, they see its variables.

    If it sets no PATH, ``$PATH`` is the default that its containers get.

    Raises:
        InvalidInputError: an instruction that cannot stand here, or is malformed.
    """
    lines = [line for text in changes for line in text.splitlines() if line.strip()]
    if len(lines) > CHANGES_MAX:
        raise InvalidInputError(f"more than {CHANGES_MAX} changes")
    state = StageState(given or {}, {}, {})
    state.follow(*parse_instructions(f"ARG PATH={DEFAULT_PATH}"))
    for instruction in parse_instructions("\n".join(lines)) if lines else ():
        if not isinstance(instruction, _ALLOWED):
            word = instruction.source.text.split(maxsplit=1)[0].lower()
            raise InvalidInputError(f"{word} is not a valid change command")
        state.follow(instruction)
    settings = state.settings
    check_entries(settings)
    encoded(settings)  # refuses what is too large for a config
    return settings


def committed_settings(container: Settings, body: Settings, changes: Iterable[str]) -> Settings:
    """The settings of a committed image: the container's, then those of the request's body, then the changes.

    Raises:
        InvalidInputError: as of ``settings_after``.
    """
    settings = settings_after(changes, merged_settings(body, container))
    if not settings.get("Entrypoint") and not settings.get("Cmd") and container.get("Cmd"):
        settings["Cmd"] = container["Cmd"]  # as Docker does
    return settings
