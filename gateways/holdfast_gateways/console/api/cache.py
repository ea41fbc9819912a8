"""A tenant's KV cache: its spaces by model, and its hit rates now and at other sizes."""

from __future__ import annotations

import re

from holdfast import Cluster
from holdfast_gateways.console.api.call import Call, plain
from holdfast_proto import meta_pb2 as pb

_FIELD = r'"{}":"([^"]*)'
"""Matches a string field in the JSON of an engine's fingerprint, which may be truncated."""
_ENGINE_NAME = re.compile(r"(.+?)(\.l\d+-\d+\..*|\.\d+-layers\..*|\.tier)?-[0-9a-f]{32}")
"""Matches an engine's space name: a prefix with the model type, the KV shard, and a digest."""


def describe(call: Call) -> object:
    """Returns a tenant's cache report. An operator who names no tenant gets the report of the first
    tenant that has spaces."""
    client, names = call.client, []
    if isinstance(client, Cluster):
        report, spaces = client.cache_report(), client.describe_spaces(usage=True)
    else:
        names = [tenant.name for tenant in client.list_tenants() if tenant.spaces]
        if not (name := call.arguments.text("tenant") or next(iter(names), "")):
            return {"report": None}
        report, spaces = client.cache_report(name), client.list_spaces(name)
    rows = [
        {"name": it.name, "model": model_of(it), "usage": it.usage}
        for it in spaces
        if it.name in report.spaces
    ]
    return plain({"report": report, "spaces": rows, "tenants": sorted({report.tenant, *names})})


def model_of(space: pb.SpaceInfo) -> str:
    """Returns a label that all spaces of one model share, such as those of its KV shards.

    The fingerprint is tried first, because the name of a space usually has only the model's type.
    """
    named = _ENGINE_NAME.fullmatch(space.name)
    if named is None or not space.fingerprint.startswith("sha256:"):
        return space.fingerprint or space.name
    if model := re.search(_FIELD.format("model"), space.fingerprint):
        return model[1]
    if (weights := re.search(_FIELD.format("weights"), space.fingerprint)) is None:
        return named[1]
    if weights[1].startswith("id:"):
        return weights[1].removeprefix("id:")
    return f"{named[1]} ({weights[1][:12]})"
