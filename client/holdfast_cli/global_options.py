"""Lets the connection options stand before or after the name of a command."""

from __future__ import annotations

from typing import Any

from typer.core import TyperGroup

from holdfast_kvstore.settings.config_section import both_names_given

CONNECTION_PANEL = "Connection options (before or after the command)"


class GroupWithGlobalOptions(TyperGroup):
    """The outermost group. A command's own option wins over a global one of the same name."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        """Moves the global options in front of the command, then parses as usual."""
        names = {
            name
            for parameter in self.params
            if getattr(parameter, "rich_help_panel", None) == CONNECTION_PANEL
            for name in parameter.opts
        }
        command: Any = self
        moved: list[str] = []
        rest: list[str] = []
        spellings: dict[object, str] = {}
        position = 0
        while position < len(args) and args[position] != "--":
            word = args[position]
            name, has_value, _ = word.partition("=")
            own = None if command is self else _option_of(command, name)
            is_global = own is None and name in names
            option = _option_of(self, name) if is_global else own
            if option is not None and name.startswith("--") and not ctx.resilient_parsing:
                first = spellings.setdefault(option, name)
                if first != name:
                    ctx.fail(both_names_given(*sorted((first, name), key=option.opts.index)))
            takes_value = is_global or (own is not None and not own.is_flag)
            words = args[position : position + (2 if takes_value and not has_value else 1)]
            if is_global and not has_value and len(words) == 1 and not ctx.resilient_parsing:
                ctx.fail(f"Option '{name}' requires an argument.")
            (moved if is_global else rest).extend(words)
            command = getattr(command, "commands", {}).get(word, command)
            position += len(words)
        return super().parse_args(ctx, [*moved, *rest, *args[position:]])


def _option_of(command: Any, name: str) -> Any:
    options = (each for each in command.params if each.param_type_name == "option")
    return next((option for option in options if name in option.opts), None)
