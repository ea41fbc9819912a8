"""Makes calls to the metadata nodes' own services with the key of a cell."""

from functools import partial

from google.protobuf import descriptor_pool
from google.protobuf.message_factory import GetMessageClass

from holdfast_metanode.services.registry import SERVICES
from tests.security.matrix.caller import Failed
from tests.security.matrix.tenant import SETUP

METHODS = {
    f"{service.name}.{method.name}": method
    for service in map(descriptor_pool.Default().FindServiceByName, SERVICES)
    for method in service.methods
}
AS_SETUP = [("holdfast-protocol", SETUP)]
_VOLUME_IDS = {}


def send(cell, name, fields, metadata=()):
    """Returns the first reply to a call."""
    method, key = METHODS[name], cell.key
    metadata = [
        ("authorization", f"Bearer {key.token}"),
        ("holdfast-tenant", key.tenant),
        *metadata,
    ]
    path = f"/{method.containing_service.full_name}/{method.name}"
    request = GetMessageClass(method.input_type)(**fields)
    (reply,) = cell.caller.rpc("native", path, [request], metadata, replies_max=1)
    return GetMessageClass(method.output_type).FromString(reply)


def _fields(cell, fields):
    """A preparation returns further fields as a dictionary, or the id of an upload."""
    if isinstance(cell.given, str):
        return fields | {"upload": cell.given}
    return fields | (cell.given if isinstance(cell.given, dict) else {})


def rpc(name, /, **fields):
    return lambda cell: send(cell, name, _fields(cell, fields))


def as_owner(cell, name, /, **fields):
    return send(cell.as_owner(), name, fields, AS_SETUP)


def volume_id(cell, name="lake"):
    volumes = as_owner(cell, "Namespace.ListVolumes").volumes
    return next(it.id for it in volumes if it.name == name)


def operate(cell, method, kind, fields, metadata=()):
    if (lake := cell.tenant.lake) not in _VOLUME_IDS:
        _VOLUME_IDS[lake] = volume_id(cell)
    operation = {"kind": kind, "volume": _VOLUME_IDS[lake], **fields}
    (result,) = send(cell, f"Namespace.{method}", {"operations": [operation]}, metadata).results
    if result.error.code:
        raise Failed(result.error.code, result)
    return result


def _operation(method, kind, path="", **fields):
    return lambda cell: operate(cell, method, kind, _fields(cell, {"path": path, **fields}))


write, read = partial(_operation, "Write"), partial(_operation, "Read")
write_outside = partial(write, volume=0)
"""For operations on slices and topics, in which clients name no volume."""
