"""Sets residency policies, and brings the sharing of volumes into line with them."""

from __future__ import annotations

from contextlib import suppress

from holdfast_kvstore.errors import FailedPrecondition, QuotaExceeded
from holdfast_metanode.commands.sites.sharing import (
    open_shared,
    save,
    withdraw,
    withdraw_from_removed,
)
from holdfast_metanode.state.change import Change
from holdfast_metanode.state.namespace import catalog
from holdfast_metanode.state.sites import diverged, records, residency
from holdfast_metanode.state.sites.gate import recall_leases
from holdfast_metanode.state.sites.residency import Use
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto import sites_pb2 as pb
from holdfast_proto.residency_pb2 import ResidencyRule


def set_policy(change: Change, command: pb.SiteCommand) -> None:
    """Replaces or clears a residency policy. For a volume, this replaces inherited rules too."""
    request, local = command.set_policy, records.local_site(change.reader).info
    tenant, rule = change.tenant(request.tenant), request.rule
    rules = [rule] if request.HasField("rule") else []
    rule.volume, rule.tenant_site = request.volume, "" if request.volume else local.name
    if not request.volume:
        rule.first_generation = records.local_site(change.reader).first_generation
    if not residency.allows(rules, local, Use.STORE):
        raise FailedPrecondition(
            f"the policy must let this site store the data: "
            f"{residency.reason(rules, local, Use.STORE)}. Label this site with `holdfast site "
            "update`, or move the home and set the policy there"
        )
    if request.volume:
        volume = catalog.get_volume(change.reader, tenant.number, request.volume)
        if (record := diverged.find(change.reader, volume)) is not None:
            # Drop the former home's rules, which nobody else can lift if that site is gone.
            del record.sharing.residency[:]
            diverged.put(change.writer, tenant.number, record)
        _carry(change, volume, rules)
        enforce(change, volume)
    else:
        del tenant.residency[:]
        tenant.residency.extend(rules)
        change.put_tenant(tenant)
        enforce_for_tenant(change, tenant.number)


def adopt_rules(change: Change, volume: ns.VolumeRecord, shared: pb.SharedVolume) -> None:
    """Applies the former home's residency rules to a volume whose home has just moved here."""
    local = records.local_site(change.reader)
    _carry(change, volume, [it for it in shared.sharing.residency if not _is_own(it, local)])
    for site in sorted(shared.removed):
        withdraw_from_removed(change, shared, site)
    enforce(change, volume)


def _is_own(rule: ResidencyRule, local: pb.LocalSite) -> bool:
    """Returns whether a rule comes from this site, and not from an earlier site of the same
    name."""
    is_same_cluster = local.first_generation in (0, rule.first_generation)
    return rule.tenant_site == local.info.name and is_same_cluster


def bind_diverged(change: Change, copy: ns.VolumeRecord, record: pb.DivergedRecord) -> None:
    """Puts a diverged copy under the rules that the home of its volume has announced."""
    diverged.put(change.writer, copy.tenant_number, record)
    _carry(change, copy, list(record.sharing.residency))


def _carry(change: Change, volume: ns.VolumeRecord, rules: list[ResidencyRule]) -> None:
    del volume.residency[:]
    volume.residency.extend(rules)
    catalog.put_volume(change.writer, volume)


def enforce_for_tenant(change: Change, tenant_number: int) -> None:
    """Calls `enforce` for each of a tenant's volumes whose home is here."""
    for volume in list(catalog.scan_volumes(change.reader, tenant_number)):
        if not volume.is_away:
            enforce(change, volume)


def enforce(change: Change, volume: ns.VolumeRecord) -> None:
    """Withdraws the copies that a volume's policies forbid, and adds the required replicas."""
    reader = change.reader
    rules, shared = residency.rules_of(reader, volume), records.find_shared(reader, volume.id)
    if shared is not None:
        _restrict(change, volume, shared, rules)
    if any(rule.replicas for rule in rules) and diverged.find(reader, volume) is None:
        with suppress(QuotaExceeded):  # The policy's status reports the replicas as missing.
            _add_replicas(change, volume, rules)


def _restrict(
    change: Change, volume: ns.VolumeRecord, shared: pb.SharedVolume, rules: list[ResidencyRule]
) -> None:
    sharing = shared.sharing
    for site in list(sharing.sites):
        info = residency.site_info(change.reader, site)
        may_read = residency.allows(rules, info, Use.READ)
        may_store = residency.allows(rules, info, Use.STORE)
        if not may_read or (site in sharing.replicas and not may_store):
            # The site may have data even if its directory has never listed the volume.
            shared.seen.setdefault(site, 0)
            withdraw(change, shared, site, keep_cache=may_read)
    published = pb.Sharing()
    published.CopyFrom(sharing)
    residency.publish(change.reader, volume, published)
    if published != sharing:
        recall_leases(change.writer, volume.id)
        save(change, shared)


def _add_replicas(change: Change, volume: ns.VolumeRecord, rules: list[ResidencyRule]) -> None:
    """Adds the replicas that the rules require. It makes none of them a standby, so that the home
    keeps serving if the link to a replica fails."""
    reader = change.reader
    for peer in records.peers(reader):
        site = peer.info.name
        sharing = (records.find_shared(reader, volume.id) or pb.SharedVolume()).sharing
        unmet = residency.unmet_replicas(reader, rules, sharing.replicas)
        if (
            volume.tenant_number in peer.tenants
            and any(residency.matches(selector, peer.info) for selector in unmet)
            and residency.allows(rules, peer.info, Use.STORE)
        ):
            shared = open_shared(change, volume.tenant_number, volume.name)
            if site not in shared.sharing.sites:
                shared.sharing.sites.append(site)
            shared.sharing.replicas.append(site)
            save(change, shared)
