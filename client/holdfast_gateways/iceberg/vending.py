"""What an engine needs to read and write a table's files through the S3 gateway."""

from __future__ import annotations

from urllib.parse import quote

from pyiceberg.typedef import Identifier

from holdfast import Cluster
from holdfast_gateways.tables import TableState
from holdfast_gateways.tables.properties import may_have_outside_files
from holdfast_kvstore.objects.access import NO_SESSION_TOKEN


def storage_settings(s3_url: str, state: TableState) -> dict[str, str]:
    """Returns the FileIO properties that lead to the S3 gateway."""
    bucket = state.io.bucket
    # With these, Java reads a cloned table's older files from the clone, not from their origin.
    aliases = {f"s3.access-points.{one}": bucket for one in state.io.origins if one != bucket}
    return aliases | {
        "s3.endpoint": s3_url,
        "s3.path-style-access": "true",
        # The gateway accepts any region. Without one, clients would ask AWS for it.
        "s3.region": "us-east-1",
        "client.region": "us-east-1",
    }


def vended_key(
    cluster: Cluster, is_access_key: bool, state: TableState, renewed_as: Identifier = ()
) -> dict[str, str]:
    """Returns the FileIO properties of a key for the table's location.

    The key also reads the caller's other files of the volume if the table may name such files, or
    if the caller may add them. pyiceberg uses one key for all files, and does not announce them.

    Args:
        cluster: The caller's client.
        is_access_key: Whether the caller's key is an access key, and not the tenant's own.
        state: The table.
        renewed_as: The table's name, under which Java clients renew the key before it expires.
    """
    io = state.io
    actions = ["read", "list"] if io.volume.is_snapshot else None
    prefix = f"{io.path_of(state.metadata.location.rstrip('/'))}/"
    inherit_reads = may_have_outside_files(state.metadata) or (
        actions is None
        and (not is_access_key or prefix.startswith(io.volume.permitted_prefixes("create")))
    )
    key = cluster.keys.derive(io.bucket, prefix, actions=actions, inherit_reads=inherit_reads)
    properties = {
        "s3.access-key-id": key.id,
        "s3.secret-access-key": key.secret,
        "s3.session-token": NO_SESSION_TOKEN,
        "s3.session-token-expires-at-ms": str(key.expires_at_ms),
    }
    if renewed_as:
        namespace, table = quote("\x1f".join(renewed_as[:-1])), quote(renewed_as[-1])
        path = f"v1/{io.volume.name}/namespaces/{namespace}/tables/{table}/credentials"
        properties["client.refresh-credentials-endpoint"] = path
    return properties
