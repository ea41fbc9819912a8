"""The size of a small metadata store, and its tenants."""

STORE_BYTES = 16 << 20


def tenant_named(running, name):
    return next((it for it in running.admin.list_tenants() if it.name == name), None)
