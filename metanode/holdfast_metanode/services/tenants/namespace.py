"""The `Namespace` service: files, volumes and access keys of the calling tenant."""

from __future__ import annotations

import base64
import hashlib
from functools import partial
from itertools import islice
from typing import Any

from holdfast_kvstore.errors import (
    HoldfastError,
    InvalidArgument,
    PermissionDenied,
)
from holdfast_kvstore.objects.access import DEFAULT_ACTIONS, PART_OF, Action
from holdfast_kvstore.objects.limits import (
    DERIVED_KEY_PERIOD_MS,
    DERIVED_READ_CHARACTERS_MAX,
    DERIVED_READS_MAX,
    PAGE_MAX,
)
from holdfast_kvstore.objects.names import check_volume_name, shortened
from holdfast_kvstore.reasons import Reason
from holdfast_kvstore.security.audit import CLIENT_ADDRESS_HEADER
from holdfast_kvstore.security.secret import Secret
from holdfast_metanode.audit.call import CALL, set_client_address
from holdfast_metanode.audit.rules import audited, not_audited
from holdfast_metanode.auth import access_keys
from holdfast_metanode.auth.access_keys import checked_rules, explicit_prefix, stored_scope
from holdfast_metanode.cluster.context import MemberContext, check_store_room
from holdfast_metanode.commands.files.batch import set_error
from holdfast_metanode.commands.machine import CHANGE_LOG
from holdfast_metanode.commands.merges.inputs import check_request, drop_defaults
from holdfast_metanode.services.calls.callers import (
    authenticate,
    authenticate_writer,
    calling_api_key,
    tenant_number,
)
from holdfast_metanode.services.calls.file_audit import count_denied, read_records, store_reads
from holdfast_metanode.services.calls.reading import read
from holdfast_metanode.services.calls.recalls import Blockers, recall_and_wait
from holdfast_metanode.services.calls.redaction import (
    redact_error,
    redact_listed,
    redact_volume,
    require_snapshot_lister,
)
from holdfast_metanode.services.calls.writes import (
    check_batch,
    session_id,
    write_command,
    write_reply,
)
from holdfast_metanode.services.tenants.new_space import (
    durable_chunk_bytes_max,
    reencoding_room_bytes,
    wait_pool_placed,
)
from holdfast_metanode.state.access import (
    Caller,
    access_key_ids,
    find_access_key,
    stored_access_key,
)
from holdfast_metanode.state.audit.files import audit_level
from holdfast_metanode.state.key_history import last_use
from holdfast_metanode.state.levels import rules_in
from holdfast_metanode.state.namespace import catalog
from holdfast_metanode.state.namespace.catalog import settings_of
from holdfast_metanode.state.namespace.clones import describe_clone
from holdfast_metanode.state.namespace.diff_reads import origin_name
from holdfast_metanode.state.namespace.layers import stack_of
from holdfast_metanode.state.namespace.reads import Reads
from holdfast_metanode.state.namespace.rows import ORPHAN, Rows
from holdfast_metanode.state.namespace.slice_copies import describe_reencoding
from holdfast_metanode.state.namespace.subtree_leases import wakeup_key
from holdfast_metanode.state.rights import grants
from holdfast_metanode.state.sites.gate import check_served
from holdfast_metanode.state.sites.residency import export_forbidden_by
from holdfast_metanode.state.view import StateView
from holdfast_metanode.store.interface import Reader
from holdfast_proto import command_pb2 as records
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto.audit_pb2 import AuditRecord
from holdfast_proto.namespace_pb2_grpc import NamespaceServicer

_POINT_READS = (ns.ReadOperation.STAT, ns.ReadOperation.OPEN)
_KEPT_READS_MAX = 512
"""The most callers whose open volumes are cached for STAT and OPEN. A write clears the cache."""
_WAIT_MS_MAX = 30_000
_NAME_CHARACTERS_MAX = 64
_READ_WORK_MAX = 2_000
_READ_BYTES_MAX = 4 << 20
"""A batch of reads ends after this much, because Raft's messages share the event loop."""
_REVOCATIONS_MAX = 16
"""The most revocations of derived keys with the same parent, scope and period."""


class NamespaceService(NamespaceServicer):
    """Serves files, volumes and access keys. Changes are authorized when their command is applied.

    Batches are audited by operation instead of by call, according to their volumes' audit levels.
    """

    def __init__(self, member: MemberContext) -> None:
        self._member = member
        self._grace_ms = member.config.volumes.gc_grace_s * 1000

    @not_audited
    async def Write(self, request: ns.WriteBatch, context: Any) -> ns.BatchResults:
        check_batch(len(request.operations))
        _, caller = await authenticate_writer(self._member)
        command = write_command(self._member, caller, request)
        result = await self._propose(command, caller, request)
        return write_reply(self._member, caller, request, result)

    @not_audited
    async def Read(self, request: ns.ReadBatch, context: Any) -> ns.BatchResults:
        check_batch(len(request.operations))
        member, run = self._member, partial(self._run_reads, request)
        reply, audited_reads, blockers = await read(member, run)
        if blockers:
            await recall_and_wait(member, blockers)
            reply, audited_reads, _ = await read(member, run, has_read_point=True)
        if request.wait_ms:
            end_ms = member.clock.monotonic_ms() + min(request.wait_ms, _WAIT_MS_MAX)
            first = request.operations[0]
            is_lease = first.kind == first.LEASE
            key = wakeup_key(first.volume, first.lease) if is_lease else (first.volume, CHANGE_LOG)
            # No other task runs between a read and the start of the wait, so no change is missed.
            while _has_no_news(request, reply) and (now_ms := member.clock.monotonic_ms()) < end_ms:
                if not await member.appends.appended(
                    tenant_number(), {key}, (end_ms - now_ms) / 1000
                ):
                    break
                reply, audited_reads, _ = await read(member, run, has_read_point=True)
        if audited_reads:
            disclosed = reply.SerializeToString(deterministic=True)
            await store_reads(member, request, audited_reads, disclosed)
        count_denied(self._member, request.operations, reply)
        return reply

    def _run_reads(
        self, request: ns.ReadBatch, view: StateView, caller: Caller
    ) -> tuple[ns.BatchResults, list[AuditRecord], Blockers]:
        memo, operations, nbytes = self._member.machine.memo, request.operations, 0
        reply = ns.BatchResults()
        reply.grace_ms, reply.can_wait, left = self._grace_ms, True, len(operations)
        if (reads := memo.pop(caller, None)) is None or not reads.reuse():
            reads = Reads(view.reader, caller, self._member.clock.unix_ms())
        if left == 1 and operations[0].kind in _POINT_READS and len(memo) < _KEPT_READS_MAX:
            memo[caller] = reads
        for operation in operations:
            result = reply.results.add()
            try:
                reads.run(operation, result)
            except HoldfastError as error:
                if error.reason is Reason.REPAIRING:
                    raise  # Fail the whole call, because clients do not retry single operations.
                set_error(result, error)
                redact_error(view.reader, caller, operation.volume, result)
            if left := left - 1:
                nbytes += result.ByteSize()
                if nbytes > _READ_BYTES_MAX or reads.work > _READ_WORK_MAX:
                    break
        if not reads.is_audited:
            return reply, [], reads.blockers
        return reply, read_records(view.reader, reads.volumes, operations, reply), reads.blockers

    @audited("name")
    async def CreateVolume(self, request: ns.VolumeRequest, context: Any) -> ns.VolumeRecord:
        tenant, _ = await authenticate_writer(self._member)
        with self._member.machine.view() as view:
            exists = catalog.find_volume(view.reader, tenant.number, request.name) is not None
        chunk_bytes_max = 0
        if not exists:
            check_store_room(self._member)
            chunk_bytes_max = await durable_chunk_bytes_max(self._member)
        volume = await self._manage("create_volume", request, chunk_bytes_max)
        await wait_pool_placed(self._member, volume, f"volume {volume.name!r}")
        return volume

    @not_audited
    async def DescribeVolume(self, request: ns.VolumeRequest, context: Any) -> ns.VolumeRecord:
        with await self._member.confirmed_view() as view:
            _, caller = authenticate(self._member, view)
            caller.require_volume(request.name)
            volume = catalog.get_volume(view.reader, caller.tenant_number, request.name, request.id)
            check_served(view.reader, volume, self._member.clock.unix_ms())
            orphans = Rows(view.reader, stack_of(view.reader, volume.layer)).scan(ORPHAN)
            volume.is_deleting = any(value for _, value in orphans)
            volume.settings.CopyFrom(settings_of(view.reader, volume))
            catalog.describe_room(volume, catalog.usage_of(view.reader, caller.tenant_number))
            volume.audit = audit_level(view.reader, volume)
            describe_reencoding(view.reader, volume)
            _describe_use(view.reader, caller, volume)
            volume.export_forbidden_by = export_forbidden_by(view.reader, volume)
            volume.is_encrypted = self._member.is_encrypted()
            return redact_volume(caller, volume)

    @not_audited
    async def ListVolumes(self, request: ns.VolumeQuery, context: Any) -> ns.VolumePage:
        return await read(self._member, partial(self._list_volumes, request))

    def _list_volumes(
        self, request: ns.VolumeQuery, view: StateView, caller: Caller
    ) -> ns.VolumePage:
        if request.name:
            check_volume_name("volume", request.name)
            caller.require_volume(request.name)
            require_snapshot_lister(caller, request)
            owner = catalog.get_volume(view.reader, caller.tenant_number, request.name)
            check_served(view.reader, owner, self._member.clock.unix_ms())
        start = request.start_after[:64] + "\0"
        found = catalog.scan_volumes(view.reader, caller.tenant_number, request.name, start)
        page, work = ns.VolumePage(), 0
        for count, volume in enumerate(found, 1):
            if caller.covers_volume(volume.name):
                volume.audit = audit_level(view.reader, volume)
                describe_reencoding(view.reader, volume)
                work += 0 if request.needs_only_ids else _describe_use(view.reader, caller, volume)
                page.volumes.append(redact_listed(caller, volume))
            if count == PAGE_MAX or work > _READ_WORK_MAX:
                page.next = volume.name
                break
        return page

    @audited("name")
    async def UpdateVolume(self, request: ns.VolumeRequest, context: Any) -> ns.VolumeRecord:
        if not request.redundancy:
            return await self._manage("update_volume", request)
        await authenticate_writer(self._member)
        check_store_room(self._member)
        what = f"the storage for {request.redundancy[:32]}"
        chunk_bytes_max = await durable_chunk_bytes_max(self._member)
        room_bytes = reencoding_room_bytes(self._member, request.redundancy)
        volume = await self._manage("update_volume", request, chunk_bytes_max, room_bytes)
        await wait_pool_placed(self._member, volume, what)
        return volume

    @audited("name")
    async def DeleteVolume(self, request: ns.VolumeRequest, context: Any) -> ns.VolumeRecord:
        return await self._manage("delete_volume", request)

    @audited("name", "target")
    async def SnapshotVolume(self, request: ns.VolumeRequest, context: Any) -> ns.VolumeRecord:
        check_store_room(self._member)
        await self._check_imported(request)
        return await self._manage("snapshot_volume", request)

    @audited("name", "target")
    async def CloneVolume(self, request: ns.VolumeRequest, context: Any) -> ns.VolumeRecord:
        check_store_room(self._member)
        await self._check_imported(request)
        return await self._manage("clone_volume", request)

    async def _check_imported(self, request: ns.VolumeRequest) -> None:
        """Refuses to copy an unfinished import, because the copy would not be marked."""
        tenant, caller = await authenticate_writer(self._member)
        with self._member.machine.view() as view:
            name = request.name[:_NAME_CHARACTERS_MAX]
            volume = catalog.find_volume(view.reader, tenant.number, name)
            if volume and caller.covers(volume) and catalog.is_importing(view.reader, volume):
                raise catalog.unfinished_import(volume)

    @audited("name", "target")
    async def RollbackVolume(self, request: ns.VolumeRequest, context: Any) -> ns.VolumeRecord:
        return await self._manage("rollback_volume", request)

    @audited("name")
    async def MergeVolume(self, request: ns.MergeRequest, context: Any) -> ns.MergeOutcome:
        _, caller = await authenticate_writer(self._member)
        check_store_room(self._member)
        check_request(request)
        request.DiscardUnknownFields()
        with self._member.machine.view() as view:
            name = request.name[:_NAME_CHARACTERS_MAX].partition("@")[0]
            clone = catalog.find_volume(view.reader, caller.tenant_number, name)
            if not rules_in(view.reader).settles_merges:
                drop_defaults(request)
        if clone is not None and not request.options.is_pull and (act := CALL.get().act):
            act.volume = origin_name(clone) or clone.name  # The merge changes the origin.
        batch = write_command(self._member, caller, ns.WriteBatch()).write_files
        address = CALL.get().connection.headers.get(CLIENT_ADDRESS_HEADER, "")
        set_client_address(batch.caller, address)
        command = records.Command(merge_volume=records.MergeCommand(batch=batch, request=request))
        return (await self._propose(command, caller, request)).merge

    async def _manage(
        self,
        operation: str,
        request: ns.VolumeRequest,
        chunk_bytes_max: int = 0,
        room_bytes: int | None = None,
    ) -> ns.VolumeRecord:
        _, caller = await authenticate_writer(self._member)
        request.DiscardUnknownFields()
        command = records.Command()
        arguments = records.VolumeCommand(
            principal=caller.principal,
            request=request,
            chunk_bytes_max=chunk_bytes_max,
            room_bytes=room_bytes,
        )
        getattr(command, operation).CopyFrom(arguments)
        return redact_volume(caller, (await self._propose(command, caller, request)).volume)

    @audited("description")
    async def CreateAccessKey(
        self, request: ns.AccessKeyRequest, context: Any
    ) -> ns.AccessKeyReply:
        tenant, caller = await authenticate_writer(self._member)
        caller.require_tenant_key("creating an access key")
        check_store_room(self._member)
        secret, now_ms = self._member.secret, self._member.clock.unix_ms()
        key = access_keys.record_of(
            secret, tenant.number, access_keys.new_key_info(request, now_ms)
        )
        key.creator = calling_api_key(self._member)
        result = await self._propose(records.Command(create_access_key=key), caller, request)
        # After a retry, the stored key is that of the first attempt.
        stored = result.access_key
        return ns.AccessKeyReply(key=stored.info, secret=access_keys.secret_of(secret, stored))

    @audited()
    async def DeriveAccessKey(
        self, request: ns.AccessKeyRequest, context: Any
    ) -> ns.AccessKeyReply:
        member, secret = self._member, self._member.secret
        member.require_leader()
        with await member.confirmed_view() as view:
            tenant, caller = authenticate(member, view)
            now_ms = member.clock.unix_ms()
            info = derived_info(caller, CALL.get().key, request, now_ms)
            info.id = derived_id(view.reader, secret, tenant.number, info)
            key = find_access_key(view.reader, info.id)
        if key is None:
            check_store_room(self._member)
            info.created_at_ms = now_ms
            new = access_keys.record_of(secret, tenant.number, info)
            result = await self._propose(records.Command(create_access_key=new), caller, request)
            key = result.access_key
        return ns.AccessKeyReply(key=key.info, secret=access_keys.secret_of(secret, key))

    @not_audited
    async def ListAccessKeys(self, request: ns.AccessKeyRequest, context: Any) -> ns.AccessKeyList:
        return await read(self._member, partial(_list_access_keys, request))

    @audited("id")
    async def RevokeAccessKey(
        self, request: ns.AccessKeyRequest, context: Any
    ) -> ns.AccessKeyReply:
        tenant, caller = await authenticate_writer(self._member)
        caller.require_tenant_key("revoking an access key")
        with self._member.machine.view() as view:
            if key := find_access_key(view.reader, request.id):
                CALL.get().note = f"description={key.info.description}"
        revoke = records.RevokeAccessKeyCommand(tenant_number=tenant.number, id=request.id)
        result = await self._propose(records.Command(revoke_access_key=revoke), caller, request)
        return ns.AccessKeyReply(key=result.access_key.info)

    async def _propose(
        self,
        command: records.Command,
        caller: Caller,
        request: ns.WriteBatch | ns.VolumeRequest | ns.MergeRequest | ns.AccessKeyRequest,
    ) -> records.Result:
        client_id = session_id(caller, request.client_id)
        return await self._member.proposer.propose(command, client_id, request.sequence)


def _describe_use(reader: Reader, caller: Caller, volume: ns.VolumeRecord) -> int:
    """As `describe_clone`, except for a key for folders, which is not told."""
    is_told = volume.origin and (caller.site or not caller.rights_in(volume.name).is_for_folders)
    return describe_clone(reader, volume) if is_told else 0


def _list_access_keys(
    request: ns.AccessKeyRequest, view: StateView, caller: Caller
) -> ns.AccessKeyList:
    ids = access_key_ids(view.reader, caller.tenant_number, request.id)
    found = (find_access_key(view.reader, key_id) for key_id in ids)
    valid = (key.info for key in found if key and not key.HasField("trust"))
    page = ns.AccessKeyList(keys=islice(valid, PAGE_MAX) if caller.key is None else [caller.key])
    for info in page.keys:
        info.last_used_at_ms = last_use(view.reader, caller.tenant_number, info.id)
    page.more = len(page.keys) == PAGE_MAX
    return page


def _has_no_news(request: ns.ReadBatch, reply: ns.BatchResults) -> bool:
    """Returns whether a batch polls one change log or subtree lease, and found no change."""
    operation, result = request.operations[0], reply.results[0]
    if len(request.operations) == 1 and operation.kind == operation.LEASE:
        return result.lease.state == ns.SubtreeLease.HELD
    if len(request.operations) > 1 or operation.kind != operation.CHANGES:
        return False
    has_moved = operation.HasField("position") and result.position != operation.position
    return not (has_moved or result.changes or result.more or result.HasField("error"))


def derived_info(
    caller: Caller, parent: str, request: ns.AccessKeyRequest, now_ms: int
) -> ns.AccessKeyInfo:
    """Returns a derived key without its id. Raises InvalidArgument and PermissionDenied.

    A derived key is short-lived, has a subset of the caller's rights, and is for query engines. Its
    id is a hash of its parent, scope and period. Equal requests therefore find the same key,
    whichever gateway sends them, and only the first one writes.
    """
    if len(request.scope.volumes) != 1 or len(request.scope.prefixes) != 1:
        raise InvalidArgument("a derived key has one volume and one prefix")
    volume, prefix = request.scope.volumes[0], explicit_prefix(request.scope.prefixes[0])
    if not prefix:
        raise InvalidArgument("a derived key needs a prefix that is not empty")
    check_volume_name("volume", volume)
    (wanted,), rights = checked_rules(request.scope), caller.rights_in(volume)
    held = [it for it in Action if grants(wanted, it) and rights.allows(it, prefix)]
    actions = [it for it in DEFAULT_ACTIONS if it in held]
    actions += [part for part, whole in PART_OF.items() if part in held and whole not in held]
    if caller.key is not None and caller.key.parent:
        raise PermissionDenied("a derived key cannot derive further keys")
    caller.require_volume(volume)
    if not actions:
        raise PermissionDenied(f"access key {parent} permits nothing on {shortened(prefix)}")
    end_ms = (now_ms // DERIVED_KEY_PERIOD_MS + 2) * DERIVED_KEY_PERIOD_MS
    scope = stored_scope([ns.AccessScope(volumes=[volume], prefixes=[prefix], actions=actions)])
    description = f"derived from {parent}"
    if request.inherit_reads and Action.READ in actions:
        scope.read_prefixes.extend(rights.prefixes(Action.READ))
        description += ", and reads what that key reads in the volume"
    elif (reads := request.scope.read_prefixes) and Action.READ in actions:
        if len(reads) > DERIVED_READS_MAX or sum(map(len, reads)) > DERIVED_READ_CHARACTERS_MAX:
            raise InvalidArgument(
                f"a derived key can read at most {DERIVED_READS_MAX} further paths, of "
                f"{DERIVED_READ_CHARACTERS_MAX} characters in all"
            )
        scope.read_prefixes.extend(rights.readable_within(reads))
        description += f", and reads {len(scope.read_prefixes)} further paths"
    return ns.AccessKeyInfo(
        parent=parent,
        description=description,
        scope=scope,
        expires_at_ms=min(end_ms, (caller.key and caller.key.expires_at_ms) or end_ms),
        role=caller.key.role if caller.key and caller.key.subject else None,
        subject=caller.key.subject if caller.key else "",
    )


def derived_id(reader: Reader, secret: Secret, tenant_number: int, info: ns.AccessKeyInfo) -> str:
    """Returns the id of the key that `info` describes. It skips the ids that were revoked."""
    seed = hashlib.blake2b(secret.reveal(), digest_size=32, person=b"hf derived id").digest()
    described = info.SerializeToString(deterministic=True)
    for attempt in range(_REVOCATIONS_MAX):
        digest = hashlib.blake2b(b"%d %d %b" % (tenant_number, attempt, described), key=seed)
        key_id = "HF" + base64.b32encode(digest.digest()).decode()[:18]
        stored = stored_access_key(reader, key_id)
        if stored is None or not stored.is_revoked:
            return key_id
    raise PermissionDenied("the keys derived for this prefix were revoked too often: try later")
