"""The check for volumes, topics and cache spaces with less redundancy than the cluster allows."""

from __future__ import annotations

from holdfast import AdminClient
from holdfast_cli.checks.finding import Finding, note, problem
from holdfast_cli.output.console import counted
from holdfast_proto.reencoding_pb2 import WeakData


def check_weak_data(admin: AdminClient) -> list[Finding]:
    """Returns a finding for each volume, topic or cache space that is being re-encoded, or has
    less redundancy than the cluster could give it."""
    found = admin.weak_data()
    findings = []
    for each in found.items:
        subject = f"{each.kind} {each.name} of tenant {each.tenant}"
        if each.problem:
            said = f"its change to {each.redundancy} is stalled"
            findings.append(problem(subject, said, each.problem))
        elif each.is_changing:
            advice = (
                f"`holdfast --tenant {each.tenant} {each.kind} describe {each.name}` shows how far"
            )
            findings.append(note(subject, f"is being re-encoded to {each.redundancy}", advice))
        else:
            said = f"has redundancy {each.redundancy}, and this cluster allows {found.allowed}"
            command = f"{each.kind} update {each.name} --redundancy {found.allowed}"
            findings.append(note(subject, said, f"run `holdfast --tenant {each.tenant} {command}`"))
    if found.unlisted:
        said = f"{counted(found.unlisted, 'more volume')} or topics are weak or being re-encoded"
        findings.append(note("redundancy", said, "change those above, and run this again"))
    return findings + _weak_caches(found)


def _weak_caches(found: WeakData) -> list[Finding]:
    findings = [
        note(
            f"space {each.name} of tenant {each.tenant}",
            f"has redundancy {each.redundancy}, and this cluster allows "
            f"{found.allowed_for_caches}, which keeps its prompts through more failures",
            f"run `holdfast --tenant {each.tenant} space delete {each.name}`, which drops its "
            'blocks. Engines create it again, with redundancy "auto" unless their settings name '
            'another; other programs must ask for "auto"',
        )
        for each in found.caches
    ]
    if found.unlisted_caches:
        said = f"{counted(found.unlisted_caches, 'more cache space')} could be stronger"
        findings.append(note("redundancy", said, "replace those above, and run this again"))
    return findings
