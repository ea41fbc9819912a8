"""The driver's chart, and the guide's manifests, against a real API server."""

import json
import re
import subprocess

import pytest
import yaml

from holdfast_kvstore.version import VERSION
from ops.programs import find
from tests.support.csi.driver import CHART, WAIT_S
from tests.support.kubernetes import Kubernetes
from tests.support.source_files import ROOT

pytestmark = [pytest.mark.process, pytest.mark.programs]
ENABLED = {"enabled": True, "tenant": "agents"}
_SNAPSHOTS = "snapshot.storage.k8s.io"


def render(values):
    command = [find("helm"), "template", "holdfast", CHART.parents[1], "--values=-"]
    given = json.dumps({"csi": values})
    return subprocess.run(command, input=given, capture_output=True, text=True, timeout=WAIT_S)


def test_the_driver_is_off_by_default_and_its_values_are_checked():
    default = render({})
    assert (default.returncode, "charts/csi" in default.stdout) == (0, False)
    assert "csi.tenant must name" in render({"enabled": True}).stderr
    assert "kubletDir" in render(ENABLED | {"kubletDir": "/k"}).stderr


def rendered_mounter(**values):
    objects = filter(None, yaml.safe_load_all(render(ENABLED | {"mounter": values}).stdout))
    (mounter,) = (it["spec"] for it in objects if it["metadata"]["name"] == "holdfast-csi-mounter")
    return mounter


def test_a_mounter_is_replaced_only_with_a_handover_and_lacks_the_key_of_the_tenant():
    for values in ({"rollingUpdate": False}, {"handoverSeconds": 0}):
        assert rendered_mounter(**values)["updateStrategy"] == {"type": "OnDelete"}
    mounter = rendered_mounter()
    pod = mounter["template"]["spec"]
    assert mounter["updateStrategy"]["rollingUpdate"] == {"maxSurge": 1, "maxUnavailable": 0}
    assert pod["containers"][0]["image"] == f"holdfast:{VERSION}"
    secrets = [it["secret"]["items"] for it in pod["volumes"] if "secret" in it]
    assert secrets == [[{"key": "ca.pem", "path": "ca.pem"}]]


def define(kubernetes, kind, plural, scope):
    """Declares a kind of the snapshot controller, without a schema."""
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    version = {"name": "v1", "served": True, "storage": True, "schema": schema}
    names, name = {"kind": kind, "plural": plural}, f"{plural}.{_SNAPSHOTS}"
    body = {
        "metadata": {"name": name, "annotations": {"api-approved.kubernetes.io": "unapproved"}},
        "spec": {"group": _SNAPSHOTS, "scope": scope, "names": names, "versions": [version]},
    }
    kubernetes.request("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", "POST", body)
    kubernetes.kubectl("wait", "--for=condition=Established", f"crd/{name}")


@pytest.mark.full
def test_the_api_server_accepts_the_chart_its_upgrades_and_the_guide(tmp_path):
    with Kubernetes(tmp_path) as kubernetes:

        def upgrade(status=0, **values):
            words = "upgrade", "--install", "holdfast", CHART
            return kubernetes.helm(*words, values=ENABLED | values, status=status)

        assert "VolumeSnapshotClass" in upgrade(status=1)
        upgrade(snapshots={"enabled": False})
        define(kubernetes, "VolumeSnapshotClass", "volumesnapshotclasses", "Cluster")
        define(kubernetes, "VolumeSnapshot", "volumesnapshots", "Namespaced")
        upgrade(image={"tag": "next", "pullSecrets": ["a"]}, storageClass={"mountOptions": ["ro"]})
        assert "csi.tenant must stay agents" in upgrade(status=1, tenant="other")
        assert "csi.driverName must stay" in upgrade(status=1, driverName="other")
        changed = {"parameters": {"uid": "1000"}}
        assert "kubectl delete storageclass" in upgrade(status=1, storageClass=changed)
        kubernetes.kubectl("delete", "storageclass", "holdfast")
        for _ in range(2):
            upgrade(storageClass=changed)

        may = "auth", "can-i", "--as=system:serviceaccount:default:holdfast-csi-controller"
        kubernetes.kubectl(*may, "create", "persistentvolumes")
        kubernetes.kubectl(*may, "update", "leases")
        for resource in ("secrets", "pods"):
            kubernetes.kubectl(*may, "get", resource, status=1)

        guide = (ROOT / "docs/guides/kubernetes-volumes.md").read_text()
        manifests = "---\n".join(re.findall(r"```yaml\n(.*?)```", guide, re.DOTALL))
        assert kubernetes.kubectl("create", "--filename=-", stdin=manifests).count("created") == 6
