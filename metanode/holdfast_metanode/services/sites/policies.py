"""Checks new residency policies, reports on compliance, and explains what a policy allows."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from holdfast_kvstore.cluster.sites import LABEL
from holdfast_kvstore.errors import InvalidArgument
from holdfast_kvstore.objects.names import check_volume_name, shortened
from holdfast_metanode.state.namespace import catalog
from holdfast_metanode.state.sites import diverged, records, residency
from holdfast_metanode.state.sites.residency import ANYWHERE, Use
from holdfast_metanode.state.view import StateView
from holdfast_metanode.store.interface import Reader
from holdfast_proto import command_pb2
from holdfast_proto import namespace_pb2 as ns
from holdfast_proto import residency_pb2 as pb
from holdfast_proto.sites_pb2 import Purge, SharedVolume, SiteInfo

_SELECTORS_MAX = 16
_CONDITIONS_MAX = 8
_PROBLEMS_MAX = 20


def check_request(request: pb.PolicyRequest) -> None:
    """Raises InvalidArgument for a malformed name or rule."""
    if request.volume:
        check_volume_name("volume", request.volume)
    rule = request.rule
    given = [*rule.store, *rule.cache, *rule.read, *rule.replicas]
    if request.HasField("rule") and not (1 - rule.no_export) <= len(given) <= _SELECTORS_MAX:
        raise InvalidArgument(
            f"a policy needs 1 to {_SELECTORS_MAX} selectors, such as `--store region=eu`, "
            "or `--no-export`"
        )
    for selector in given:
        conditions = [condition.partition("=") for condition in selector.split(",")]
        are_labels = all(LABEL.fullmatch(n) and LABEL.fullmatch(v) for n, _, v in conditions)
        is_once = len({name for name, _, _ in conditions}) == len(conditions) <= _CONDITIONS_MAX
        if selector != ANYWHERE and not (are_labels and is_once):
            raise InvalidArgument(
                f"{shortened(selector)} is not a selector: use *, or up to {_CONDITIONS_MAX} "
                "different labels that a site must all have, as in region=eu,tier=gold. For "
                "alternatives, give several selectors"
            )


def list_policies(view: StateView, request: pb.PolicyRequest) -> pb.PolicyList:
    """Returns the policies that are set here: of all tenants, one tenant, or one volume."""
    found, all_purges = pb.PolicyList(), records.purges(view.reader)
    for tenant in [view.tenant(request.tenant)] if request.tenant else view.tenants():
        if request.volume:
            catalog.get_volume(view.reader, tenant.number, request.volume)
        known = list(catalog.scan_volumes(view.reader, tenant.number))
        volumes = [volume for volume in known if not volume.is_away]
        purges = [purge for purge in all_purges if purge.tenant_number == tenant.number]
        if tenant.residency and not request.volume:
            status = found.policies.add(tenant=tenant.name, rules=tenant.residency)
            _report(view.reader, status, volumes, purges)
        for volume in volumes:
            if volume.residency and request.volume in ("", volume.name):
                status = found.policies.add(tenant=tenant.name, volume=volume.name)
                status.rules.extend(volume.residency)
                status.problems.extend(_earlier_clones(view.reader, volume, known))
                _report(view.reader, status, [volume], records.purges(view.reader, volume.id))
        for purge in () if request.volume else purges:  # Deleted volumes' purges carry rules.
            status = pb.PolicyStatus(tenant=tenant.name, volume=purge.entry.name, rules=purge.rules)
            _report(view.reader, status, [], [purge])
            found.policies.extend([status] if status.purging else [])
    return found


def _report(
    reader: Reader,
    status: pb.PolicyStatus,
    volumes: Sequence[ns.VolumeRecord],
    purges: Sequence[Purge],
) -> None:
    local, purging, keepers = records.local_site(reader).info, set(), set()
    if not residency.allows(status.rules, local, Use.STORE):
        why = residency.reason(status.rules, local, Use.STORE)
        status.problems.append(f"this site is the home, and may not store the data: {why}")
    for purge in purges:
        # A removed site has no labels, and its name may be another site's by now.
        is_paired = records.can_be_confirmed(reader, purge)
        site = residency.site_info(reader, purge.site) if is_paired else SiteInfo()
        if not residency.allows(status.rules, site, Use.STORE):
            purging.add(purge.site)
            advice = (
                "it confirms the purge once it is reachable, the tenant is linked there, and it "
                "keeps no diverged or promoted copy"
                if is_paired
                else "it is not paired with this site; if its data is gone, run `holdfast site "
                f"forget {purge.site}`"
            )
            status.problems.append(
                f"site {purge.site!r} may still have volume {purge.entry.name!r}: {advice}"
            )
    for volume in volumes:
        shared = records.find_shared(reader, volume.id)
        if shared is not None:
            purging |= {
                site
                for site in (*shared.seen, *shared.sharing.sites)
                if shared.seen.get(site) != shared.sharing.version
                and _forbids(reader, status.rules, site, Use.STORE)
            }
            for copy in shared.sharing.diverged:
                if _forbids(reader, status.rules, copy.site, Use.STORE):
                    keepers.add(copy.site)
                    status.problems.insert(0, diverged.advice(volume.name, copy))
        if diverged.find(reader, volume) is not None:
            continue  # A diverged copy gets no replicas.
        replicas = shared.sharing.replicas if shared else ()
        complete = [
            site
            for site in replicas
            if records.export_of(reader, volume.id, site).HasField("position")
            and not (shared and site in shared.problems)
        ]
        missing = residency.unmet_replicas(reader, status.rules, replicas)
        for selector in residency.unmet_replicas(reader, status.rules, complete):
            why = (
                "link a site that may store it"
                if selector in missing
                else "it is being copied, or refused (`holdfast volume sites`)"
            )
            status.problems.append(f"volume {volume.name!r} has no replica at {selector}: {why}")
    status.purging.extend(sorted(purging | keepers))
    status.diverged.extend(sorted(keepers))
    if (more := len(status.problems) - _PROBLEMS_MAX) > 0:
        status.problems[_PROBLEMS_MAX:] = [f"and {more} more"]


def _forbids(reader: Reader, rules: Sequence[pb.ResidencyRule], site: str, use: Use) -> bool:
    return not residency.allows(rules, residency.site_info(reader, site), use)


def _earlier_clones(
    reader: Reader, source: ns.VolumeRecord, volumes: Sequence[ns.VolumeRecord]
) -> Iterator[str]:
    """Yields a problem for each clone whose policy is weaker than that of `source`. This includes
    clones of clones, and clones whose home has moved."""
    clones_of: dict[str, list[ns.VolumeRecord]] = {}
    for volume in volumes:
        clones_of.setdefault(volume.origin.partition("@")[0], []).append(volume)
    family = [source]
    for member in family:
        family += clones_of.pop(member.name, [])
    for clone in family[1:]:
        if not residency.lacking_rule(reader, source, clone):
            continue
        sharing = (records.find_shared(reader, clone.id) or SharedVolume()).sharing
        storing = (sharing.home, *sharing.replicas, *records.keepers(sharing))
        uses = dict.fromkeys(sharing.sites, Use.CACHE) | dict.fromkeys(storing, Use.STORE)
        sites = [s for s in sorted(uses) if s and _forbids(reader, source.residency, s, uses[s])]
        where = f", and is at site {', '.join(sites)}" if sites else ""
        yield f"its clone {clone.name!r} has no policy as strict{where}: set one on it too"


def explain(view: StateView, request: pb.PolicyRequest) -> pb.PolicyExplanation:
    """Returns whether the policy allows each use of the data, at one site or at every site."""
    reader, tenant = view.reader, view.tenant(request.tenant)
    rules = _rules(reader, tenant, request.volume)
    local = records.local_site(reader).info
    if request.site not in ("", local.name):
        records.get_peer(reader, request.site)
    found = pb.PolicyExplanation()
    for site in (local, *(peer.info for peer in records.peers(reader))):
        for use in reversed(Use) if request.site in ("", site.name) else ():
            found.verdicts.add(
                site=site.name,
                action=use.name.lower(),
                is_allowed=residency.allows(rules, site, use),
                reason=residency.reason(rules, site, use),
            )
    return found


def _rules(reader: Reader, tenant: command_pb2.TenantRecord, volume: str) -> list[pb.ResidencyRule]:
    if not volume:
        return list(tenant.residency)
    return residency.rules_of(reader, catalog.get_volume(reader, tenant.number, volume))
