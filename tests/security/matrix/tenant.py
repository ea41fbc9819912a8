"""A tenant with every kind of key and object, whose state can be compared and restored."""

from contextlib import suppress
from functools import cache, partial

import pyarrow as pa

import holdfast
from holdfast_gateways.tables import Warehouse
from holdfast_proto.streams_pb2 import GroupMembership
from tests.security.matrix.keys import DERIVED, EVERYTHING, RULES, Key
from tests.support.iceberg.clients import put_rows
from tests.support.kafka.group_requests import subscription

SETUP = "setup"
"""The protocol under which the audit log records the preparations."""
ROWS = pa.table({"marked-column": ["marked-row"], "id": [1]})
ISSUER = "https://127.0.0.1:1"
"""Roles name it, and no token does, so it is never contacted."""
BLOCK = b"marked-block".ljust(4096)
_KEPT = {"hidden-topic", "hidden-space", "hidden-trigger", "other"}
_YEAR_MS = 365 * 86_400_000


def membership(name):
    member = {"id": name, "protocols": ["range"], "metadata": [subscription(["lake"])]}
    return GroupMembership(protocol_type="consumer", members=[member]).SerializeToString()


class Tenant:
    """`cluster` is its client with the tenant's own key, and `lake` the volume that rows use."""

    def __init__(self, deployment, name):
        self.name, self._deployment = name, deployment
        self.is_usable = True
        self.is_spent = False
        """Whether a row has changed something that `restore` cannot take back."""
        """False once a row has failed, and may have left anything behind."""
        self.cluster, secret = deployment.create_tenant(name)
        self.own = Key("own", name, name, secret)
        self._fill()
        self.keys = [self.own, *self._valid_keys(), *self._invalid_keys(), deployment.foreign]
        self.cluster.audit.configure(default_level="all", statements=True)
        self.restore(_RESTORE)
        self.baseline = self.state()

    def create_key(self, kind, rules, refusal="", **options):
        made = self.cluster.keys.create(rules=rules, **options)
        self._deployment.secrets.add(made.secret)
        return Key(kind, self.name, made.id, made.secret, rules, refusal)

    def _valid_keys(self):
        yield from (self.create_key(kind, rules) for kind, rules in RULES.items())
        derived = self.cluster.keys.derive("lake", "in/")
        self._deployment.secrets.add(derived.secret)
        yield Key("derived", self.name, derived.id, derived.secret, DERIVED)

    def _invalid_keys(self):
        yield self.create_key("expired", [EVERYTHING], "unauthenticated", expires_in=0.001)
        revoked = self.create_key("revoked", [EVERYTHING], "unauthenticated")
        self.cluster.keys.revoke(revoked.id)
        yield revoked
        valid = self.create_key("", [EVERYTHING], description="hidden-key")
        yield Key("swapped", self.name, valid.secret, valid.id, [], "unauthenticated")
        yield self._deployment.suspended_key(f"{self.name}-suspended")

    def _fill(self):
        cluster = self.cluster
        template = cluster.volume("template", create=True, audit="all")
        template.put("in/file", b"text\nmarked-bytes\n", metadata={"note": "marked-attribute"})
        template.batch.put(
            {
                "in/marked-name": b"",
                "in/plain": b"plain",
                "out/file": b"text\nout\n",
                "hidden/hidden-name": b"text\nhidden-bytes\n",
                **_tables_and_vectors(self._deployment),
            }
        )
        template.snapshot("base")
        self._template = cluster.volume("template@base")
        for name in ("hidden-volume", "other"):
            cluster.volume(name, create=True)
        for name in ("hidden-topic", "other"):
            cluster.topic(name, create=True)
        cluster.streams.commit_offsets("hidden-group", {("hidden-topic", 0): (0, "")})
        cluster.triggers.create("hidden-trigger", topic="hidden-topic", schedule="0 0 29 2 *")
        cluster.space("hidden-space", create=True, block_bytes=len(BLOCK))
        self._space = cluster.space("lake", create=True, block_bytes=len(BLOCK))
        region = self._space.allocate(len(BLOCK))
        region.memory[: len(BLOCK)] = BLOCK
        self._space.put([b"block"], region.blocks(indices=[0]))

    # ------------------------------------------------------------------------ its state

    def state(self):
        """Returns all that a key could change, by part."""
        return {part: self.observe(part) for part in _OBSERVE}

    def observe(self, part):
        """Returns one part of the state. A path stands for the files that start with it."""
        if "/" in part:
            return [it for it in self._files() if it.path.startswith(part)]
        return _OBSERVE[part](self)

    def restore(self, parts):
        """Returns these parts to the baseline."""
        steps = {_RESTORE.get("files" if "/" in part else part) for part in parts}
        for step in dict.fromkeys(_RESTORE.values()):
            if step in steps:
                step(self)
        if "keys" in parts:
            self.baseline["keys"] = self.observe("keys")

    def _files(self):
        return list(self.lake.list(recursive=True))

    def _versions(self):
        return self.lake.objects.list_page("in/plain", versions=True)

    def _uploads(self):
        lake = self.lake
        return [(it.id, list(lake.upload(it.path, it.id).parts())) for it in lake.uploads()]

    def _volumes(self):
        fields = ("name", "quota_bytes", "quota_files", "snapshots", "audit")
        found = [_fields(it, fields) for it in self.cluster.describe_volumes()]
        with suppress(holdfast.NotFound):
            found.append(self.lake.objects.settings())
        return found

    def _topics(self):
        streams = self.cluster.streams
        fields = ("name", "partitions", "retention_ms", "audit")
        found = [_fields(it, fields) for it in streams.describe_all()]
        with suppress(holdfast.NotFound):
            found += [(it.start_offset, it.end_offset) for it in streams.describe("lake").ranges]
        return found + [(it.offset, it.metadata) for it in streams.committed("group", ["lake"])]

    def _blocks(self):
        return list(self._space.exists([b"block", b"new"]))

    def _restore_volumes(self):
        for name in {"lake", "lake-new"} & set(self.cluster.volumes()):
            self.cluster.delete_volume(name, force=True)
        self.lake = self._template.clone("lake")

    def _restore_topics(self):
        streams = self.cluster.streams
        for name in set(self.cluster.topics()) - _KEPT:
            streams.delete(name)
        self.cluster.topic("lake", create=True, audit="all").produce(b"marked-record")
        streams.commit_offsets("group", {("lake", 0): (0, "marked-offset")})

    def _restore_triggers(self):
        for name in {it.name for it in self.cluster.triggers.list()} - _KEPT:
            self.cluster.triggers.delete(name)

    def _restore_spaces(self):
        for name in set(self.cluster.spaces()) - _KEPT - {"lake"}:
            self.cluster.delete_space(name)
        self._space.delete([b"new"])

    def hide_a_rule(self):
        """Gives `lake` a lifecycle rule for all paths, and one for a prefix of only wide keys."""
        rule = partial(holdfast.LifecycleRule, expire_after_ms=_YEAR_MS)
        self.lake.objects.configure(lifecycle=[rule("all"), rule("hidden-rule", prefix="hidden/")])


def _fields(value, names):
    return [getattr(value, name) for name in names]


_OBSERVE = {
    "files": Tenant._files,
    "versions": Tenant._versions,
    "uploads": Tenant._uploads,
    "volumes": Tenant._volumes,
    "topics": Tenant._topics,
    "membership": lambda it: it.cluster.streams.membership("stored"),
    "triggers": lambda it: [(each.name, each.prefix) for each in it.cluster.triggers.list()],
    "roles": lambda it: [each.name for each in it.cluster.roles.list()],
    "spaces": lambda it: it.cluster.spaces(),
    "blocks": Tenant._blocks,
    # Derived and expired keys come and go.
    "keys": lambda it: {key.id for key in it.cluster.keys.list() if not key.expires_at_ms},
    "audit settings": lambda it: it.cluster.audit.settings(),
}
_RESTORE = {
    "triggers": Tenant._restore_triggers,
    **dict.fromkeys(("files", "versions", "uploads", "volumes"), Tenant._restore_volumes),
    "roles": lambda it: [it.cluster.roles.delete(each.name) for each in it.cluster.roles.list()],
    "topics": Tenant._restore_topics,
    "membership": lambda it: it.cluster.streams.store_membership("stored", b""),
    **dict.fromkeys(("spaces", "blocks"), Tenant._restore_spaces),
    "audit settings": lambda it: it.cluster.audit.configure(default_level="all", statements=True),
}


@cache
def _tables_and_vectors(deployment):
    """Returns the files of the table `in.table` and the index `inside`, which all tenants get."""
    cluster, _ = deployment.create_tenant("author")
    volume = cluster.volume("lake", create=True)
    warehouse = Warehouse(volume)
    warehouse.create_namespace("in", {"note": "marked-property"})
    for namespace in ("in.empty", "out"):
        warehouse.create_namespace(namespace)
    warehouse.create_table("in.table", ROWS.schema).append(ROWS)
    put_rows(
        volume, "hidden/rows.parquet", pa.table({"marked-column": ["hidden-bytes"], "id": [2]})
    )
    cluster.vector_index("lake", "inside", create=True, dimension=2).put(
        ["marked-vector"], [[1, 0]]
    )
    paths = [it.path for it in volume.list(recursive=True) if it.kind == "file"]
    return dict(zip(paths, volume.batch.get(paths), strict=True))
