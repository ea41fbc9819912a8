"""Evaluates residency rules against the labels that this site's operator gave each site."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from enum import IntEnum

from holdfast_kvstore.errors import PermissionDenied
from holdfast_kvstore.reasons import Reason
from holdfast_metanode.state import tables
from holdfast_metanode.state.namespace import catalog
from holdfast_metanode.state.sites import records
from holdfast_metanode.store.interface import Reader
from holdfast_proto import command_pb2
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto import sites_pb2 as pb
from holdfast_proto.residency_pb2 import ResidencyRule

ANYWHERE = "*"


class Use(IntEnum):
    """What a site does with data. Each use includes the lower ones."""

    READ = 1
    CACHE = 2
    STORE = 3


def selectors(rule: ResidencyRule, use: Use) -> list[str]:
    """Returns the selectors of which a site must match one."""
    found = list(rule.store or rule.cache or rule.read or [ANYWHERE])
    found += rule.cache if use <= Use.CACHE else ()
    found += rule.read if use is Use.READ else ()
    return list(dict.fromkeys(found))


def matches(selector: str, site: pb.SiteInfo) -> bool:
    """Returns whether a site meets every condition of a selector. The label `site` is its name."""
    labels = {**site.labels, "site": site.name}
    conditions = (condition.partition("=") for condition in selector.split(","))
    return selector == ANYWHERE or all(labels.get(name) == value for name, _, value in conditions)


def allows(rules: Iterable[ResidencyRule], site: pb.SiteInfo, use: Use) -> bool:
    """Returns whether every rule allows the use."""
    return all(any(matches(each, site) for each in selectors(rule, use)) for rule in rules)


def reason(rules: Sequence[ResidencyRule], site: pb.SiteInfo, use: Use) -> str:
    """Returns why the use is allowed, or which rule forbids it."""
    if not rules:
        return "no residency policy applies"
    deciding = [rule for rule in rules if not allows([rule], site, use)][:1] or rules
    verb = {Use.READ: "reading", Use.CACHE: "caching", Use.STORE: "storing"}[use]
    stated = (f"{_title(r)} allows {verb} at {' or '.join(selectors(r, use))}" for r in deciding)
    labels = ",".join(f"{name}={value}" for name, value in sorted(site.labels.items()))
    return f"{'; '.join(stated)}, and site {site.name!r} has {labels or 'no labels'}"


def _title(rule: ResidencyRule) -> str:
    if rule.volume:
        return f"the policy of volume {rule.volume!r}"
    return f"the tenant's policy at site {rule.tenant_site!r}"


def is_as_strict(rule: ResidencyRule, other: ResidencyRule) -> bool:
    """Returns whether `rule` allows nothing that `other` forbids, whatever labels sites have."""

    def implies(selector: str, wider: str) -> bool:
        return wider == ANYWHERE or set(wider.split(",")) <= set(selector.split(","))

    return rule.no_export >= other.no_export and all(
        any(implies(selector, wider) for wider in selectors(other, use))
        for use in Use
        for selector in selectors(rule, use)
    )


def own_rules(reader: Reader, volume: ns.VolumeRecord) -> list[ResidencyRule]:
    """Returns the rules that a volume carries. Those of a snapshot are its volume's."""
    if volume.snapshot:
        volume = catalog.get_volume(reader, volume.tenant_number, volume.name)
    return list(volume.residency)


def rules_of(reader: Reader, volume: ns.VolumeRecord) -> list[ResidencyRule]:
    """Returns all rules for a volume whose home is here, including its tenant's."""
    data = reader.get(tables.u32_key(tables.TENANTS, volume.tenant_number))
    return [*own_rules(reader, volume), *command_pb2.TenantRecord.FromString(data or b"").residency]


def export_forbidden_by(reader: Reader, volume: ns.VolumeRecord) -> str:
    """Returns the name of the policy that forbids exporting a volume, or ""."""
    return next((_title(rule) for rule in rules_of(reader, volume) if rule.no_export), "")


def site_info(reader: Reader, name: str) -> pb.SiteInfo:
    """Returns this site or a peer. A site that is not paired with this one has no labels."""
    local = records.local_site(reader)
    found = local if name == local.info.name else records.find_peer(reader, name)
    return found.info if found else pb.SiteInfo(name=name)


def require(reader: Reader, volume: ns.VolumeRecord, site: str, use: Use) -> None:
    """Raises PermissionDenied if a rule forbids a site this use of a volume whose home is here."""
    rules, info = rules_of(reader, volume), site_info(reader, site)
    if not allows(rules, info, use):
        raise PermissionDenied(
            f"site {site!r} may not {use.name.lower()} volume {volume.name!r}: "
            f"{reason(rules, info, use)}",
            reason=Reason.RESIDENCY,
        )


def lacking_rule(
    reader: Reader, source: ns.VolumeRecord, target: ns.VolumeRecord
) -> ResidencyRule | None:
    """Returns a residency rule of `source` that `target` does not enforce, or None."""
    kept = _rules_at_home(reader, target)
    is_local = not (source.is_away or target.is_away)  # Then the tenant's rule covers both.
    for rule in own_rules(reader, source) if is_local else _rules_at_home(reader, source):
        if not any(is_as_strict(each, rule) for each in (ResidencyRule(), *kept)):
            return rule
    return None


def _rules_at_home(reader: Reader, volume: ns.VolumeRecord) -> Sequence[ResidencyRule]:
    if volume.is_away:
        return records.get_shared(reader, volume.id)[1].sharing.residency
    return rules_of(reader, volume)


def check_copy(reader: Reader, source: ns.VolumeRecord, target: ns.VolumeRecord) -> None:
    """Raises PermissionDenied if `target` would allow data from `source` at more sites."""
    if source.name != target.name and (rule := lacking_rule(reader, source, target)):
        raise PermissionDenied(
            f"cannot copy from volume {source.name!r} to {target.name!r}, which has no residency "
            f"policy as strict as {_title(rule)}",
            reason=Reason.RESIDENCY,
        )


def unmet_replicas(
    reader: Reader, rules: Iterable[ResidencyRule], replicas: Iterable[str]
) -> list[str]:
    """Returns the selectors of required replicas that none of these sites matches."""
    sites = [site_info(reader, name) for name in replicas]
    required = dict.fromkeys(selector for rule in rules for selector in rule.replicas)
    return [each for each in required if not any(matches(each, site) for site in sites)]


def required_replicas(
    reader: Reader, volume: ns.VolumeRecord, replicas: Iterable[str]
) -> list[str]:
    """Returns those of a volume's replicas that a rule asks for."""
    required = [selector for rule in rules_of(reader, volume) for selector in rule.replicas]
    return [it for it in replicas if any(matches(each, site_info(reader, it)) for each in required)]


def why_not_movable(shared: pb.SharedVolume) -> str:
    """Returns why the home must not move, or "". With a residency policy, it must wait until all
    purges are confirmed, because only the current home tracks them."""
    leaving = set(shared.seen) - set(shared.sharing.sites) if shared.sharing.residency else ()
    return f"site {min(leaving)!r} has not yet confirmed its purge" if leaving else ""


def publish(reader: Reader, volume: ns.VolumeRecord, sharing: pb.Sharing) -> None:
    """Writes a volume's residency rules, and what they allow each site, into `sharing`."""
    rules = rules_of(reader, volume)
    del sharing.residency[:]
    sharing.residency.extend(rules)
    sharing.uncached[:] = [
        site for site in sharing.sites if not allows(rules, site_info(reader, site), Use.CACHE)
    ]
    for copy in sharing.diverged:
        copy.may_read = allows(rules, site_info(reader, copy.site), Use.READ)
