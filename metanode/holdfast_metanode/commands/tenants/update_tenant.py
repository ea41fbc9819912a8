"""Sets a tenant's limits on storage and metadata, and suspends or resumes it."""

from __future__ import annotations

from holdfast_kvstore.errors import FailedPrecondition
from holdfast_metanode.commands.operation import declare
from holdfast_metanode.state import levels
from holdfast_metanode.state.change import Change
from holdfast_proto import accounts_pb2
from holdfast_proto import command_pb2 as records


@declare("update_tenant", level=levels.RECOVERY)
def apply(change: Change, request: accounts_pb2.UpdateTenantRequest) -> records.Result:
    """A limit below the present usage is accepted, and then refuses growth. Raises NotFound."""
    tenant = change.tenant(request.name)
    if tenant.state == accounts_pb2.TENANT_STATE_DELETING:
        raise FailedPrecondition(f"tenant {tenant.name!r} is being deleted, which cannot be undone")
    if request.HasField("storage_limit_bytes"):
        tenant.storage_limit_bytes = request.storage_limit_bytes
    if request.HasField("metadata_limit_bytes"):
        tenant.metadata_limit_bytes = request.metadata_limit_bytes
    if request.HasField("suspended"):
        tenant.state = accounts_pb2.TENANT_STATE_ACTIVE
        if request.suspended:
            tenant.state = accounts_pb2.TENANT_STATE_SUSPENDED
    change.put_tenant(tenant)
    return records.Result(tenant=tenant)
