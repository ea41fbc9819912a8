"""The operations of S3's API. Each is declared with `operation`, in one of these modules."""

from holdfast_gateways.s3.operations import (
    access_control,
    buckets,
    cors,
    delete,
    get,
    lifecycle,
    listing,
    notifications,
    parts,
    put,
    tagging,
    uploads,
)
from holdfast_gateways.s3.routing import Operation

_MODULES = (
    access_control,
    buckets,
    cors,
    delete,
    get,
    lifecycle,
    listing,
    notifications,
    parts,
    put,
    tagging,
    uploads,
)
OPERATIONS = [
    it for module in _MODULES for it in vars(module).values() if isinstance(it, Operation)
]
