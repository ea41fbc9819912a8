"""The rules of an access key, and what they permit within one volume."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence

from holdfast_kvstore.errors import PermissionDenied
from holdfast_kvstore.objects.access import PART_OF, Action
from holdfast_kvstore.objects.names import shortened
from holdfast_proto import namespace_pb2 as ns

Rule = ns.AccessScope
EVERY_PATH = ("",)
_END = "\0"
"""No path has this character, so an inherited prefix that ends with it covers exactly one file."""


def grants(rule: Rule, action: Action | None) -> bool:
    """Returns whether a rule permits `action` on what it covers. None asks for no action."""
    if action is None or action in rule.actions:
        return True
    return action in PART_OF and PART_OF[action] in rule.actions


def covers_everything(rule: Rule) -> bool:
    """Returns whether a rule covers all volumes, spaces and topics."""
    is_limited = rule.volumes or rule.prefixes or rule.spaces or rule.topics
    return not is_limited and rule.actions != [Action.AUDIT]


def names_only_groups(rule: Rule) -> bool:
    """Returns whether a rule names groups and nothing else. It is meant for topics alone."""
    return bool(rule.groups) and covers_everything(rule)


def has_volumes(rule: Rule) -> bool:
    """Returns whether a rule covers any volume."""
    return bool(rule.volumes or rule.prefixes) or covers_everything(rule)


def has_topics(rule: Rule) -> bool:
    """Returns whether a rule covers any topic."""
    return bool(rule.topics) or covers_everything(rule)


class VolumeRights:
    """What one key may do in one volume. Every question names both the action and the path.

    Args:
        rules: Those of the key's rules that cover the volume.
        inherited: The further prefixes that a derived key may read.
        denied: Returns the error for what the key may not do.
        has_other_rules: Whether the key has further rules, for anything else.
    """

    def __init__(
        self,
        rules: Sequence[Rule],
        inherited: Iterable[str],
        denied: Callable[[str], PermissionDenied],
        has_other_rules: bool = False,
    ) -> None:
        self._is_only_rule = len(rules) == 1 and not has_other_rules
        self._rules = rules
        self._inherited = tuple(inherited)
        self.refusal = denied
        self._prefixes: dict[Action | None, tuple[str, ...]] = {}

    def prefixes(self, action: Action | None) -> tuple[str, ...]:
        """Returns the path prefixes on which `action`, or any action for None, is permitted."""
        found = self._prefixes.get(action)
        if found is None:
            rules = [rule for rule in self._rules if grants(rule, action)]
            named = {prefix for rule in rules for prefix in rule.prefixes or EVERY_PATH}
            found = self._prefixes[action] = EVERY_PATH if "" in named else tuple(sorted(named))
        return found

    @property
    def is_for_folders(self) -> bool:
        """Whether prefixes limit all of the key's actions."""
        return self.prefixes(None) != EVERY_PATH

    def allows(self, action: Action, path: str) -> bool:
        """Returns whether `action` is permitted on `path`, and thus on every path below it."""
        return path.startswith(self.prefixes(action))

    def allows_some(self, action: Action | None, prefix: str) -> bool:
        """Returns whether `action` is permitted on any path that starts with `prefix`."""
        return any(it.startswith(prefix) or prefix.startswith(it) for it in self.prefixes(action))

    def may_stat(self, path: str) -> bool:
        return self.allows(Action.READ, path) or self.allows(Action.LIST, path)

    def readable_within(self, paths: Iterable[str]) -> list[str]:
        """Returns the readable parts of files and folders, as the `inherited` of a derived key."""
        found = set()
        for path in paths:
            is_folder = path.endswith("/")
            if path and self.allows(Action.READ, path):
                found.add(path if is_folder else path + _END)
            elif is_folder:
                found.update(it for it in self.prefixes(Action.READ) if it.startswith(path))
        return sorted(found)

    def inherits_read(self, path: str) -> bool:
        """Returns whether a derived key may stat and open `path` because its parent may.

        Raft commands must not use this. Members of an earlier release ignore inherited prefixes,
        and their state would diverge.
        """
        return (path + _END).startswith(self._inherited)

    def require(self, path: str, *actions: Action, exact: bool = False) -> str:
        """Returns `path` if all `actions` are permitted on it. Raises PermissionDenied.

        For a key with the prefix "a/", the path "a" can only mean the directory, so "a/" is
        returned, unless `exact` is set.
        """
        if len(actions) == 1 and self.allows(actions[0], path):
            return path
        for candidate in (path,) if exact or not path else (path, path + "/"):
            if all(self.allows(action, candidate) for action in actions):
                return candidate
        lacking = next((action for action in actions if not self.prefixes(action)), actions[0])
        raise self.refusal(f"{PART_OF.get(lacking, lacking)} {shortened(path)}")

    def must_keep_history(self, path: str = "") -> bool:
        """Returns whether the key must not destroy old versions of `path`, or snapshots for "".

        The actions `manage` and `write` normally permit destroying them. But if any rule uses one
        of the finer actions in `PART_OF`, the key also needs `delete`.
        """
        is_partial = any(action in rule.actions for rule in self._rules for action in PART_OF)
        return is_partial and not self.allows(Action.DELETE, path)

    def reach(self) -> ns.LinkLimit | None:
        """Returns the paths that the key reads and writes, or None if no prefix limits it."""
        # A key with a single rule may upload trees that it cannot read, and their links must work.
        # So such a key reaches every path on which it has any action. This is safe, because the key
        # itself still cannot read through the links.
        actions = (None, None) if self._is_only_rule else (Action.READ, Action.CREATE)
        readable, writable = map(self.prefixes, actions)
        if readable == writable == EVERY_PATH:
            return None
        return ns.LinkLimit(readable=readable + self._inherited, writable=writable)
