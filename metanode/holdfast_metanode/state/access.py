"""Access keys, and what the holder of a key may do."""

from __future__ import annotations

import hashlib
from collections.abc import Iterator, Sequence
from functools import cached_property

from holdfast_kvstore.cluster.sites import moved
from holdfast_kvstore.errors import NotFound, PermissionDenied, Unauthenticated
from holdfast_kvstore.objects.access import KEY_ID_CHARACTERS, Action, matches
from holdfast_kvstore.objects.names import shortened
from holdfast_kvstore.reasons import Reason
from holdfast_metanode.state import key_history, revocations, rights, tables
from holdfast_metanode.state.levels import rules_in
from holdfast_metanode.state.namespace.catalog import volume_of_id
from holdfast_metanode.state.rights import Rule, VolumeRights, covers_everything, grants
from holdfast_metanode.state.sites.diverged import check_readable
from holdfast_metanode.store.interface import Reader, Writer
from holdfast_metanode.upgrade.rules import Rules
from holdfast_proto import command_pb2 as records
from holdfast_proto import namespace_pb2 as ns

_TENANT_RULES = (Rule(actions=list(Action)),)
_VOLUMES_KEPT_MAX = 64
_ON_FILES: dict[Action | None, Action] = {Action.WRITE: Action.CREATE}


def api_key_id(stored: records.KeyHash) -> str:
    """Returns a public id for a tenant's API key. It is made from the salt, which is no secret."""
    return f"api-{stored.salt[:4].hex()}"


def is_earlier_creator(tenant: records.TenantRecord, creator: str) -> bool:
    """Returns whether something may have been created by another API key than the newest. What has
    no `creator` is older than feature level 11, and counts while the tenant has an old key."""
    return creator != api_key_id(tenant.keys[0]) if creator else len(tenant.keys) > 1


def find_access_key(reader: Reader, key_id: str) -> records.AccessKeyRecord | None:
    """Returns an access key of any tenant, or None if there is none or it was revoked.

    A derived key counts as revoked if its parent is. A key that a role has issued counts as revoked
    once that role is changed or deleted.
    """
    key = stored_access_key(reader, key_id)
    if key is None or key.is_revoked or not has_current_role(reader, key.info):
        return None
    for rule in filter(rights.names_only_groups, key.info.scope.rules or [key.info.scope]):
        if rules_in(reader).limits_groups:  # Earlier releases stored such rules.
            rule.topics.append("*")
    if not key.info.parent:
        return key
    if key.info.parent.startswith("api-"):
        tenant = reader.get(tables.u32_key(tables.TENANTS, key.tenant_number)) or b""
        api_keys = records.TenantRecord.FromString(tenant).keys
        has_parent = key.info.parent in map(api_key_id, api_keys)
    else:
        has_parent = find_access_key(reader, key.info.parent) is not None
    return key if has_parent else None


def has_current_role(reader: Reader, key: ns.AccessKeyInfo) -> bool:
    """Returns False if a key comes from a role that has been changed or deleted since."""
    if not key.subject:
        return True
    role = stored_access_key(reader, key.role.id)
    return role is not None and role.info.role == key.role


def find_role(reader: Reader, tenant_number: int, name: str) -> records.AccessKeyRecord | None:
    """Returns the record of a role, or None."""
    return stored_access_key(reader, (reader.get(_role_row(tenant_number, name)) or b"").decode())


def role_ids(reader: Reader, tenant_number: int, after: str = "") -> Iterator[str]:
    """Yields the ids of a tenant's roles whose names sort after `after`."""
    for _, role_id in reader.scan(_role_row(tenant_number, ""), after.encode() + b"\0"):
        yield role_id.decode()


def _role_row(tenant_number: int, name: str) -> bytes:
    return tables.u32_key(tables.ROLE_NAMES, tenant_number) + name.encode()


def stored_access_key(reader: Reader, key_id: str) -> records.AccessKeyRecord | None:
    """Returns the record of an access key, whether or not it is still valid."""
    is_id = len(key_id) == KEY_ID_CHARACTERS
    data = reader.get(tables.ACCESS_KEYS + key_id.encode()) if is_id else None
    return None if data is None else records.AccessKeyRecord.FromString(data)


def access_key_ids(reader: Reader, tenant_number: int, after: str = "") -> Iterator[str]:
    """Yields the ids of a tenant's access keys that sort after `after`."""
    prefix = tables.u32_key(tables.TENANT_ACCESS_KEYS, tenant_number)
    for key, _ in reader.scan(prefix, after[:KEY_ID_CHARACTERS].encode() + b"\0"):
        yield key[len(prefix) :].decode()


def put_access_key(writer: Writer, key: records.AccessKeyRecord) -> None:
    """Stores an access key."""
    key_id = key.info.id.encode()
    if key.info.subject and (former := stored_access_key(writer, key.info.id)):
        revocations.unindex_key(writer, former)  # It may be of an earlier version of the role.
    revocations.index_key(writer, key)
    writer.put(tables.ACCESS_KEYS + key_id, key.SerializeToString())
    writer.put(tables.u32_key(tables.TENANT_ACCESS_KEYS, key.tenant_number) + key_id, b"")
    if key.HasField("trust"):
        writer.put(_role_row(key.tenant_number, key.info.role.name), key_id)


def delete_access_key(writer: Writer, tenant_number: int, key_id: str) -> None:
    """Removes an access key or a role."""
    if key := stored_access_key(writer, key_id):
        revocations.unindex_key(writer, key)
        if key.HasField("trust"):
            writer.delete(_role_row(tenant_number, key.info.role.name))
    writer.delete(tables.ACCESS_KEYS + key_id.encode())
    writer.delete(tables.u32_key(tables.TENANT_ACCESS_KEYS, tenant_number) + key_id.encode())
    key_history.forget_use(writer, tenant_number, key_id)


class Caller:
    """An authenticated holder of a tenant's own API key (`key` is None) or of an access key.

    Each rule of a key permits its own actions on its own resources. So every check of an action
    also names the resource.
    """

    def __init__(
        self, tenant_number: int, key: ns.AccessKeyInfo | None, site: str = "", volume: str = ""
    ) -> None:
        self.tenant_number = tenant_number
        self.key = key
        self.site = site
        """The other site that authenticated the caller, or "" for a local caller."""
        self._site_volume = volume
        """The only volume that a call from another site may use."""
        self._rules: Sequence[Rule] = _TENANT_RULES
        if key is not None:
            self._rules = list(key.scope.rules) or [key.scope]
        self._rights: dict[int, VolumeRights] = {}
        self._covered_volume: str | None = None
        """The last volume that the key was found to be valid for."""

    @classmethod
    def of(cls, reader: Reader, principal: records.Principal, now_ms: int) -> Caller:
        """Returns the principal's caller. Raises Unauthenticated if its key is no longer valid."""
        if principal.site:
            key = principal.site_key if principal.HasField("site_key") else None
            return cls(principal.tenant_number, key, principal.site, principal.site_volume)
        if not principal.access_key:
            return cls(principal.tenant_number, None)
        record = find_access_key(reader, principal.access_key)
        if record is None:
            raise Unauthenticated(f"access key {principal.access_key} was revoked")
        if 0 < record.info.expires_at_ms <= now_ms:
            raise Unauthenticated(f"access key {principal.access_key} has expired")
        return cls(principal.tenant_number, record.info)

    @property
    def principal(self) -> records.Principal:
        if self.site:
            return records.Principal(
                tenant_number=self.tenant_number,
                site=self.site,
                site_volume=self._site_volume,
                site_key=self.key,
            )
        key_id = self.key.id if self.key else ""
        return records.Principal(tenant_number=self.tenant_number, access_key=key_id)

    @property
    def owner_id(self) -> str:
        """The id that owns the caller's triggers: its key's, or that of the role that issued it."""
        if self.key is None or self.site:
            return ""
        return self.key.role.id if self.key.subject and not self.key.parent else self.key.id

    @property
    def creator_id(self) -> str:
        """The id that marks the uploads, files and volumes that the caller creates.

        All keys that a role issues to one subject share one id, because AWS SDKs get a new key at
        each renewal and must still own what they created.
        """
        if self.key is None:
            return ""
        if not self.key.subject or self.key.parent:
            return self.key.id
        return f"{self.key.role.id}:{hashlib.sha256(self.key.subject.encode()).hexdigest()[:32]}"

    @cached_property
    def session_prefix(self) -> bytes:
        """The prefix of the caller's client ids, so that no other caller gets its stored
        results."""
        return self.principal.SerializeToString()

    @property
    def reads_everything(self) -> bool:
        """Whether the key may read every volume, space and topic of its tenant."""
        return any(map(covers_everything, self._granting(Action.READ)))

    def may_move_chunks(self, action: Action | None = None) -> bool:
        """Returns whether the key permits any file or topic operation that needs `action` on
        chunks."""
        return any(
            (rights.has_volumes(rule) and grants(rule, _ON_FILES.get(action, action)))
            or (rights.has_topics(rule) and grants(rule, action))
            for rule in self._rules
        )

    def _granting(self, action: Action | None) -> Iterator[Rule]:
        return (rule for rule in self._rules if grants(rule, action))

    def require_tenant_key(self, what: str) -> None:
        """Raises PermissionDenied for an access key."""
        if self.key is not None:
            raise PermissionDenied(f"{what} needs the tenant's own API key, not an access key")

    def require_audit_reader(self) -> None:
        if self.site or not list(self._granting(Action.AUDIT)):
            raise self._denied("read the audit log")

    # ------------------------------------------------------------------------ spaces

    def covers_space(self, name: str, action: Action | None = None) -> bool:
        return any(
            matches(name, rule.spaces) or covers_everything(rule) for rule in self._granting(action)
        )

    def require_space(self, name: str, action: Action | None = None) -> None:
        if not self.covers_space(name, action):
            raise self._denied(f"{action or 'use'} space {shortened(name)}")

    # ------------------------------------------------------------------------ topics

    @property
    def has_topics(self) -> bool:
        """Whether the key is valid for any topic. Topics are not shared with other sites."""
        return not self.site and any(map(rights.has_topics, self._rules))

    def covers_topic(self, name: str, action: Action | None = None) -> bool:
        if self.site or self.key is None:
            return not self.site
        return any(
            matches(name, rule.topics) or covers_everything(rule) for rule in self._granting(action)
        )

    @property
    def readable_topics(self) -> list[str]:
        """The names of the topics that the key may read. A name may end with "*"."""
        rules = list(self._granting(Action.READ))
        if any(map(covers_everything, rules)):
            return ["*"]
        return sorted({name for rule in rules for name in rule.topics})

    def require_topic(self, name: str, action: Action | None = None) -> None:
        if not self.covers_topic(name, action):
            raise self._denied(f"{action or 'use'} topic {shortened(name)}")

    def covers_group(self, name: str) -> bool:
        """Returns whether the key may use a consumer group's offsets, in the topics it may read.

        All of a key's rules that read topics name the same groups.
        """
        return not self.site and any(
            rights.has_topics(rule) and (not rule.groups or matches(name, rule.groups))
            for rule in self._granting(Action.READ)
        )

    def require_group(self, name: str) -> None:
        if not self.covers_group(name):
            raise self._denied(f"use group {shortened(name)}", reason=Reason.GROUP_DENIED)

    def require_group_member(self, name: str, rules: Rules) -> None:
        """Raises PermissionDenied unless the key may join a group and change its offsets. Any
        group could be another's, so a key that only reads a topic must name it."""
        self.require_group(name)
        if rules.limits_groups and not self._changes_groups:
            what = f"change group {shortened(name)}, as it only reads a topic and names no group"
            raise self._denied(f"{what} (`--group`)", reason=Reason.GROUP_DENIED)

    @cached_property
    def _changes_groups(self) -> bool:
        changes = (Action.WRITE, Action.DELETE, Action.MANAGE)
        return any(
            rights.has_topics(it) and it.groups for it in self._granting(Action.READ)
        ) or all(
            any(self.covers_topic(topic, it) for it in changes) for topic in self.readable_topics
        )

    # ------------------------------------------------------------------------ volumes

    def _rules_on(self, volume: str) -> list[Rule]:
        if self.site and volume != self._site_volume:
            return []
        return [
            rule
            for rule in self._rules
            if (matches(volume, rule.volumes) if rule.volumes else rights.has_volumes(rule))
        ]

    def covers_volume(self, name: str) -> bool:
        """Returns whether the key is valid for a volume and its snapshots."""
        if (self.key is None and not self.site) or name == self._covered_volume:
            return True
        if is_covered := bool(self._rules_on(name)):
            self._covered_volume = name
        return is_covered

    def covers(self, volume: ns.VolumeRecord) -> bool:
        return volume.tenant_number == self.tenant_number and self.covers_volume(volume.name)

    def rights_in(self, name: str) -> VolumeRights:
        return self._rights_of(self._rules_on(name.partition("@")[0]))

    def rights_in_id(self, reader: Reader, volume_id: int) -> VolumeRights:
        """Returns the key's rights in a volume that the caller opens next. Raises NotFound."""
        found = self._rights.get(volume_id)
        if found is None:
            if len(self._rights) >= _VOLUMES_KEPT_MAX:
                self._rights.clear()
            if self.key is None or not self.key.scope.rules:
                # Do not look the volume up yet. Older members do so only in `open_volume`, and all
                # members must return the same error.
                found = self._rights_of(self._rules)
            else:
                found = self.rights_in(self._own_volume(reader, volume_id).name)
            self._rights[volume_id] = found
        return found

    def _rights_of(self, rules: Sequence[Rule]) -> VolumeRights:
        inherited = self.key.scope.read_prefixes if self.key and rules else ()
        return VolumeRights(rules, inherited, self._denied, len(self._rules) > len(rules))

    def require_volume(self, name: str, action: Action | None = None) -> None:
        """Raises PermissionDenied unless the key covers a volume, and permits `action` on all of
        its paths."""
        name = name.partition("@")[0]
        if not (self.rights_in(name).allows(action, "") if action else self.covers_volume(name)):
            raise self._denied(f"{action or 'use'} volume {shortened(name)}")

    def open_volume(self, reader: Reader, volume_id: int) -> ns.VolumeRecord:
        """Returns a volume or snapshot that the key covers. Raises NotFound, PermissionDenied,
        and `moved` if its home is another site."""
        volume = self._own_volume(reader, volume_id)
        if not self.covers_volume(volume.name):
            raise self._denied("use this volume")
        if volume.is_away:
            raise moved(volume.name, volume.id, volume.home)
        check_readable(reader, volume)
        return volume

    def _own_volume(self, reader: Reader, volume_id: int) -> ns.VolumeRecord:
        volume = volume_of_id(reader, volume_id) or _owner_of_moved_snapshot(reader, volume_id)
        if volume is None or volume.tenant_number != self.tenant_number:
            raise NotFound("the volume or snapshot was deleted", reason=Reason.VOLUME_GONE)
        return volume

    def _denied(self, what: str, **details: str) -> PermissionDenied:
        if self.key is None:
            assert self.site, "a tenant's own key permits everything"
            return PermissionDenied(f"site {self.site!r} may not {what}")
        return PermissionDenied(
            f"access key {self.key.id} may not {what}: see its limits with `holdfast key list`",
            **details,
        )


def _owner_of_moved_snapshot(reader: Reader, snapshot_id: int) -> ns.VolumeRecord | None:
    number = reader.get(tables.u64_key(tables.MOVED_SNAPSHOTS, snapshot_id))
    owner = None if number is None else volume_of_id(reader, int.from_bytes(number, "big"))
    return owner if owner is not None and owner.is_away else None
