"""A random log of many clients' commands on files, with a few other commands between them."""

import random
from contextlib import suppress

from holdfast_kvstore.errors import QuotaExceeded
from holdfast_kvstore.objects.access import KEY_ID_CHARACTERS
from holdfast_kvstore.objects.slices import slice_id_of
from holdfast_metanode.state import sessions
from holdfast_proto import accounts_pb2
from holdfast_proto import command_pb2 as records
from holdfast_proto import meta_pb2 as meta
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto import streams_pb2 as pb
from tests.support.metanode.rig import MachineRig

Kind = ns.WriteOperation
KINDS = [kind for kind in Kind.Kind.values() for _ in range(1 + 2 * (kind == Kind.DELETE))]
DIRECTORIES = ["", "a/", "a/", "a/b/", "c/", "a//"]
ODD_NAMES = ["", "b", "nul\0", "é", "n" * 449, "n" * 1100, "n" * 6000]
SCOPES = [
    ns.AccessScope(actions=["read", "write"]),
    ns.AccessScope(actions=["read", "write"], prefixes=["a/"], volumes=["plain", "clone"]),
    ns.AccessScope(actions=["read"]),
    ns.AccessScope(
        rules=[
            ns.AccessScope(actions=["create"]),
            ns.AccessScope(actions=["write"], prefixes=["c/"]),
        ]
    ),
]


class RandomLog(MachineRig):
    """Applies each command in an entry of its own, and keeps it with its result."""

    def __init__(self, seed, level):
        self.commands, self.results = [], []
        super().__init__()
        self.random, self.level = random.Random(seed), level
        self.sequences, self.volumes, self.keys = {}, {}, {}
        self.slices, self.uploads, self.sessions = [], [("", "")], [b""]
        self.apply(raise_level=records.RaiseLevel(level=level))
        up = records.SetNodeState(
            node=self.join(takes_durable=True), incarnation=1, state=meta.NODE_STATE_UP
        )
        self.apply(set_node_state=up)
        for name in ("free", "limited"):
            self._set_up(self.create_tenant(name).number)

    def raw(self, command):
        self.commands.append(command)
        self.results.append(super().raw(command))
        return self.results[-1]

    def _set_up(self, tenant):
        principal = records.Principal(tenant_number=tenant)
        self.volumes[tenant], self.keys[tenant] = [], []
        for verb, settings in (
            ("create", {"name": "plain", "changes_kept": 50}),
            ("create", {"name": "quota", "quota_files": 25}),
            ("create", {"name": "audited", "audit": "all"}),
            ("create", {"name": "versions"}),
            ("update", {"name": "versions", "versioning": ns.VERSIONING_ENABLED}),
            ("clone", {"name": "plain", "target": "clone"}),
            ("update", {"name": "plain", "changes_kept": 40}),
        ):
            self._manage(tenant, verb, force=True, **settings)
        request = pb.TopicRequest(topic="a1", force=True)
        self.apply(create_topic=records.TopicCommand(principal=principal, request=request))
        for scope in SCOPES[: 4 if self.level > 8 else 3]:
            self._create_key(tenant, scope)

    def _manage(self, tenant, verb, **settings):
        principal = records.Principal(tenant_number=tenant)
        command = records.VolumeCommand(principal=principal, request=ns.VolumeRequest(**settings))
        self.volumes[tenant].append(self.apply(**{f"{verb}_volume": command}).volume.id)

    def _create_key(self, tenant, scope, lifetime_ms=0):
        info = ns.AccessKeyInfo(id=f"{self.index:0{KEY_ID_CHARACTERS}}", scope=scope)
        info.expires_at_ms = lifetime_ms and self.now_ms + lifetime_ms
        self.apply(create_access_key=records.AccessKeyRecord(tenant_number=tenant, info=info))
        self.keys[tenant].append(info.id)

    def step(self):
        """Adds a command, usually one on files."""
        with suppress(QuotaExceeded):
            self._step()

    def _step(self):
        draw, tenant = self.random.random(), self.random.choice([1, 1, 2])
        self.now_ms += self.random.choice([0, 0, 1, 7, -3])
        if draw < 0.004:
            self.now_ms += self.random.choice([70_000, sessions.LIFE_MS])
        elif draw < 0.01:
            self._manage(tenant, "snapshot", name="plain", target=f"s{self.index}")
        elif draw < 0.02:
            self._create_key(tenant, SCOPES[0], lifetime_ms=30)
        elif draw < 0.024:
            revoke = records.RevokeAccessKeyCommand(tenant_number=tenant, id=self.keys[tenant][0])
            self.raw(records.Command(revoke_access_key=revoke))
        elif draw < 0.034:
            self.apply(collect_garbage=records.CollectGarbage(grace_ms=1000))
        elif draw < 0.05 and self.level > 8:
            limit = self.random.choice([0, 1, *range(50_000, 600_000, 50_000)])
            request = accounts_pb2.UpdateTenantRequest(name="limited", metadata_limit_bytes=limit)
            self.apply(update_tenant=request)
        elif draw < 0.1 and self.commands[-1].HasField("write_files"):
            self.raw(self.commands[-1])
        elif draw < 0.14:
            self._small_puts(tenant)
        else:
            self._write(tenant)

    def _small_puts(self, tenant):
        """Several clients put one file each, mostly into one volume."""
        choice, chance = self.random.choice, self.random.random
        volume = choice(self.volumes[tenant][:1] * 3 + self.volumes[tenant])
        for _ in range(12):
            self.now_ms += choice([0, 0, 1, -1])
            client = b"small%d" % self.random.randrange(20)
            self.sequences[client] = sequence = self.sequences.get(client, 0) + (chance() < 0.95)
            put = Kind(kind=Kind.PUT, volume=volume + (chance() < 0.05), if_absent=True)
            put.path = f"{self._path()}-{self.random.randrange(30)}"
            put.inline = self.random.randbytes(choice([0, 5, 200]))
            key = choice(self.keys[tenant]) if chance() < 0.3 else ""
            owner = tenant if chance() < 0.95 else 3 - tenant
            principal = records.Principal(tenant_number=owner, access_key=key)
            files = records.WriteFiles(principal=principal, operations=[put], grace_ms=1000)
            files.store_full = chance() < 0.03
            command = records.Command(version=8, client_id=client, sequence=sequence)
            command.MergeFrom(records.Command(stamped_at_ms=self.now_ms, write_files=files))
            command.tenant_number, command.share_bytes = owner, 1 << 30
            command.is_only_open = client != b"small0"
            self.raw(command)

    def _write(self, tenant):
        choice, chance = self.random.choice, self.random.random
        client = choice([b"", b"one", b"one", b"two", b"rare%d" % self.random.randrange(30)])
        sequence = self.sequences[client] = self.sequences.get(client, 0) + choice([1, 1, 1, 2])
        volumes = self.volumes[tenant if chance() < 0.97 else 3 - tenant]
        volume = choice(volumes[:7] + volumes[-1:])
        operations = [self._operation(volume) for _ in range(choice([0, 1, 1, 1, 3, 12]))]
        key = choice(self.keys[tenant][:4] + self.keys[tenant][-1:]) if chance() < 0.4 else ""
        batch = records.WriteFiles(
            principal=records.Principal(
                tenant_number=tenant if chance() < 0.99 else 9, access_key=key
            ),
            operations=operations,
            seed=self.random.randbytes(16),
            grace_ms=choice([1000, 60_000]),
            store_full=chance() < 0.02,
        )
        command = records.Command(
            version=8,
            client_id=client,
            sequence=sequence if chance() < 0.98 else 1,
            stamped_at_ms=self.now_ms,
            tenant_number=choice([tenant] * 9 + [0]),
            share_bytes=1 << 30,
            is_only_open=client != b"one" and chance() < 0.8,
            write_files=batch,
        )
        for result in self.raw(command).batch.results:
            self.slices += map(slice_id_of, result.slices)
            self.uploads += [(upload.id, upload.path) for upload in result.uploads]
            self.sessions += filter(None, [result.session])

    def _path(self):
        choice, is_odd = self.random.choice, self.random.random() < 0.1
        return choice(DIRECTORIES) + (choice(ODD_NAMES) if is_odd else choice("0123456789"))

    def _operation(self, volume):
        """Fields are set whether or not the kind is meant to have them."""
        choice, chance = self.random.choice, self.random.random
        operation = Kind(kind=Kind.PUT, volume=volume, path=self._path())
        if chance() < 0.5:
            operation.path += choice(["", f"-{self.random.randrange(1000)}"])
            operation.inline = self.random.randbytes(choice([0, 5, 5, 256, 1024, 1025]))
            operation.if_absent = chance() < 0.8
            return operation
        operation.kind = kind = choice(KINDS)
        if kind >= Kind.ALLOCATE_RECORDS or chance() < 0.1:
            operation.path = choice(["a", "a1"])
        if chance() < 0.5:
            operation.upload, path = choice(self.uploads[-2:])
            operation.path = path if 16 <= kind <= 19 else operation.path
        pieces = [ns.SlicePiece(slice=each, length=9) for each in self.slices[-1:]]
        usual = {
            "source": self._path(),
            "part": 1,
            "lease_ms": 5000,
            "group": "g",
            "shapes": [ns.SliceShape(chunks=1)],
            "lock": ns.FileLock(mode=choice([0, 1, 2]), end=5),
            "recursive": True,
            "slices": self.slices[-2:],
        }
        rare = {
            "inline": b"text",
            "pieces": pieces,
            "attributes": ns.AttributeUpdate(mode=0o600, mtime_ns=5),
            "if_match": choice(["*", "other"]),
            "source_volume": volume + choice([0, 3]),
            "session": self.sessions[-1],
            "ranges": [ns.WrittenRange(offset=3, length=4)],
            "etag": "tag",
            "ctime_ns": 7,
            "lineage": ns.Lineage(directories=[1, choice([2, 3])], source_directories=[1]),
        }
        rare |= dict.fromkeys(("if_absent", "as_object", "by_number", "if_noncurrent"), True)
        for name in ("offset", "size", "version", "if_size", "kept_bytes", "new_size", "size_min"):
            rare[name] = choice([0, 2, 5])
        for name in ("inode", "parent", "source_parent", "origin", "hops"):
            rare[name] = choice([1, 2])
        for fields, share in ((usual, 0.8), (rare, 0.08)):
            operation.MergeFrom(Kind(**{k: v for k, v in fields.items() if chance() < share}))
        return operation
