"""Lists what users' programs and scripts can depend on, as one line of text for each item.

As a script, it prints the lists as JSON. It also runs on the last release.
"""

from __future__ import annotations

import dataclasses
import importlib
import inspect
import json
import pkgutil
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any, get_args

from pydantic import BaseModel
from typer.main import get_command

import holdfast
import holdfast_proto
from holdfast._context import Context
from holdfast_cli.app import app
from holdfast_cli.exit_codes import ExitCode
from holdfast_datanode import DataNodeConfig
from holdfast_metanode.config import MetanodeConfig

_ROOT = Path(holdfast.__file__).parents[2]


def names() -> Iterator[str]:
    """Exported names, their classes' members, and their arguments."""
    for name, value in public_objects():
        yield name
        for position, parameter in enumerate(parameters_of(value)):
            if parameter.kind is not parameter.POSITIONAL_ONLY:
                yield f"{name}({parameter.name}=)"
            if parameter.kind not in (parameter.KEYWORD_ONLY, parameter.VAR_KEYWORD):
                yield f"{name}({position}:{parameter.name})"
            if parameter.default is not parameter.empty:
                yield f"{name}({parameter.name}?)"


def public_objects() -> Iterator[tuple[str, object]]:
    for name in holdfast.__all__:
        value = getattr(holdfast, name)
        yield f"holdfast.{name}", value
        if inspect.isclass(value) and not issubclass(value, Exception):
            bases = [base for base in value.__mro__ if base.__module__.startswith("holdfast")]
            for member in {member for base in bases for member in vars(base)}:
                if not member.startswith("_"):
                    yield f"holdfast.{name}.{member}", getattr(value, member)


def parameters_of(value: object) -> list[inspect.Parameter]:
    """Of a function or a value type. Other classes are only returned, never constructed."""
    is_value_type = inspect.isclass(value) and dataclasses.is_dataclass(value)
    if not (inspect.isfunction(value) or inspect.ismethod(value) or is_value_type):
        return []
    assert callable(value)
    return [each for each in inspect.signature(value).parameters.values() if each.name != "self"]


def commands(command: Any = None, path: str = "holdfast") -> Iterator[str]:
    """Commands with their flags, arguments and environment variables, and the exit statuses."""
    if command is None:
        command = get_command(app)
        yield from (f"exit status {code.name}={code.value}" for code in ExitCode)
    yield path
    arguments = [each for each in command.params if each.param_type_name == "argument"]
    yield from (f"{path} <argument {position}>" for position in range(len(arguments)))
    for option in command.params:
        if option not in arguments:
            yield from (f"{path} {flag}" for flag in (*option.opts, *option.secondary_opts))
            variables = [option.envvar] if isinstance(option.envvar, str) else option.envvar
            yield from (f"{path} ${variable}" for variable in variables or ())
    for name, subcommand in getattr(command, "commands", {}).items():
        yield from commands(subcommand, f"{path} {name}")


def settings() -> Iterator[str]:
    """Keys of the daemons' files, of the context file, and of the engine integrations."""
    yield from _fields(DataNodeConfig, "datanode ")
    yield from _fields(MetanodeConfig, "metanode ")
    yield from (f"context {field.name}" for field in dataclasses.fields(Context))
    package = Path(holdfast.__file__).parent
    for path in package.glob("engines/**/*settings.py"):
        name = ".".join(path.relative_to(package.parent).with_suffix("").parts)
        for value in vars(importlib.import_module(name)).values():
            if inspect.isclass(value) and issubclass(value, BaseModel):
                yield from _fields(value, "engines ")


def _fields(model: type[BaseModel], prefix: str) -> Iterator[str]:
    for name, field in model.model_fields.items():
        for key in getattr(field.validation_alias, "choices", [field.validation_alias or name]):
            yield f"{prefix}{key}"
        for kind in (field.annotation, *get_args(field.annotation)):
            if inspect.isclass(kind) and issubclass(kind, BaseModel):
                yield from _fields(kind, f"{prefix}{name}.")


def rpcs() -> Iterator[str]:
    """RPCs, and the numbers and types of the fields on the wire and in the Raft log."""
    for module in pkgutil.iter_modules(holdfast_proto.__path__, "holdfast_proto."):
        if not module.name.endswith("_pb2"):
            continue
        file = importlib.import_module(module.name).DESCRIPTOR
        for service in file.services_by_name.values():
            for method in service.methods:
                yield f"{method.full_name}({method.input_type.name}):{method.output_type.name}"
        for message in file.message_types_by_name.values():
            for field in message.fields:
                kind = field.message_type.name if field.message_type else field.type
                yield f"{message.name}.{field.name}={field.number}:{kind}"
        for enum in file.enum_types_by_name.values():
            yield from (f"{enum.name}.{value.name}={value.number}" for value in enum.values)


def declared_metrics() -> Iterator[str]:
    """The names in the reference, which also has those of gateways and of rare events."""
    for page in _ROOT.glob("docs/reference/metrics.md"):
        for section in page.read_text().split("\n## "):
            daemon = section.split()[0].lower().removesuffix("s")
            rows = re.findall(
                r"^\| `(\w+).*?` \| (counter|gauge|histogram) ", section, re.MULTILINE
            )
            yield from (f"{daemon} {name} {kind}" for name, kind in rows)


LISTS = (names, commands, settings, rpcs, declared_metrics)

if __name__ == "__main__":
    print(json.dumps({each.__name__: list(each()) for each in LISTS}))
