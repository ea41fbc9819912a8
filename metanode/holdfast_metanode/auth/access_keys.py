"""Creates access keys. A key's secret is derived from the cluster secret, and stored as a hash."""

from __future__ import annotations

import base64
import hashlib
import os
import re
from collections.abc import Sequence

from holdfast_kvstore.cluster.spaces import check_name
from holdfast_kvstore.errors import InvalidArgument
from holdfast_kvstore.objects.access import DEFAULT_ACTIONS, RULES_MARKER, Action
from holdfast_kvstore.objects.names import check_volume_name, encode_prefix, shortened
from holdfast_kvstore.security.secret import Secret
from holdfast_kvstore.streams.limits import check_group_name, check_topic_name
from holdfast_metanode.auth import api_keys
from holdfast_proto import command_pb2 as records
from holdfast_proto import namespace_pb2 as ns

_NAMES_MAX = 32
_RULES_MAX = 32
_PLAIN_ACTIONS = frozenset((*DEFAULT_ACTIONS, Action.MANAGE))
"""The actions that every release knows."""
_DESCRIPTION_CHARACTERS_MAX = 256
_LIFETIME_MS_MAX = 100 * 365 * 86_400_000


def new_key_info(request: ns.AccessKeyRequest, now_ms: int) -> ns.AccessKeyInfo:
    """Returns the id and the rules of a new key or role. Raises InvalidArgument."""
    if len(request.description) > _DESCRIPTION_CHARACTERS_MAX:
        raise InvalidArgument(
            f"the description is longer than {_DESCRIPTION_CHARACTERS_MAX} characters"
        )
    if request.lifetime_ms > _LIFETIME_MS_MAX:
        raise InvalidArgument("the lifetime of an access key must be at most 100 years")
    rules = checked_rules(request.scope)
    for rule in rules:
        rule.prefixes[:] = map(_stored_prefix, rule.prefixes)
    return ns.AccessKeyInfo(
        id=new_key_id(),
        description=request.description,
        scope=stored_scope(rules),
        created_at_ms=now_ms,
        expires_at_ms=request.lifetime_ms and now_ms + request.lifetime_ms,
    )


def new_key_id() -> str:
    """Returns a random id for an access key."""
    return "HF" + base64.b32encode(os.urandom(15)).decode()[:18]


def _stored_prefix(prefix: str) -> str:
    """Checks the prefix of a new key or role. Derived keys' prefixes are real paths instead."""
    if wildcard := re.search(r"(?<![^/])\*|\*\*+$", prefix):
        meant = prefix[: wildcard.start()]
        meant += "*" if meant and not meant.endswith("/") else ""
        advice = f"write {shortened(meant)}" if meant else "leave the prefix out"
        raise InvalidArgument(
            f"the prefix {shortened(prefix)} looks like a pattern, but a prefix has no wildcards "
            f"and covers all paths that start with it: {advice}"
        )
    return explicit_prefix(prefix)


def explicit_prefix(prefix: str) -> str:
    """Returns what paths must start with, for a folder `a/` or the start of names `a*`."""
    if not prefix.endswith(("/", "*")):
        raise InvalidArgument(
            f"the prefix {shortened(prefix)} would also cover {shortened(prefix + '-secret/')}: "
            f"write {shortened(prefix + '/')} for the folder, or {shortened(prefix + '*')} for "
            "all paths that start like this"
        )
    return prefix.removesuffix("*")


def record_of(
    secret: Secret, tenant_number: int, info: ns.AccessKeyInfo, salt: bytes = b""
) -> records.AccessKeyRecord:
    """Returns the record of a key, with a new secret unless its `salt` is given."""
    salt = salt or os.urandom(api_keys.SALT_BYTES)
    stored = api_keys.hash_key(_derive(secret, info.id, salt), salt)
    return records.AccessKeyRecord(tenant_number=tenant_number, info=info, secret=stored)


def secret_of(secret: Secret, key: records.AccessKeyRecord) -> str:
    """Recomputes a key's secret. It tries each accepted cluster secret, since the cluster secret
    may have been rotated after the key was created."""
    candidates = [_derive(each, key.info.id, key.secret.salt) for each in secret.accepted]
    matching = [each for each in candidates if api_keys.matches(each, key.secret)]
    return (matching or candidates)[0]


def _derive(secret: Secret, key_id: str, salt: bytes) -> str:
    seed = hashlib.blake2b(secret.reveal(), digest_size=32, person=b"hf access seed").digest()
    value = hashlib.blake2b(key_id.encode(), key=seed, salt=salt, digest_size=25)
    return base64.b32encode(value.digest()).decode().lower()


def stored_scope(rules: Sequence[ns.AccessScope]) -> ns.AccessScope:
    """Returns the scope to store for `rules`, in the older single-rule format if they fit it."""
    if len(rules) == 1 and _PLAIN_ACTIONS.issuperset(rules[0].actions):
        return rules[0]
    # An earlier release ignores `rules`. It sees only the outer scope, which permits nothing. Site
    # gateways cache reads by a key's prefixes, so the prefix is a digest of the rules. Keys with
    # different rules therefore never share cached reads.
    digest = hashlib.sha256(ns.AccessScope(rules=rules).SerializeToString()).hexdigest()
    return ns.AccessScope(volumes=["/"], prefixes=[digest], rules=rules)


def checked_rules(scope: ns.AccessScope) -> list[ns.AccessScope]:
    """Returns the rules that a request asks for. Raises InvalidArgument."""
    if scope.rules and scope != ns.AccessScope(actions=[RULES_MARKER], rules=scope.rules):
        raise InvalidArgument("an access key has either rules, or actions and names of its own")
    if len(scope.rules) > _RULES_MAX:
        raise InvalidArgument(f"an access key can have at most {_RULES_MAX} rules")
    if any(rule.rules or not rule.actions for rule in scope.rules):
        raise InvalidArgument("each rule of an access key needs actions, and has no rules itself")
    rules = list(scope.rules) or [scope]
    for field in ("volumes", "prefixes", "spaces", "topics", "groups"):
        if sum(len(getattr(rule, field)) for rule in rules) > _NAMES_MAX:
            raise InvalidArgument(
                f"an access key can name at most {_NAMES_MAX} volumes, prefixes, spaces, topics "
                "and groups each"
            )
    rules = [_checked_rule(rule) for rule in rules]
    # A consumer group spans topics, so all rules that read topics must name the same groups.
    on_topics = [it for it in rules if it.topics or not (it.volumes or it.prefixes or it.spaces)]
    readers = [rule for rule in on_topics if Action.READ in rule.actions]
    if len({frozenset(rule.groups) for rule in readers}) > 1:
        raise InvalidArgument("all rules that read topics must name the same groups")
    return rules


def _checked_rule(scope: ns.AccessScope) -> ns.AccessScope:
    names = scope.volumes, scope.prefixes, scope.spaces, scope.topics, scope.groups
    if Action.AUDIT in scope.actions and any(names):
        raise InvalidArgument(
            "the action 'audit' reads the log of the whole tenant, and cannot be limited to "
            "volumes, prefixes, spaces or topics: give it a key or a rule of its own"
        )
    for name in scope.volumes:
        check_volume_name("volume", "a" if name == "*" else name.removesuffix("*"))
    for name in scope.spaces:
        check_name("space", "a" if name == "*" else name.removesuffix("*"))
    for name in scope.topics:
        check_topic_name("a" if name == "*" else name.removesuffix("*"))
    for name in scope.groups:
        check_group_name(name)
    for prefix in scope.prefixes:
        if not encode_prefix(prefix):
            raise InvalidArgument("a prefix is empty: leave it out to permit all paths")
    if unknown := set(scope.actions) - set(Action):
        raise InvalidArgument(
            f"action {shortened(min(unknown))} is not known: use {', '.join(Action)}"
        )
    return ns.AccessScope(
        volumes=scope.volumes,
        prefixes=scope.prefixes,
        spaces=scope.spaces,
        topics=["*"] if scope.groups and not any(names[:-1]) else scope.topics,
        groups=scope.groups,
        actions=[action for action in Action if action in (scope.actions or DEFAULT_ACTIONS)],
    )
