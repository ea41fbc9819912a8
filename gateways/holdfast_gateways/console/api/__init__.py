"""The JSON API behind the console's pages. It is private, and changes together with them.

The console checks a route's roles only to give a clear error. Access control is the cluster's job.
"""

from __future__ import annotations

from collections.abc import Callable

from holdfast_gateways.console.api import (
    account,
    audit,
    cache,
    cluster,
    gateways,
    query,
    review,
    streams,
    tables,
    tenants,
    volumes,
)
from holdfast_gateways.console.api.call import Call
from holdfast_gateways.console.sessions import Role

_OPERATOR = (Role.OPERATOR,)
_TENANT = (Role.TENANT,)
_ANY_KEY = (Role.TENANT, Role.ACCESS_KEY)

ROUTES: dict[str, tuple[tuple[Role, ...], Callable[[Call], object]]] = {
    "GET session": (tuple(Role), account.session),
    "GET cluster": (_OPERATOR, cluster.describe),
    "POST nodes/drain": (_OPERATOR, cluster.drain),
    "POST nodes/undrain": (_OPERATOR, cluster.undrain),
    "GET sites": (_OPERATOR, cluster.describe_sites),
    "GET tenants": (_OPERATOR, tenants.list_all),
    "POST tenants/create": (_OPERATOR, tenants.create),
    "POST tenants/quotas": (_OPERATOR, tenants.set_quotas),
    "POST tenants/qos": (_OPERATOR, tenants.set_qos),
    "POST tenants/limits": (_OPERATOR, tenants.set_limits),
    "POST tenants/suspend": (_OPERATOR, tenants.suspend),
    "POST tenants/resume": (_OPERATOR, tenants.resume),
    "POST tenants/delete": (_OPERATOR, tenants.delete),
    "GET tenant": (_OPERATOR + _TENANT, tenants.describe),
    "GET cache": (_OPERATOR + _TENANT, cache.describe),
    "GET audit": (_OPERATOR + _ANY_KEY, audit.page),
    "POST audit/verify": (_OPERATOR + _ANY_KEY, audit.verify),
    "GET audit/settings": (_TENANT, audit.settings),
    "POST audit/settings": (_TENANT, audit.configure),
    "GET keys": (_ANY_KEY, account.list_keys),
    "POST keys/create": (_TENANT, account.create_key),
    "POST keys/revoke": (_TENANT, account.revoke_key),
    "GET roles": (_TENANT, account.list_roles),
    "POST roles/create": (_TENANT, account.create_role),
    "POST roles/delete": (_TENANT, account.delete_role),
    "GET gateways": (_ANY_KEY, gateways.list_all),
    "GET tables": (_ANY_KEY, tables.list_all),
    "GET table": (_ANY_KEY, tables.describe),
    "GET topics": (_ANY_KEY, streams.list_topics),
    "GET topic": (_ANY_KEY, streams.describe_topic),
    "GET functions": (_ANY_KEY, streams.list_functions),
    "POST functions/replay": (_ANY_KEY, streams.replay),
    "GET volumes": (_ANY_KEY, volumes.list_all),
    "POST volumes/create": (_ANY_KEY, volumes.create),
    "GET volume": (_ANY_KEY, volumes.describe),
    "POST query": (_ANY_KEY, query.run),
    "GET file": (_ANY_KEY, volumes.preview),
    "POST file/link": (_ANY_KEY, volumes.download_link),
    "POST file/check": (_ANY_KEY, volumes.check_upload),
    "POST file/upload": (_ANY_KEY, volumes.open_upload),
    "POST snapshots/create": (_ANY_KEY, volumes.snapshot),
    "POST snapshots/delete": (_ANY_KEY, volumes.delete_snapshot),
    "POST snapshots/rollback": (_ANY_KEY, volumes.rollback),
    "POST snapshots/clone": (_ANY_KEY, volumes.clone),
    "GET changes": (_ANY_KEY, review.changes),
    "GET changes/patch": (_ANY_KEY, review.patch),
    "POST changes/merge": (_ANY_KEY, review.merge),
}
"""Maps a method and a path below /api/ to the permitted roles and the handler."""
