"""Kubernetes' conformance suite, which also checks our messages against the specification's."""

import json
import re
import subprocess
from collections import Counter
from pathlib import Path

import pytest

from ops.programs import find
from tests.support.source_files import ROOT

pytestmark = [pytest.mark.programs, pytest.mark.heavy]
_RUN_S = 400


@pytest.mark.timeout(3 * _RUN_S)
def test_csi_sanity_passes_and_skips_only_the_listed_cases(
    controller, node, pods, library, tmp_path
):
    def leftovers():
        return library.volumes(), [it.id for it in library.keys.list()]

    program, report, before = tmp_path / "csi-sanity", tmp_path / "report.json", leftovers()
    build = ["go", "build", "-o", program, "github.com/kubernetes-csi/csi-test/v5/cmd/csi-sanity"]
    subprocess.run(build, cwd=find("csi-sanity"), check=True, timeout=_RUN_S)
    options = {
        "csi.endpoint": f"unix://{node.socket}",
        "csi.controllerendpoint": f"unix://{controller.socket}",
        "csi.mountdir": pods / "mount",
        "csi.stagingdir": pods / "staging",
        "ginkgo.json-report": report,
    }
    command = [program, "--ginkgo.no-color", *(f"--{name}={it}" for name, it in options.items())]
    subprocess.run(command, check=True, timeout=_RUN_S)
    assert leftovers() == before

    cases = json.loads(report.read_text())[0]["SpecReports"]
    cases = [it for it in cases if it["LeafNodeType"] == "It"]
    skipped = sorted(_line_of(it) for it in cases if it["State"] != "passed")
    (tmp_path / "skipped.txt").write_text("\n".join(skipped) + "\n")
    assert skipped == Path(__file__).with_name("sanity_skipped.txt").read_text().splitlines()
    guide = (ROOT / "docs/guides/kubernetes-volumes.md").read_text().partition("## Conformance")[2]
    assert f"{Counter(it['State'] for it in cases)['passed']} cases pass" in guide
    assert sum(map(int, re.findall(r"\| (\d+) \|", guide))) == len(skipped)


def _line_of(case):
    reason = case.get("Failure", {}).get("Message", "Disabled in the suite itself")
    return f"{reason}: {' / '.join([*case['ContainerHierarchyTexts'], case['LeafNodeText']])}"
