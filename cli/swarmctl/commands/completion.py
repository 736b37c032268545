"""swarmctl completion: the script that switches completion on in a shell."""

import os
from pathlib import PurePath

from cli.swarmctl.completion.scripts import SCRIPTS
from cli.swarmctl.errors import wrong_usage
from cli.swarmctl.flags.declaration import argument, command
from cli.swarmctl.output.display import echo_as_is


@command(argument("shell", "[bash|zsh|fish]"))
def completion(shell: str | None) -> None:
    """Generate the completion script for a shell.

    To enable completion of commands, flags and names in new shells:

      bash  echo 'source <(swarmctl completion bash)' >> ~/.bashrc
      zsh   echo 'source <(swarmctl completion zsh)' >> ~/.zshrc
      fish  swarmctl completion fish > ~/.config/fish/completions/swarmctl.fish
    """
    name = shell or PurePath(os.environ.get("SHELL", "")).name
    if name not in SCRIPTS:
        raise wrong_usage(f"unsupported shell {name!r}: use bash, zsh or fish")
    echo_as_is(SCRIPTS[name].rstrip("\n"))
