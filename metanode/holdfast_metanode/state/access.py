"""Access keys, and what the holder of a key may do."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from holdfast_kvstore.errors import NotFound, PermissionDenied, Unauthenticated
from holdfast_kvstore.objects.access import KEY_ID_CHARACTERS, Action
from holdfast_kvstore.objects.names import shortened
from holdfast_kvstore.sites import moved
from holdfast_metanode.state import tables
from holdfast_metanode.state.namespace.catalog import volume_of_id
from holdfast_metanode.state.sites.diverged import check_readable
from holdfast_metanode.store.interface import Reader, Writer
from holdfast_proto import command_pb2 as records
from holdfast_proto import namespace_pb2 as ns


def api_key_id(stored: records.KeyHash) -> str:
    """Names a tenant's own key. The salt is no secret, and differs between its two keys."""
    return f"api-{stored.salt[:4].hex()}"


def find_access_key(reader: Reader, key_id: str) -> records.AccessKeyRecord | None:
    """Returns an access key of any tenant, or None if there is none or it was revoked.

    A derived key is revoked with its parent.
    """
    key = stored_access_key(reader, key_id)
    if key is None or not key.info.parent:
        return key
    if key.info.parent.startswith("api-"):
        tenant = reader.get(tables.u32_key(tables.TENANTS, key.tenant_number)) or b""
        has_parent = key.info.parent in map(
            api_key_id, records.TenantRecord.FromString(tenant).keys
        )
    else:
        has_parent = stored_access_key(reader, key.info.parent) is not None
    return key if has_parent and not key.is_revoked else None


def stored_access_key(reader: Reader, key_id: str) -> records.AccessKeyRecord | None:
    """Returns the record of an access key, whether or not it is still valid."""
    is_id = len(key_id) == KEY_ID_CHARACTERS
    data = reader.get(tables.ACCESS_KEYS + key_id.encode()) if is_id else None
    return None if data is None else records.AccessKeyRecord.FromString(data)


def access_key_ids(reader: Reader, tenant_number: int, after: str = "") -> Iterator[str]:
    """Yields the ids of a tenant's access keys that sort behind `after`."""
    prefix = tables.u32_key(tables.TENANT_ACCESS_KEYS, tenant_number)
    for key, _ in reader.scan(prefix, after[:KEY_ID_CHARACTERS].encode() + b"\0"):
        yield key[len(prefix) :].decode()


def put_access_key(writer: Writer, key: records.AccessKeyRecord) -> None:
    """Stores an access key."""
    key_id = key.info.id.encode()
    writer.put(tables.ACCESS_KEYS + key_id, key.SerializeToString())
    writer.put(tables.u32_key(tables.TENANT_ACCESS_KEYS, key.tenant_number) + key_id, b"")


def delete_access_key(writer: Writer, tenant_number: int, key_id: str) -> None:
    """Removes an access key."""
    writer.delete(tables.ACCESS_KEYS + key_id.encode())
    writer.delete(tables.u32_key(tables.TENANT_ACCESS_KEYS, tenant_number) + key_id.encode())


class Caller:
    """An authenticated holder of a tenant's own API key (`key` is None) or of an access key."""

    def __init__(
        self, tenant_number: int, key: ns.AccessKeyInfo | None, site: str = "", volume: str = ""
    ) -> None:
        self.tenant_number = tenant_number
        self.key = key
        self.site = site
        """The site that has authenticated the caller, unless it is this one."""
        self._site_volume = volume
        """The only volume that a call from another site may use."""

    @classmethod
    def of(cls, reader: Reader, principal: records.Principal, now_ms: int) -> Caller:
        """Raises Unauthenticated if the access key was revoked or has expired."""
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
        """The caller as a command names it."""
        if self.site:
            return records.Principal(
                tenant_number=self.tenant_number,
                site=self.site,
                site_volume=self._site_volume,
                site_key=self.key,
            )
        key_id = self.key.id if self.key else ""
        return records.Principal(tenant_number=self.tenant_number, access_key=key_id)

    def may(self, action: Action) -> bool:
        """Returns whether the key permits `action` on what it covers."""
        return self.key is None or action in self.key.scope.actions

    @property
    def reads_everything(self) -> bool:
        """Whether the key may read every volume, space and topic of its tenant."""
        return self.may(Action.READ) and self._covers_everything

    @property
    def _covers_everything(self) -> bool:
        scope = self.key.scope if self.key else ns.AccessScope()
        return not (scope.volumes or scope.prefixes or scope.spaces or scope.topics)

    def require_tenant_key(self, what: str) -> None:
        """Raises PermissionDenied for an access key."""
        if self.key is not None:
            raise PermissionDenied(f"{what} needs the tenant's own API key, not an access key")

    def require_audit_reader(self) -> None:
        """Raises PermissionDenied unless the key may read the tenant's audit log."""
        if self.site or not self.may(Action.AUDIT):
            raise self._denied("read the audit log")

    # ------------------------------------------------------------------------ spaces

    def covers_space(self, name: str) -> bool:
        """Returns whether the key is valid for a space."""
        return self.key is None or _matches(name, self.key.scope.spaces) or self._covers_everything

    def require_space(self, name: str, action: Action | None = None) -> None:
        """Raises PermissionDenied unless the key covers a space and permits `action`."""
        if not self.covers_space(name) or (action and not self.may(action)):
            raise self._denied(f"{action or 'use'} space {shortened(name)}")

    # ------------------------------------------------------------------------ topics

    @property
    def has_topics(self) -> bool:
        """Whether the key is valid for any topic. Topics are not shared with other sites."""
        if self.site:
            return False
        return self.key is None or bool(self.key.scope.topics) or self._covers_everything

    def covers_topic(self, name: str) -> bool:
        """Returns whether the key is valid for a topic."""
        if self.site:
            return False
        return self.key is None or _matches(name, self.key.scope.topics) or self._covers_everything

    def require_topic(self, name: str, action: Action | None = None) -> None:
        """Raises PermissionDenied unless the key covers a topic and permits `action`."""
        if not self.covers_topic(name) or (action and not self.may(action)):
            raise self._denied(f"{action or 'use'} topic {shortened(name)}")

    def covers_group(self, name: str) -> bool:
        """Returns whether the key may use a consumer group's offsets, in the topics it covers."""
        groups = self.key.scope.groups if self.key else ()
        may_consume = self.has_topics and self.may(Action.READ)
        return may_consume and (not groups or _matches(name, groups))

    def require_group(self, name: str) -> None:
        """Raises PermissionDenied unless the key may use a consumer group."""
        if not self.covers_group(name):
            raise self._denied(f"use group {shortened(name)}", reason="group")

    # ------------------------------------------------------------------------ volumes

    @property
    def has_volumes(self) -> bool:
        """Whether the key is valid for any volume."""
        scope = self.key.scope if self.key else None
        return scope is None or bool(scope.volumes or scope.prefixes) or self._covers_everything

    def covers_volume(self, name: str) -> bool:
        """Returns whether the key is valid for a volume and its snapshots."""
        if self.site and name != self._site_volume:
            return False
        if self.key is not None and self.key.scope.volumes:
            return _matches(name, self.key.scope.volumes)
        return self.has_volumes

    def covers_path(self, path: str) -> bool:
        """Returns whether `path` starts with one of the key's prefixes, if it has any."""
        prefixes = self.key.scope.prefixes if self.key else ()
        return not prefixes or any(map(path.startswith, prefixes))

    def inherits_read(self, path: str) -> bool:
        """Returns whether a derived key may stat and open `path` because its parent may.

        Commands must not ask this, because members of an earlier release would decide otherwise.
        """
        return self.key is not None and any(map(path.startswith, self.key.scope.read_prefixes))

    def require_volume(self, name: str, action: Action | None = None) -> None:
        """Raises PermissionDenied unless the key covers a volume, and permits `action` on all of
        its paths."""
        name = name.partition("@")[0]
        if not self.covers_volume(name) or (
            action and not (self.may(action) and self.covers_path(""))
        ):
            raise self._denied(f"{action or 'use'} volume {shortened(name)}")

    def open_volume(self, reader: Reader, volume_id: int) -> ns.VolumeRecord:
        """Returns a volume or snapshot that the key covers. Raises NotFound, PermissionDenied,
        and `moved` if its home is another site."""
        volume = volume_of_id(reader, volume_id) or _owner_of_moved_snapshot(reader, volume_id)
        if volume is None or volume.tenant_number != self.tenant_number:
            raise NotFound("the volume or snapshot was deleted", gone="volume")
        if not self.covers_volume(volume.name):
            raise self._denied("use this volume")
        if volume.is_away:
            raise moved(volume.name, volume.id, volume.home)
        check_readable(reader, volume)
        return volume

    def require_path(self, path: str, *actions: Action, exact: bool = False) -> str:
        """Returns `path` if the key permits all `actions` on it. Raises PermissionDenied.

        For a key with the prefix "a/", the path "a" can only mean the directory, so "a/" is
        returned, unless `exact` is set.
        """
        if self.key is None:
            return path
        for action in actions:
            if not self.may(action):
                raise self._denied(f"{action} {shortened(path)}")
        if self.covers_path(path):
            return path
        if path and not exact and self.covers_path(path + "/"):
            return path + "/"
        raise self._denied(f"{actions[0]} {shortened(path)}")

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


def _matches(name: str, patterns: Iterable[str]) -> bool:
    return any(
        name.startswith(pattern[:-1]) if pattern.endswith("*") else name == pattern
        for pattern in patterns
    )
