"""The key with which gateways write the table of a topic."""

from __future__ import annotations

from holdfast_kvstore.objects.access import Action
from holdfast_kvstore.security.secret import Secret
from holdfast_kvstore.streams.settings import table_path
from holdfast_metanode.auth import access_keys
from holdfast_metanode.state.access import Caller
from holdfast_proto import command_pb2 as records
from holdfast_proto import namespace_pb2 as ns

_MARKER = ".namespace.json"


def new_table_key(
    secret: Secret, caller: Caller, topic: str, table: str, now_ms: int
) -> records.AccessKeyRecord:
    """Returns a key that reads the topic, and writes the table's namespace.

    The key permits nothing else: anyone who can change the table can redirect its files, and could
    thus misuse further rights. The key expires with the caller's access key, or with the role that
    issued that key. Raises InvalidArgument and PermissionDenied.
    """
    volume, *namespace, _ = table_path(table)
    caller.require_topic(topic, Action.READ)
    caller.require_volume(volume)
    rights, directory = caller.rights_in(volume), "/".join(namespace) + "/"
    rights.require(directory, Action.READ, Action.LIST, Action.WRITE, exact=True)
    deletes = [it for it in (Action.DELETE, Action.DELETE_CURRENT) if rights.allows(it, directory)]
    actions = [Action.READ, Action.LIST, Action.WRITE, *deletes[:1]]
    # To create a nested namespace, the key needs the marker file of each outer namespace.
    markers = ["/".join([*namespace[:it], _MARKER]) for it in range(1, len(namespace))]
    prefixes = [
        it for it in (directory, *markers) if all(rights.allows(one, it) for one in actions)
    ]
    rules = [
        ns.AccessScope(topics=[topic], actions=[Action.READ]),
        ns.AccessScope(volumes=[volume], prefixes=prefixes, actions=actions),
    ]
    info = ns.AccessKeyInfo(
        id=access_keys.new_key_id(),
        description=f"writes the table of topic {topic}",
        scope=access_keys.stored_scope(rules),
        created_at_ms=now_ms,
        parent=caller.owner_id,
    )
    if caller.key is not None and caller.key.subject:
        info.role.CopyFrom(caller.key.role)
        info.subject = caller.key.subject
    elif caller.key is not None:
        info.expires_at_ms = caller.key.expires_at_ms
    return access_keys.record_of(secret, caller.tenant_number, info)
