"""Lists what users' programs and scripts can depend on, as one line of text for each item."""

from __future__ import annotations

import dataclasses
import importlib
import inspect
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any, get_args

from prometheus_client.parser import text_string_to_metric_families
from pydantic import BaseModel
from typer.main import get_command

import holdfast
from holdfast._context import Context
from holdfast_cli.app import app
from holdfast_cli.exit_codes import ExitCode
from holdfast_datanode import DataNodeConfig
from holdfast_metanode.config import MetanodeConfig
from holdfast_proto import command_pb2, meta_pb2
from tests.datanode.process_rig import ProcessRig
from tests.metanode.member_processes import Members, wait_until
from tests.metanode.test_process_tls import make_certificate
from tests.patience import PATIENT

_PACKAGES = ("holdfast", "holdfast_kvstore", "holdfast_datanode")


def names() -> Iterator[str]:
    """Exported names, their classes' members, and the arguments of the `holdfast` package."""
    for package in _PACKAGES:
        module = importlib.import_module(package)
        yield from (f"{package}.{name}" for name in module.__all__)
    for name, value in public_objects():
        yield name
        for position, parameter in enumerate(parameters_of(value)):
            if parameter.kind is not parameter.POSITIONAL_ONLY:
                yield f"{name}({parameter.name}=)"
            if parameter.kind is not parameter.KEYWORD_ONLY:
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
    for file in (meta_pb2.DESCRIPTOR, command_pb2.DESCRIPTOR):
        for service in file.services_by_name.values():
            for method in service.methods:
                yield f"{method.full_name}({method.input_type.name}):{method.output_type.name}"
        for message in file.message_types_by_name.values():
            for field in message.fields:
                kind = field.message_type.name if field.message_type else field.type
                yield f"{message.name}.{field.name}={field.number}:{kind}"
        for enum in file.enum_types_by_name.values():
            yield from (f"{enum.name}.{value.name}={value.number}" for value in enum.values)


def metrics(folder: Path) -> Iterator[str]:
    """The metrics and labels that running daemons serve, and the keys of `Cluster.stats()`."""
    make_certificate(folder)
    pem, key = folder / "tls.pem", folder / "tls.key"
    files = f'certificate = "{pem}"\nkey = "{key}"\nauthority = "{pem}"'
    with Members(folder, 1, tls=files, metrics=True) as members:
        (member,) = members.members
        wait_until("the member to serve", member.ready.exists)
        wait_until("it to lead", lambda: "holdfast_metanode_is_leader 1.0" in member.figures())
        yield from _samples(member.figures())
    more = '[flash]\npath = "flash"\nsize_mib = 64\n[metrics]\nlisten = "127.0.0.1:0"\n'
    with holdfast.local(data_nodes=0) as local, local.connect(timeouts=PATIENT) as cluster:
        rig = ProcessRig(local)
        address = rig.ready(rig.add_node("watched", more))["metrics_address"]
        local.wait_for_nodes(1)
        space = cluster.space("counted", block_bytes=4096, create=True)
        with space.allocate(4096) as region:
            assert space.put([b"key"], region.blocks()).stored == 1
        yield from (f"Cluster.stats() {name}" for name in cluster.stats())
        with urllib.request.urlopen(f"http://{address}/", timeout=60) as response:
            yield from _samples(response.read().decode())


def _samples(text: str) -> Iterator[str]:
    for family in text_string_to_metric_families(text):
        for sample in family.samples:
            yield sample.name
            yield from (f"{sample.name}{{{label}}}" for label in sample.labels)
