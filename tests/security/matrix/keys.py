"""The kinds of key, and what the manual says that each may do. It uses no code of the product.

A need is ACTIONS TARGET, such as `read|list in/file`, `manage topic` or `any volume=lake-new`. A
target with "/" is a path in the volume `lake`, and a kind without a name is the one named `lake`.
`any` asks only that the key covers the target, and the name `*` for any one of its kind. These
needs have no target: `tenant` (its own API key), `operator`, `audit`, `underived`, and `history`
(the right to destroy snapshots and old versions). Needs are joined by `; ` and ` or `.
"""

from dataclasses import dataclass
from fnmatch import fnmatchcase
from functools import cached_property

SINGLE = ("read", "list", "write", "create", "delete", "delete-current", "manage", "audit")
_WHOLE = {"create": "write", "delete-current": "delete"}
_USUAL = "read,list,write,delete"
_INSIDE = "volume=lake* prefix=in/ prefix=.vectors/inside/ topic=lake*"
_OUTSIDE = "volume=lake* prefix=out/ prefix=.vectors/outside/ topic=other"
EVERYTHING = f"{_USUAL},manage"
RULES = {
    "all actions": [EVERYTHING, "audit"],
    **{action: [action] for action in SINGLE},
    "reader": ["read,list"],
    "manage and create": ["manage,create volume=lake*"],
    "right prefix": [f"{_USUAL} volume=lake* prefix=in/ prefix=.vectors/inside/"],
    "other prefix": [f"{_USUAL} volume=lake* prefix=out/"],
    "other volume": [f"{EVERYTHING} volume=other"],
    "right topic": [f"{EVERYTHING} topic=lake* topic=fn.lake*"],
    "other topic": [f"{EVERYTHING} topic=other"],
    "only a space": [f"{EVERYTHING} space=lake*"],
    "reads here, writes elsewhere": [f"read,list {_INSIDE}", f"write,delete {_OUTSIDE}"],
    "writes here, reads elsewhere": [f"write,delete {_INSIDE}", f"read,list {_OUTSIDE}"],
}
"""Of the valid keys that a tenant creates."""
DERIVED = [f"{_USUAL} volume=lake prefix=in/"]
MARKERS = {
    "marked-bytes": "read in/file",
    "marked-attribute": "read|list in/file",
    "marked-name": "list in/",
    "marked-upload": "list|create in/upload",
    "marked-row": "read in/",
    "marked-column": "read in/",
    "marked-property": "read in/",
    "marked-vector": "read .vectors/inside/",
    "marked-record": "read topic",
    "marked-offset": "read topic",
    "marked-member": "read topic",
    "marked-letter": "read topic=fn.lake.dead",
    "marked-block": "read space",
    "hidden-bytes": "read hidden/",
    "hidden-name": "list hidden/",
    "hidden-rule": "any hidden/",
    "hidden-volume": "any volume=hidden-volume",
    "hidden-topic": "any topic=hidden-topic",
    "hidden-group": "read topic=hidden-topic",
    "hidden-trigger": "write topic=hidden-topic",
    "hidden-space": "any space=hidden-space",
    "hidden-key": "tenant",
}
"""Texts that are stored in every tenant, each with what a key needs to get it in a response."""
_TARGETS = (
    "in/file",
    "out/file",
    "hidden/",
    "volume",
    "volume=other",
    "topic",
    "topic=other",
    "space",
)
_RIGHTS = ["tenant", "underived", *(f"{action} {it}" for action in SINGLE for it in _TARGETS)]


class Rule:
    """One rule of a key, from its text form."""

    def __init__(self, text):
        actions, *words = text.split()
        self.actions, self.names = actions.split(","), {}
        for kind, name in (word.split("=") for word in words):
            self.names.setdefault(kind, []).append(name)

    def permits(self, action, target):
        if action != "any" and not {action, _WHOLE.get(action)} & set(self.actions):
            return False
        if not self.names:
            return self.actions != ["audit"] or action == "audit"
        kind, _, name = ("volume" if "/" in target else target).partition("=")
        patterns = self.names.get(kind, ())
        if not any(name == "*" or fnmatchcase(name or "lake", it) for it in patterns):
            return False
        if kind != "volume" or "prefix" not in self.names:
            return True
        return target.startswith(tuple(self.names["prefix"])) if "/" in target else action == "any"


@dataclass(frozen=True)
class Key:
    """A credential. `rules` is None for a tenant's own key, whose `id` is the tenant's name."""

    kind: str
    tenant: str
    id: str
    secret: str
    rules: list[str] | None = None
    refusal: str = ""
    """The error of its every call, if it is not valid."""

    def __repr__(self):
        return f"<key {self.kind}>"

    @property
    def token(self):
        return self.secret if self.rules is None else f"hfk_{self.id}_{self.secret}"

    @property
    def is_foreign(self):
        return self.kind == "another tenant"

    @cached_property
    def breadth(self):
        """How many of a fixed list of rights the key has."""
        return sum(map(self.has, _RIGHTS))

    def has(self, needs):
        """Returns whether the key meets all of these needs, which `; ` separates."""
        return not self.refusal and all(map(self._meets, filter(None, needs.split("; "))))

    def _meets(self, need):
        if " or " in need:
            return any(map(self._meets, need.split(" or ")))
        if need == "operator" or self.rules is None:
            return need != "operator"
        rules = list(map(Rule, self.rules))
        if need == "history":
            is_partial = any(set(rule.actions) & set(_WHOLE) for rule in rules)
            return not is_partial or self._meets("delete volume")
        if need == "all paths":
            return self._meets("any hidden/")
        if need == "groups":  # No key of the matrix names any.
            read = [it for it in ("topic", "topic=other") if self._meets(f"read {it}")]
            return all(self._meets(f"write|delete|manage {it}") for it in read)
        if need in ("tenant", "underived"):
            return need == "underived" and self.kind != "derived"
        actions, _, target = need.partition(" ")
        return any(rule.permits(it, target) for rule in rules for it in actions.split("|"))
