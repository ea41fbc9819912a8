"""Bytes that are in logs and stores today stay readable: tests/golden/commands_v1.json."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from google.protobuf import json_format
from google.protobuf.message import Message

from holdfast_metanode.commands.registry import OPERATIONS
from holdfast_proto import (
    audit_pb2,
    cache_pb2,
    meta_pb2,
    namespace_pb2,
    recovery_pb2,
    reencoding_pb2,
    sites_pb2,
    streams_pb2,
    triggers_pb2,
)
from holdfast_proto import command_pb2 as records

GOLDEN = Path(__file__).resolve().parents[2] / "golden" / "commands_v1.json"
FORMS: dict[str, type[Message]] = {
    "Command": records.Command,
    "BackupManifest": recovery_pb2.BackupManifest,
    "BackupTable": recovery_pb2.BackupTable,
    "RecoveryRecord": recovery_pb2.RecoveryRecord,
    "LocalSite": sites_pb2.LocalSite,
    "PeerRecord": sites_pb2.PeerRecord,
    "SharedVolume": sites_pb2.SharedVolume,
    "DivergedRecord": sites_pb2.DivergedRecord,
    "Purge": sites_pb2.Purge,
    "ReadLease": sites_pb2.ReadLease,
    "Export": sites_pb2.Export,
    "Replica": sites_pb2.Replica,
    "Result": records.Result,
    "AppliedRecord": records.AppliedRecord,
    "ClusterRecord": records.ClusterRecord,
    "CountersRecord": records.CountersRecord,
    "TenantRecord": records.TenantRecord,
    "SpaceRecord": records.SpaceRecord,
    "PromptCounts": cache_pb2.PromptCounts,
    "MoveRecord": records.MoveRecord,
    "SessionRecord": records.SessionRecord,
    "RegisterMember": records.RegisterMember,
    "CheckpointDescriptor": records.CheckpointDescriptor,
    "AccessKeyRecord": records.AccessKeyRecord,
    "LayerRecord": records.LayerRecord,
    "SliceRecord": records.SliceRecord,
    "PoolRecord": records.PoolRecord,
    "ReencodingRecord": reencoding_pb2.ReencodingRecord,
    "AuditState": records.AuditState,
    "AuditSegment": audit_pb2.AuditSegment,
    "CensusRecord": records.CensusRecord,
    "AuditRecord": audit_pb2.AuditRecord,
    "AuditLogHead": audit_pb2.AuditLogHead,
    "VolumeRecord": namespace_pb2.VolumeRecord,
    "TriggerRecord": triggers_pb2.TriggerRecord,
    "Inode": namespace_pb2.Inode,
    "ChangeRecord": namespace_pb2.ChangeRecord,
    "UploadRecord": namespace_pb2.UploadRecord,
    "SubtreeLease": namespace_pb2.SubtreeLease,
    "TopicRecord": streams_pb2.TopicRecord,
    "PartitionRecord": streams_pb2.PartitionRecord,
    "Segment": streams_pb2.Segment,
    "ProducerRecord": streams_pb2.ProducerRecord,
    "CommittedOffset": streams_pb2.CommittedOffset,
    "GroupMembership": streams_pb2.GroupMembership,
    "VolumeUsage": meta_pb2.VolumeUsage,
}
CASES = json.loads(GOLDEN.read_text())


@pytest.mark.parametrize("case", CASES, ids=lambda case: case["name"])
def test_golden_bytes_read_as_ever(case: dict[str, object]) -> None:
    form = FORMS[str(case["form"])]
    read = form.FromString(bytes.fromhex(str(case["bytes"])))
    assert json_format.MessageToDict(read, preserving_proto_field_name=True) == case["value"]
    assert read.SerializeToString(deterministic=True).hex() == case["bytes"]


def test_every_operation_and_record_has_golden_bytes() -> None:
    operations = {
        str(field)
        for case in CASES
        if case["form"] == "Command"
        for field in case["value"]
        if field in OPERATIONS
    }
    assert operations == set(OPERATIONS)
    assert {case["form"] for case in CASES} == set(FORMS)


def test_every_operation_of_the_contract_is_implemented() -> None:
    oneof = records.Command.DESCRIPTOR.oneofs_by_name["operation"]
    assert {field.name for field in oneof.fields} == set(OPERATIONS)
