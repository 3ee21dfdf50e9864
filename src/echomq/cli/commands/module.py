"""`echomq module path`: locate the native module that a server loads for wire version 6 (protocol §5)."""

from __future__ import annotations

import typer

_HELP = """Find the native module for your own server.

\b
Examples:
  echomq module path
  valkey-server --loadmodule "$(echomq module path)"
"""


module = typer.Typer(no_args_is_help=True, description=_HELP)


@module.command()
def path() -> None:
    """Print the path to pass to --loadmodule.

    The embedded server already loads the module. Clients use it with --wire auto or 6.

    Exit codes: 0 success; 2 EchoMQ was built without the module.

    \b
    Examples:
      echomq module path
      valkey-server --loadmodule "$(echomq module path)"
    """
    from echomq.identity.errors import InvalidInputError
    from echomq.wire.module_file import ModuleMissingError, module_path

    try:
        print(module_path())
    except ModuleMissingError as error:
        raise InvalidInputError(str(error)) from None
