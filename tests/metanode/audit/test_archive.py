"""The archiver and the audit service on a state machine, with chunks in memory and a set clock."""

import asyncio
import random
from types import SimpleNamespace

import pytest

import holdfast
from holdfast_kvstore.errors import Expired, Unavailable
from holdfast_metanode.auth.ticket_issuer import TicketIssuer
from holdfast_metanode.cluster import segment_files
from holdfast_metanode.cluster.context import MemberContext
from holdfast_metanode.controller.audit_archiver import AuditArchiver
from holdfast_metanode.services.tenants.audit import AdminAuditService
from holdfast_metanode.state import tables
from holdfast_metanode.state.audit import archive
from holdfast_metanode.state.namespace.slices import due_slices, find_slice
from holdfast_proto import audit_pb2 as audit
from holdfast_proto import command_pb2 as records
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto.meta_pb2 import NODE_STATE_UP
from holdfast_proto.recovery_pb2 import BackupTable
from tests.support.metanode.audit_logs import DAY_MS, LOG, Logs
from tests.support.rounds import draw_seed, rounds


class Flash(dict):
    """Stands in for `Chunks`."""

    is_down = False
    reads = 0

    def put(self, space, keys, data):
        if self.is_down:
            raise Unavailable("data nodes did not store all chunks")
        size = space.spec.block_bytes
        self.update({key: data[at * size : (at + 1) * size] for at, key in enumerate(keys)})

    def get(self, space, keys):
        self.reads += 1
        return {key: self[key] for key in keys if key in self}

    def __exit__(self, *exc_info):
        pass


class Archived(Logs):
    def __init__(self):
        super().__init__()
        self.flash, self.commands = Flash(), []
        node = self.join(takes_durable=True)
        self.apply(
            set_node_state=records.SetNodeState(node=node, incarnation=1, state=NODE_STATE_UP)
        )
        self.place()
        owner = records.Principal(tenant_number=self.create_tenant("t1").number)
        request = ns.VolumeRequest(name="v")
        self.apply(create_volume=records.VolumeCommand(principal=owner, request=request))
        self.retain(max_log_bytes=64 << 10)

        async def propose(command):
            self.commands.append(command.change_audit)
            self.apply(change_audit=command.change_audit)

        async def at_once():
            pass

        clock = SimpleNamespace(unix_ms=lambda: self.now_ms, may_delete=True)
        self.member = SimpleNamespace(
            host=SimpleNamespace(role_status=SimpleNamespace(leads=True)),
            config=SimpleNamespace(volumes=SimpleNamespace(gc_grace_s=60)),
            detector=SimpleNamespace(heard_from=lambda node: None),
            machine=self.machine,
            clock=clock,
            tickets=TicketIssuer(clock, 60),
            node_ca=bytes,
            proposer=SimpleNamespace(propose=propose, read_point=at_once),
        )
        self.member.confirmed_view = lambda: MemberContext.confirmed_view(self.member)

    def archive(self):
        while asyncio.run(AuditArchiver(self.member).step()):
            pass

    def log(self):
        service = AdminAuditService(self.member)
        return holdfast.AuditLog(
            lambda method, request: asyncio.run(
                getattr(service, method.path.rpartition("/")[2])(request, None)
            ),
            "AdminAudit",
        )

    def segments(self):
        with self.store.read() as reader:
            return list(archive.segments(reader, LOG))

    def fill(self, segments):
        for _ in range(segments):
            self.append(200)
            self.archive()


@pytest.fixture
def logs(monkeypatch):
    rig = Archived()
    monkeypatch.setattr(segment_files, "Chunks", lambda *_: rig.flash)
    return rig


def test_searches_find_what_a_plain_list_of_the_records_has(logs):
    print(f"seed {(seed := draw_seed())}")
    draw, model = random.Random(seed), []
    for number in range(120):
        logs.now_ms += draw.choice((0, 1, 5000))
        tenant, category = draw.choice([(1, "write"), (1, "write"), (1, "read"), (2, "read")])
        batch = [
            audit.AuditRecord(
                tenant_number=tenant,
                tenant=f"t{tenant}",
                category=category,
                path=f"{draw.choice('aaaaaaab')}/{number}/{index}/".ljust(900, "x"),
            )
            for index in range(draw.randrange(1, 20))
        ]
        logs.apply(append_audit=records.AppendAudit(records=batch))
        logs.archive()
        model += [(logs.now_ms, it.tenant, it.category, it.path) for it in batch]
    assert len(logs.segments()) > 10
    log = logs.log()
    for _ in range(rounds(60, 600)):
        since, until = (draw.choice((None, draw.choice(model)[0])) for _ in range(2))
        tenant, category = draw.choice(("", "t1", "t2")), draw.choice(("", "read", "write"))
        prefix, back = draw.choice(("", "b/", "a/7/")), draw.random() < 0.5
        query = {"tenant": tenant, "category": category, "prefix": prefix, "since_ms": since}
        query |= {"until_ms": until, "newest_first": back, "limit": draw.choice((17, 200, 1000))}
        pages = [log.page(**query)]
        while pages[-1].more:
            pages.append(log.page(cursor=pages[-1].cursor, **query))
        wanted = [
            it[3]
            for it in model[:: -1 if back else 1]
            if (since or 0) <= it[0] < (until or 2**63)
            and tenant in ("", it[1])
            and category in ("", it[2])
            and it[3].startswith(prefix)
        ]
        assert [it.path for page in pages for it in page.records] == wanted, query
        assert max(len(page.records) for page in pages) <= query["limit"]
        assert not log.page(cursor=pages[-1].cursor, **query).records


def test_a_search_by_time_reads_only_the_segments_of_that_time(logs):
    for _ in range(6):
        logs.fill(1)
        logs.now_ms += 120_000
    period = {"since_ms": logs.now_ms - 360_000, "until_ms": logs.now_ms - 359_000}
    for back in (False, True):
        logs.flash.reads = 0
        assert len(list(logs.log().records(newest_first=back, **period))) == 200
        assert logs.flash.reads == 1


@pytest.mark.parametrize("damage", ["was changed", "is missing"])
def test_verification_names_a_damaged_segment_and_checks_the_others(logs, damage):
    logs.fill(3)
    checkpoint = logs.log().verify().checkpoint
    assert logs.log().verify(checkpoint).records == 600
    segment = logs.segments()[1]
    key = segment.slice + bytes(2)
    chunk = logs.flash.pop(key)
    if damage == "was changed":
        logs.flash[key] = bytes([chunk[0] ^ 1]) + chunk[1:]
    (problem,) = logs.log().verify(checkpoint).problems
    assert f"segment {segment.slice.hex()} with records 201 to 400 {damage}" in problem
    assert [it.sequence for it in logs.log().records()] == [*range(1, 201), *range(401, 601)]


def test_verification_misses_a_segment_that_was_taken_out_of_the_index(logs):
    logs.fill(3)
    key = archive.segment_key(LOG, logs.segments()[1])
    logs.damage(lambda writer, _: writer.delete(key))
    (problem,) = logs.log().verify().problems
    assert "records 201 to 400 are missing" in problem


def test_archiving_does_not_hide_a_changed_record(logs):
    logs.append(200)
    logs.damage(lambda w, rows: w.put(rows[2][0], rows[2][1].replace(b"ppp", b"qqq")))
    logs.archive()
    assert logs.usage()[1, "write"].archived == 200
    (problem,) = logs.log().verify().problems
    assert "record 3 was changed" in problem


def test_flash_has_no_readable_path(logs):
    logs.fill(1)
    (chunk, *_), (segment,) = logs.flash.values(), logs.segments()
    assert segment.length < 200 * 50
    assert not chunk.startswith(b"\x78\x9c")  # How zlib's output begins.
    assert b"pppp" not in chunk


def test_rows_stay_and_the_flooding_key_waits_until_their_segment_is_durable(logs):
    logs.fill(1)
    logs.append(300)
    logs.flash.is_down = True
    with pytest.raises(Unavailable):
        logs.archive()
    with pytest.raises(holdfast.Busy, match="write audit log grows faster"):
        logs.append(1)
    logs.append(1, tenant=2)
    quiet = audit.AuditRecord(tenant_number=1, category="write", actor="key:quiet", path="p" * 200)
    logs.apply(append_audit=records.AppendAudit(records=[quiet] * 300))
    assert isinstance(
        logs.refusal(append_audit=records.AppendAudit(records=[quiet])), holdfast.Busy
    )
    assert (logs.usage()[1, "write"].archived, logs.log().verify().records) == (200, 801)
    logs.flash.is_down = False
    logs.archive()
    logs.append(1)
    assert (logs.usage()[1, "write"].archived, logs.log().verify().records) == (800, 802)


def test_the_command_of_a_former_leader_removes_no_other_rows(logs):
    logs.fill(1)
    logs.append(200)
    assert isinstance(logs.refusal(change_audit=logs.commands[-1]), Expired)
    assert [it.sequence for it in logs.log().records()] == [*range(1, 401)]


def test_segments_expire_before_the_rows_behind_them_and_become_garbage(logs):
    logs.fill(2)
    logs.append(3)
    first, second = logs.segments()
    logs.now_ms += 89 * DAY_MS
    logs.archive()
    assert len(logs.segments()) == 2
    logs.now_ms += 2 * DAY_MS
    logs.member.clock.may_delete = False
    logs.archive()
    logs.member.clock.may_delete = True
    logs.maintain()
    assert logs.log().verify().records == 403
    logs.archive()
    logs.maintain()
    logs.append(1)
    report = logs.log().verify()
    assert (report.records, report.problems, report.warnings) == (1, [], [])
    assert (report.logs[0].expired, report.logs[0].archived_bytes) == (403, 0)
    logs.now_ms += DAY_MS
    with logs.store.read() as reader:
        due = list(due_slices(reader, logs.now_ms))
        assert not list(reader.scan(tables.AUDIT_SEGMENTS))
    assert set(due) == {first.slice, second.slice}
    logs.apply(collect_garbage=records.CollectGarbage(deleted_slices=due))
    with logs.machine.view() as view:
        assert [tables.u32_of(key) for key, _ in view.reader.scan(tables.POOLS)] == [1]
        assert [tenant.name for tenant in view.tenants()] == ["t1"]


def test_a_segment_spans_at_most_a_day(logs):
    logs.append(10)
    logs.now_ms += 2 * DAY_MS
    logs.fill(1)
    assert [segment.records for segment in logs.segments()] == [10, 200]


def test_a_backup_holds_a_segment_that_has_expired(logs):
    logs.fill(1)
    (segment,) = logs.segments()
    table = BackupTable(serial=1, backups=[{"id": 1, "expires_at_ms": 2**62}])
    logs.damage(lambda writer, _: writer.put(tables.BACKUPS, table.SerializeToString()))
    logs.now_ms += 91 * DAY_MS
    logs.archive()
    assert logs.segments() == []
    with logs.store.read() as reader:
        assert find_slice(reader, segment.slice).held_by == 1


def test_a_flood_of_refusals_is_counted_and_displaces_no_other_record(logs):
    logs.retain(max_archive_bytes=1 << 20)
    draw = random.Random(1)

    def refuse(actor, count):
        fields = {"tenant_number": 1, "tenant": "t1", "category": "refusal", "count": 1}
        paths = (draw.randbytes(500).hex() for _ in range(count))
        batch = [audit.AuditRecord(actor=actor, path=path, **fields) for path in paths]
        logs.apply(append_audit=records.AppendAudit(records=batch))
        logs.archive()

    refuse("key:quiet", 1)
    for _ in range(40):
        refuse("key:noisy", 60)
    refuse("key:quiet", 1)
    usage = logs.usage()[1, "refusal"]
    assert usage.archived_bytes < 1 << 20
    assert usage.omitted == 2402 - usage.last_sequence > 0
    assert len(list(logs.log().records(actor="key:quiet"))) == 2
    assert f"{usage.omitted} refusals were not stored" in logs.log().verify().warnings[0]
