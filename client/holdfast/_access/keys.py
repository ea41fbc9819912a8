"""Creates, lists and revokes a tenant's access keys."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import asdict, dataclass, field

from holdfast._access.rules import AccessRule, checked_texts
from holdfast._meta import metadata_methods as methods
from holdfast._volumes.namespace import Namespace
from holdfast.errors import InvalidArgument
from holdfast_kvstore.checks import check_lookup_name, check_text, lifetime_ms
from holdfast_kvstore.objects.access import RULES_MARKER, token_of
from holdfast_proto import namespace_pb2 as ns

_NAMES = ("volumes", "prefixes", "spaces", "topics", "groups")


@dataclass(frozen=True, slots=True)
class AccessKey:
    """A key within a tenant. Only `AccessKeys.create` and `derive` return the secret."""

    id: str
    description: str
    volumes: tuple[str, ...]
    prefixes: tuple[str, ...]
    spaces: tuple[str, ...]
    actions: tuple[str, ...]
    created_at_ms: int
    expires_at_ms: int
    """When the key expires, or 0 if it never does."""
    secret: str = field(default="", repr=False)
    token: str = field(default="", repr=False)
    """The id and secret in one string, for `connect(key=...)` and as a bearer token."""
    topics: tuple[str, ...] = ()
    groups: tuple[str, ...] = ()
    rules: tuple[AccessRule, ...] = ()
    """The key's rules. With several rules, the fields such as `volumes` and `actions` are empty."""
    last_used_at_ms: int = field(default=0, compare=False)
    """When the key was last used, to within a minute, or 0 if no use is known."""
    role: str = ""
    """The name of the role that issued this key or its parent key, if any."""
    subject: str = ""
    """The subject of the OIDC token that was exchanged for this key or its parent key."""


class AccessKeys:
    """`cluster.keys`: manages access keys, which permit less than the tenant's API key.

        key = cluster.keys.create(volumes=["datasets"], prefixes=["public/"], actions=["read"])
        limited = holdfast.connect(address, key=key.token)

    Only the tenant's own API key can create and revoke them.
    """

    def __init__(self, namespace: Namespace) -> None:
        self._namespace = namespace

    def create(
        self,
        *,
        volumes: Iterable[str] | None = None,
        prefixes: Iterable[str] | None = None,
        spaces: Iterable[str] | None = None,
        topics: Iterable[str] | None = None,
        groups: Iterable[str] | None = None,
        actions: Iterable[str] | None = None,
        rules: Iterable[AccessRule | str] | None = None,
        expires_in: float | None = None,
        description: str = "",
    ) -> AccessKey:
        """Creates a key, and returns it with its secret, which cannot be retrieved later.

        A key that names no volumes, prefixes, spaces or topics can access all of them. Otherwise it
        can access only what it names.

        Args:
            volumes: Names of volumes. Their snapshots are included. A name may end with "*".
            prefixes: Folders such as "team/", or the starts of paths such as "team*". Without
                `volumes`, they apply to all volumes.
            spaces: Names of KV spaces. A name may end with "*".
            topics: Names of topics. A name may end with "*".
            groups: The consumer groups that it may use. A name may end with "*". By default it may
                use any, but can only look at them if it only reads a topic. A key that names
                nothing else covers all topics, and no volume or space.
            actions: The permitted actions. The default is "read", "list", "write" and "delete". The
                others are "manage", "create", "delete-current" and "audit".
            rules: Replaces the arguments above. The key permits whatever any of the rules permits.
            expires_in: Seconds after which the key stops working; by default never.
            description: Up to 256 characters that say what the key is for.
        """
        check_text("description", description)
        lists = {"volumes": volumes, "prefixes": prefixes, "spaces": spaces, "actions": actions}
        lists |= {"topics": topics, "groups": groups}
        if rules is not None and any(names is not None for names in lists.values()):
            raise InvalidArgument("pass either rules, or actions and names: put those in a rule")
        scope = _scope(**lists) if rules is None else scope_of_rules(rules)
        request = ns.AccessKeyRequest(description=description, scope=scope)
        if expires_in is not None:
            request.lifetime_ms = lifetime_ms("expires_in", expires_in)
        reply = self._namespace.change(methods.CREATE_ACCESS_KEY, request)
        return key_of(reply.key, reply.secret)

    def derive(
        self,
        volume: str,
        prefix: str,
        *,
        actions: Iterable[str] | None = None,
        inherit_reads: bool = False,
        reads: Iterable[str] = (),
    ) -> AccessKey:
        """Returns a short-lived key for one prefix of a volume, with its secret.

        Any key but a derived one may call this. The new key permits at most what the caller's key
        permits. It works for 30 to 60 minutes, unless the caller's key expires or is revoked
        earlier. Calls with the same arguments return the same key for half an hour.

        Args:
            volume: The name of the volume. Its snapshots are included.
            prefix: A folder such as "team/", or the start of paths such as "team*".
            actions: The actions to permit; by default "read", "list", "write" and "delete".
            inherit_reads: Whether the key may also get and stat files outside the prefix, if the
                caller may read them. It cannot list or change those files.
            reads: Like `inherit_reads`, but only for these files, and folders with a final "/".
        """
        scope = _scope(volumes=[volume], prefixes=[prefix], actions=actions)
        scope.read_prefixes.extend(checked_texts("reads", reads or None))
        request = ns.AccessKeyRequest(scope=scope, inherit_reads=bool(inherit_reads))
        reply = self._namespace.call(methods.DERIVE_ACCESS_KEY, request)
        return key_of(reply.key, reply.secret)

    def list(self) -> list[AccessKey]:
        """Lists the tenant's keys in id order, without secrets. An access key sees only itself."""
        keys: list[AccessKey] = []
        while True:
            request = ns.AccessKeyRequest(id=keys[-1].id if keys else "")
            page = self._namespace.call(methods.LIST_ACCESS_KEYS, request)
            keys += map(key_of, page.keys)
            if not page.more:
                return keys

    def revoke(self, key_id: str) -> None:
        """Revokes a key. Metadata nodes refuse it at once, and data nodes within five seconds."""
        check_lookup_name("the id of an access key", key_id)
        if key_id.startswith("hf"):  # A secret must not reach error messages or the audit log.
            raise InvalidArgument("that is a secret token: pass the key's id, which starts with HF")
        self._namespace.change(methods.REVOKE_ACCESS_KEY, ns.AccessKeyRequest(id=key_id))


def _scope(**lists: Iterable[str] | None) -> ns.AccessScope:
    scope = ns.AccessScope()
    for what, names in lists.items():
        getattr(scope, what).extend(checked_texts(what, names))
    return scope


def scope_of_rules(rules: Iterable[AccessRule | str]) -> ns.AccessScope:
    """Converts rules to the `AccessScope` of a request. Raises InvalidArgument."""
    scope = ns.AccessScope(actions=[RULES_MARKER])
    for each in [rules] if isinstance(rules, AccessRule | str) else rules:
        rule = AccessRule.parse(each) if isinstance(each, str) else each
        if not isinstance(rule, AccessRule):
            raise InvalidArgument(f"a rule is an AccessRule or a str, not {type(rule).__name__}")
        scope.rules.add(**asdict(rule))
    if not scope.rules:
        raise InvalidArgument("rules is empty: name at least one, or leave the argument out")
    return scope


def key_of(info: ns.AccessKeyInfo, secret: str = "") -> AccessKey:
    """Converts the `AccessKeyInfo` of a response to an `AccessKey`."""
    scopes = list(info.scope.rules) or [info.scope]
    for scope in scopes:
        scope.prefixes[:] = [it if it.endswith(("/", "*")) else f"{it}*" for it in scope.prefixes]
    only = scopes[0] if len(scopes) == 1 else ns.AccessScope()
    return AccessKey(
        info.id,
        info.description,
        tuple(only.volumes),
        tuple(only.prefixes),
        tuple(only.spaces),
        tuple(only.actions),
        info.created_at_ms,
        info.expires_at_ms,
        secret,
        token_of(info.id, secret) if secret else "",
        tuple(only.topics),
        tuple(only.groups),
        tuple(
            AccessRule(scope.actions, **{name: getattr(scope, name) or None for name in _NAMES})
            for scope in scopes
        ),
        info.last_used_at_ms,
        info.role.name,
        info.subject,
    )
