"""Decorators with which every RPC handler declares whether its calls are audited.

The dispatcher writes the audit records from these declarations. Denied access is always audited.
"""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import dataclass
from itertools import islice
from typing import Any, TypeVar

from google.protobuf.descriptor import ServiceDescriptor
from google.protobuf.message import Message

from holdfast_metanode.audit.text import cleaned

_Handler = TypeVar("_Handler", bound=Callable[..., Any])
_UnaryHandler = TypeVar("_UnaryHandler", bound=Callable[..., Awaitable[Any]])

_NOT_RECORDED = re.compile(r"sequence|audit|.*(key|secret|token|password|signature)s?")
"""Matches the request fields that audit records omit. The setting `audit` is omitted because the
command that changes it records that change itself."""
_VALUE_CHARACTERS_MAX = 300
_ITEMS_MAX = 16


@dataclass(frozen=True, slots=True)
class AuditRule:
    """Which calls of one RPC are audited, and which request fields identify their target."""

    fields: tuple[str, ...]
    applies_to: Callable[[Any], bool]

    def target(self, request: Any) -> str:
        """Returns the `target` of the audit event, such as `tenant=a name=b`."""
        return cleaned(" ".join(f"{field}={getattr(request, field)}" for field in self.fields))

    def detail(self, request: Message) -> str:
        """Returns all request fields except `fields`, so that newly added ones are recorded too."""
        return cleaned(" ".join(_arguments(request, self.fields)))


def _arguments(message: Message, left_out: tuple[str, ...] = ()) -> Iterator[str]:
    for field, value in message.ListFields():
        name = field.name
        if name in left_out or field.type == field.TYPE_BYTES or _NOT_RECORDED.fullmatch(name):
            continue
        if isinstance(value, Message):
            yield from _arguments(value)
        elif field.message_type is not None:  # A map, or a list of messages.
            items = [_item(name, value, item) for item in islice(value, _ITEMS_MAX)]
            if len(value) > _ITEMS_MAX:
                items.append(f"{len(value) - _ITEMS_MAX} more")
            yield f"{name}=[{', '.join(items)}]"
        elif field.enum_type is not None and value in field.enum_type.values_by_number:
            yield f"{name}={field.enum_type.values_by_number[value].name}"
        else:
            yield f"{name}={cleaned(repr(value))[:_VALUE_CHARACTERS_MAX]}"


def _item(name: str, items: Any, item: Message | str) -> str:
    """Formats a list item or a map entry. A map's values may be user data, so they are omitted,
    except in the map `labels`."""
    if isinstance(item, Message):
        return f"({' '.join(_arguments(item))})"
    return f"{item}={items[item]}" if name == "labels" else item


def audited(
    *fields: str, when: Callable[[Any], bool] = lambda _: True
) -> Callable[[_UnaryHandler], _UnaryHandler]:
    """Declares a unary RPC as audited.

    Args:
        fields: The request fields that identify the target. They are logged, so never a secret.
        when: Selects the requests that are audited; all by default.
    """

    def declare(handler: _UnaryHandler) -> _UnaryHandler:
        vars(handler)["audit_rule"] = AuditRule(fields, when)
        return handler

    return declare


def not_audited(handler: _Handler) -> _Handler:
    """Declares an RPC as not audited: a read, or routine traffic between daemons."""
    vars(handler)["audit_rule"] = None
    return handler


def rule_of(handler: Any) -> AuditRule | None:
    """Returns the rule of a declared handler, or None if it is not audited."""
    rule: AuditRule | None = handler.audit_rule
    return rule


def check_declared(service: ServiceDescriptor, servicer: object) -> None:
    """Raises TypeError unless `servicer` has a valid declaration for every RPC of `service`."""
    for method in service.methods:
        handler = getattr(servicer, method.name, None)
        if not hasattr(handler, "audit_rule"):
            raise TypeError(f"{method.full_name} needs a handler with @audited or @not_audited")
        rule = rule_of(handler)
        if rule is None:
            continue
        if method.client_streaming or method.server_streaming:
            raise TypeError(f"{method.full_name} is a stream; only unary RPCs can be audited")
        if unknown := set(rule.fields) - set(method.input_type.fields_by_name):
            raise TypeError(f"the request of {method.full_name} has no field {min(unknown)!r}")
