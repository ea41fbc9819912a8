"""The RPCs of the metadata cluster that the client uses, with their response types."""

from __future__ import annotations

from holdfast_kvstore.metadata.calls import Method
from holdfast_proto import activity_pb2 as activity
from holdfast_proto import (
    audit_pb2,
    cache_pb2,
    clock_pb2,
    gateway_pb2,
    identity_pb2,
    members_pb2,
    recovery_pb2,
    reencoding_pb2,
    residency_pb2,
    sites_pb2,
)
from holdfast_proto import meta_pb2 as pb
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto import streams_pb2 as streams

_PREFIX = "/holdfast.v1."

AUTHENTICATE = Method(_PREFIX + "Tenancy/Authenticate", pb.AuthenticateReply)
OPEN_SPACE = Method(_PREFIX + "Tenancy/OpenSpace", pb.OpenSpaceReply)
LIST_SPACES = Method(_PREFIX + "Tenancy/ListSpaces", pb.ListSpacesReply)
DESCRIBE_SPACE = Method(_PREFIX + "Tenancy/DescribeSpace", pb.SpaceInfo)
DELETE_SPACE = Method(_PREFIX + "Tenancy/DeleteSpace", pb.DeleteSpaceReply)
DESCRIBE_TENANT = Method(_PREFIX + "Tenancy/DescribeTenant", pb.TenantInfo)
TENANT_ACTIVITY = Method(_PREFIX + "Tenancy/ReadActivity", activity.ActivityReply)
TENANT_CACHE_REPORT = Method(_PREFIX + "Tenancy/ReadCacheReport", cache_pb2.CacheReport)
COUNT_PROMPTS = Method(_PREFIX + "Tenancy/CountPrompts", cache_pb2.CountPromptsReply)
LIST_GATEWAYS = Method(_PREFIX + "Tenancy/ListGateways", gateway_pb2.GatewayList)
GET_MAP = Method(_PREFIX + "Tenancy/GetMap", pb.MapReply)
WATCH_MAP = Method(_PREFIX + "Tenancy/WatchMap", pb.MapReply)

CONFIRM_TIME = Method(_PREFIX + "Clocks/ConfirmTime", clock_pb2.ConfirmTimeReply)

WRITE_FILES = Method(_PREFIX + "Namespace/Write", ns.BatchResults)
READ_FILES = Method(_PREFIX + "Namespace/Read", ns.BatchResults, is_read=True)
LIST_VOLUMES = Method(_PREFIX + "Namespace/ListVolumes", ns.VolumePage)
CREATE_VOLUME = Method(_PREFIX + "Namespace/CreateVolume", ns.VolumeRecord)
DESCRIBE_VOLUME = Method(_PREFIX + "Namespace/DescribeVolume", ns.VolumeRecord)
UPDATE_VOLUME = Method(_PREFIX + "Namespace/UpdateVolume", ns.VolumeRecord)
DELETE_VOLUME = Method(_PREFIX + "Namespace/DeleteVolume", ns.VolumeRecord)
SNAPSHOT_VOLUME = Method(_PREFIX + "Namespace/SnapshotVolume", ns.VolumeRecord)
CLONE_VOLUME = Method(_PREFIX + "Namespace/CloneVolume", ns.VolumeRecord)
ROLLBACK_VOLUME = Method(_PREFIX + "Namespace/RollbackVolume", ns.VolumeRecord)
MERGE_VOLUME = Method(_PREFIX + "Namespace/MergeVolume", ns.MergeOutcome)
CREATE_ACCESS_KEY = Method(_PREFIX + "Namespace/CreateAccessKey", ns.AccessKeyReply)
DERIVE_ACCESS_KEY = Method(_PREFIX + "Namespace/DeriveAccessKey", ns.AccessKeyReply)
LIST_ACCESS_KEYS = Method(_PREFIX + "Namespace/ListAccessKeys", ns.AccessKeyList)
REVOKE_ACCESS_KEY = Method(_PREFIX + "Namespace/RevokeAccessKey", ns.AccessKeyReply)

PUT_ROLE = Method(_PREFIX + "Roles/PutRole", identity_pb2.RoleInfo)
DELETE_ROLE = Method(_PREFIX + "Roles/DeleteRole", identity_pb2.RoleInfo)
LIST_ROLES = Method(_PREFIX + "Roles/ListRoles", identity_pb2.RolePage)
ASSUME_ROLE = Method(_PREFIX + "TokenExchange/AssumeRole", ns.AccessKeyReply)

CREATE_TOPIC = Method(_PREFIX + "Streams/CreateTopic", streams.TopicRecord)
DESCRIBE_TOPIC = Method(_PREFIX + "Streams/DescribeTopic", streams.TopicRecord)
LIST_TOPICS = Method(_PREFIX + "Streams/ListTopics", streams.TopicPage)
UPDATE_TOPIC = Method(_PREFIX + "Streams/UpdateTopic", streams.TopicRecord)
DELETE_TOPIC = Method(_PREFIX + "Streams/DeleteTopic", streams.TopicRecord)
DELETE_RECORDS = Method(_PREFIX + "Streams/DeleteRecords", streams.TopicRecord)
FETCH = Method(_PREFIX + "Streams/Fetch", streams.FetchReply, is_read=True)
LIST_OFFSETS = Method(_PREFIX + "Streams/ListOffsets", streams.TopicPage)
DELETE_OFFSETS = Method(_PREFIX + "Streams/DeleteOffsets", streams.TopicRecord)
READ_MEMBERSHIP = Method(_PREFIX + "Streams/ReadMembership", streams.StoredMembership)

LOCATE = Method(_PREFIX + "Sites/Locate", sites_pb2.Location)
FORWARD = Method(_PREFIX + "Sites/Forward", sites_pb2.SiteReply)
CHECK_COPY = Method(_PREFIX + "Sites/CheckCopy", sites_pb2.CopyCheck)
DESCRIBE_SHARING = Method(_PREFIX + "Sites/DescribeSharing", sites_pb2.SharingStatus)
SHARE_VOLUME = Method(_PREFIX + "Sites/ShareVolume", sites_pb2.SharingStatus)
UNSHARE_VOLUME = Method(_PREFIX + "Sites/UnshareVolume", sites_pb2.SharingStatus)
MOVE_HOME = Method(_PREFIX + "Sites/MoveHome", sites_pb2.SharingStatus)
PROMOTE_REPLICA = Method(_PREFIX + "Sites/PromoteReplica", sites_pb2.SharingStatus)
INIT_SITE = Method(_PREFIX + "SiteAdmin/InitSite", sites_pb2.SiteList)
INVITE_SITE = Method(_PREFIX + "SiteAdmin/InviteSite", sites_pb2.SiteToken)
ADD_SITE = Method(_PREFIX + "SiteAdmin/AddSite", sites_pb2.SiteList)
UPDATE_SITE = Method(_PREFIX + "SiteAdmin/UpdateSite", sites_pb2.SiteList)
FORGET_SITE = Method(_PREFIX + "SiteAdmin/ForgetSite", sites_pb2.SiteList)
REMOVE_SITE = Method(_PREFIX + "SiteAdmin/RemoveSite", sites_pb2.SiteList)
LINK_TENANT = Method(_PREFIX + "SiteAdmin/LinkTenant", sites_pb2.SiteList)
UNLINK_TENANT = Method(_PREFIX + "SiteAdmin/UnlinkTenant", sites_pb2.SiteList)
LIST_SITES = Method(_PREFIX + "SiteAdmin/ListSites", sites_pb2.SiteList)
LIST_SHARING = Method(_PREFIX + "SiteAdmin/ListSharing", sites_pb2.SharingList)
SET_POLICY = Method(_PREFIX + "SiteAdmin/SetPolicy", residency_pb2.PolicyList)
LIST_POLICIES = Method(_PREFIX + "SiteAdmin/ListPolicies", residency_pb2.PolicyList)
EXPLAIN_POLICY = Method(_PREFIX + "SiteAdmin/ExplainPolicy", residency_pb2.PolicyExplanation)
WATCH_SITES = Method(_PREFIX + "SiteLink/WatchSites", sites_pb2.SiteState)
SERVE_SITE = Method(_PREFIX + "SiteLink/Serve", sites_pb2.SiteReply)
STORE_FROM_SITE = Method(_PREFIX + "SiteLink/Store", sites_pb2.SiteReply)

FIND_ACCESS_KEYS = Method(_PREFIX + "Gateway/FindAccessKeys", gateway_pb2.AccessKeyIds)
ANNOUNCE_GATEWAY = Method(_PREFIX + "Gateway/Announce", gateway_pb2.GatewayList)
REPORT_REFUSALS = Method(_PREFIX + "Gateway/ReportRefusals", audit_pb2.AuditAck)
CLAIM_TABLE = Method(_PREFIX + "Gateway/ClaimTable", streams.TopicRecord)
REPORT_TABLE = Method(_PREFIX + "Gateway/ReportTable", streams.TableClaim)
GET_ACCESS_KEY_SECRET = Method(_PREFIX + "Gateway/GetAccessKeySecret", gateway_pb2.AccessKeySecret)

STATUS = Method(_PREFIX + "Admin/Status", pb.StatusReply)
ACTIVITY = Method(_PREFIX + "Admin/ReadActivity", activity.ActivityReply)
CACHE_REPORT = Method(_PREFIX + "Admin/ReadCacheReport", cache_pb2.CacheReport)
CREATE_TENANT = Method(_PREFIX + "Admin/CreateTenant", pb.CreateTenantReply)
DELETE_TENANT = Method(_PREFIX + "Admin/DeleteTenant", pb.TenantReply)
LIST_TENANTS = Method(_PREFIX + "Admin/ListTenants", pb.ListTenantsReply)
ROTATE_KEY = Method(_PREFIX + "Admin/RotateKey", pb.CreateTenantReply)
REVOKE_OLD_KEYS = Method(_PREFIX + "Admin/RevokeOldKeys", pb.TenantReply)
SET_TENANT_LIMIT = Method(_PREFIX + "Admin/SetTenantLimit", pb.TenantReply)
SET_TENANT_QOS = Method(_PREFIX + "Admin/SetTenantQos", pb.TenantReply)
SET_VOLUME_QUOTA = Method(_PREFIX + "Admin/SetVolumeQuota", pb.TenantReply)
UPDATE_TENANT = Method(_PREFIX + "Admin/UpdateTenant", pb.TenantReply)
LIST_TENANT_SPACES = Method(_PREFIX + "Admin/ListTenantSpaces", pb.ListSpacesReply)
DELETE_TENANT_SPACE = Method(_PREFIX + "Admin/DeleteTenantSpace", pb.DeleteSpaceReply)
LIST_NODES = Method(_PREFIX + "Admin/ListNodes", pb.ListNodesReply)
DRAIN_NODE = Method(_PREFIX + "Admin/DrainNode", pb.NodeReply)
UNDRAIN_NODE = Method(_PREFIX + "Admin/UndrainNode", pb.NodeReply)
REMOVE_NODE = Method(_PREFIX + "Admin/RemoveNode", pb.NodeReply)
SET_NODE_WEIGHT = Method(_PREFIX + "Admin/SetNodeWeight", pb.NodeReply)
SET_MAINTENANCE = Method(_PREFIX + "Admin/SetMaintenance", pb.MaintenanceTable)
SPLIT_GROUPS = Method(_PREFIX + "Admin/SplitGroups", pb.MapReply)
ADD_MEMBER = Method(_PREFIX + "Admin/AddMember", pb.MemberReply)
REMOVE_MEMBER = Method(_PREFIX + "Admin/RemoveMember", pb.MemberReply)
FORGET_GATEWAY = Method(_PREFIX + "Admin/ForgetGateway", pb.ForgetGatewayReply)
TRANSFER_LEADER = Method(_PREFIX + "Admin/TransferLeader", pb.MemberReply)
RAISE_LEVEL = Method(_PREFIX + "Admin/RaiseLevel", pb.StatusReply)
ROTATE_SIGNING_KEY = Method(_PREFIX + "Admin/RotateSigningKey", pb.RotateSigningKeyReply)
BOOTSTRAP = Method(_PREFIX + "Members/Bootstrap", members_pb2.BootstrapReply)

CREATE_BACKUP = Method(_PREFIX + "Backups/CreateBackup", recovery_pb2.BackupRecord)
READ_BACKUP = Method(_PREFIX + "Backups/ReadBackup", recovery_pb2.BackupPiece)
RELEASE_BACKUP = Method(_PREFIX + "Backups/ReleaseBackup", recovery_pb2.BackupRecord)
SCAN = Method(_PREFIX + "Backups/Scan", recovery_pb2.ScanReply)
APPROVE_ORPHANS = Method(_PREFIX + "Backups/ApproveOrphans", recovery_pb2.RecoveryRecord)
FIND_WEAK_DATA = Method(_PREFIX + "Backups/FindWeakData", reencoding_pb2.WeakData)
FINISH_RECOVERY = Method(_PREFIX + "Backups/FinishRecovery", recovery_pb2.RecoveryRecord)
KEEP_RESTORED_KEYS = Method(_PREFIX + "Backups/KeepRestoredKeys", recovery_pb2.RecoveryRecord)
REVOKE_RESTORED_KEYS = Method(_PREFIX + "Backups/RevokeRestoredKeys", recovery_pb2.RecoveryRecord)
