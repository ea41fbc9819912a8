"""Installs, upgrades and rolls back the chart with a real API server and its controllers."""

import json
import secrets
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.deploy.kubelet import CHART, CONTROLLERS, Kubelet
from tests.support.kubernetes import WAIT_S, Kubernetes
from tests.support.rounds import full_only
from tests.support.source_files import ROOT

pytestmark = [pytest.mark.process, pytest.mark.programs]
VALUES = {
    "image": {"tag": "a"},
    "metanode": {"minReadySeconds": 0},
    "datanode": {"replicas": 3, "minReadySeconds": 0},
    "gateways": {"s3": {"replicas": 1}},
}
CSI = "csi.enabled=true,csi.tenant=ai,csi.snapshots.enabled=false"
METANODES = [f"hf-metanode-{ordinal}" for ordinal in (2, 1, 0)]
DATANODES = [f"hf-datanode-{ordinal}" for ordinal in (2, 1, 0)]


@pytest.fixture(
    scope="module",
    params=["1.33.4", pytest.param("1.34.3", marks=[pytest.mark.heavy, pytest.mark.part("1.34")])],
)
def kubernetes(request, tmp_path_factory):
    with Kubernetes(tmp_path_factory.mktemp("rollouts"), request.param, CONTROLLERS) as running:
        yield running


@pytest.fixture
def kubelet(kubernetes):
    with Kubelet(kubernetes, f"test-{secrets.token_hex(4)}") as running:
        yield running
    assert running.overlaps == []


@pytest.fixture
def installed(kubelet):
    kubelet.helm("install", CHART, "--wait", values=VALUES)
    return kubelet


@pytest.fixture(scope="module")
def unchanging(kubernetes):
    with Kubelet(kubernetes, "unchanging") as running:
        running.helm("install", CHART, values=VALUES)
        yield running


def all_run(kubelet, tag):
    return kubelet.tags("metanode") == kubelet.tags("datanode") == [tag] * 3


def wait_until_held_by(kubelet, name, tag):
    kubelet.wait_for_state(name, tag, "Started")
    kubelet.wait_for("a wait", lambda: kubelet.log("rollout").endswith(f"waiting for {name}\n"))


def test_an_upgrade_replaces_one_node_at_a_time(installed):
    installed.upgrade("image.tag=b", "--wait")
    assert all_run(installed, "b")
    assert sorted(installed.stopped) == sorted(METANODES + DATANODES)
    assert [it for it in installed.stopped if it != DATANODES[0]] == METANODES + DATANODES[1:]


@pytest.mark.full
def test_a_broken_image_stops_one_node_and_is_rolled_back(installed):
    installed.upgrade("image.tag=broken")
    installed.wait_for_state("hf-datanode-2", "broken", "Pending")
    installed.helm("rollback", "--wait")
    assert all_run(installed, "a") and installed.stopped == ["hf-datanode-2"] * 2


@pytest.mark.full
def test_a_second_upgrade_in_a_rollout_begins_with_the_node_that_is_not_ready(installed):
    installed.lagging.add(("hf-datanode-1", "b"))
    installed.upgrade("image.tag=b")
    wait_until_held_by(installed, "hf-datanode-1", "b")
    assert installed.tags("datanode") == ["a", "b", "b"]
    installed.stopped.clear()
    installed.upgrade("image.tag=c", "--wait")
    assert all_run(installed, "c")
    assert installed.stopped == [*METANODES, "hf-datanode-1", "hf-datanode-2", "hf-datanode-0"]


@pytest.mark.full
def test_a_rollback_in_a_rollout_waits_for_the_node_that_is_catching_up(installed):
    installed.upgrade("gateways.s3.replicas=2", "--wait")
    assert installed.stopped == []
    installed.lagging.add(("hf-datanode-1", "b"))
    installed.upgrade("image.tag=b")
    wait_until_held_by(installed, "hf-datanode-1", "b")
    with ThreadPoolExecutor(1) as thread:
        rollback = thread.submit(installed.helm, "rollback", "--wait")
        installed.wait_for("the hook", lambda: "for hf-datanode-1" in installed.log("rollback"))
        assert installed.tags("datanode") == ["a", "b", "b"]
        installed.lagging.clear()
        rollback.result(WAIT_S)
    assert all_run(installed, "a") and "hf-datanode-0" not in installed.stopped


@pytest.mark.full
def test_an_installation_that_never_started_is_repaired_by_an_upgrade(kubelet):
    kubelet.helm("install", CHART, "--set=image.tag=broken", values=VALUES)
    kubelet.wait_for("the pods", lambda: all_run(kubelet, "broken"))
    kubelet.lagging |= {(name, "a") for name in METANODES + DATANODES}  # They need each other.
    kubelet.upgrade("image.tag=a")
    kubelet.wait_for("the new pods", lambda: all_run(kubelet, "a"))


@pytest.mark.full
def test_scaling_up_goes_with_an_upgrade_and_is_not_rolled_back(installed):
    installed.upgrade("datanode.replicas=4,image.tag=b", "--wait")
    assert installed.tags("datanode") == ["b"] * 4
    installed.stopped.clear()
    installed.helm("rollback", status=1)
    assert "would remove data nodes" in installed.log("rollback")
    _, *advised = installed.log("rollback").split("`")[1].split()
    assert "deleted" in installed.kubernetes.kubectl(*advised)
    installed.upgrade("metanode.ids={1,2,3,4,5}", "--wait")
    installed.helm("rollback", "2", status=1)
    assert "would change metanode.ids" in installed.log("rollback")
    assert installed.tags("metanode") == ["b"] * 5 and installed.stopped == []


def released_chart(folder, commit):
    archive = ["git", "archive", f"--output={folder}/old.tgz", f"{commit}:ops/helm"]
    subprocess.run(archive, cwd=ROOT, check=True, timeout=WAIT_S)
    return folder / "old.tgz"


@pytest.mark.full
@pytest.mark.parametrize("server_side", ["true", "false"])
def test_the_released_chart_is_upgraded_with_its_values(kubelet, tmp_path, server_side):
    old = released_chart(tmp_path, "5eaaf4c0")
    values = VALUES | {"metanode": {}}
    values |= {"encryption": True, "gateways": {"s3": {"replicas": 1}, "sql": {"replicas": 1}}}
    kubelet.helm("install", old, "--wait", f"--server-side={server_side}", values=values)
    assert "datanode.flashMiB cannot" in kubelet.upgrade("datanode.flashMiB=64", status=1)
    hooks = kubelet.upgrade("image.tag=b", "--dry-run=server")
    assert "name: hf-preflight-release\n" in hooks
    assert "name: hf-preflight\n" in hooks  # The tag might name the old image.
    kubelet.upgrade("image.tag=b", "--wait", "--no-hooks")  # No cluster runs in these pods.
    assert all_run(kubelet, "b") and kubelet.stopped == METANODES + DATANODES
    assert not any("csi" in name for name in kubelet.containers)
    first, second = (kubelet.containers[name].created_s for name in METANODES[:2])
    assert second - first >= 9  # minReadySeconds is 10, and Kubernetes counts whole seconds.
    kubelet.helm("upgrade", CHART, "--set=image.tag=b", "--wait", values=values)
    assert kubelet.stopped == METANODES + DATANODES


@pytest.mark.full
@pytest.mark.parametrize("commit", ["9e920c5d", "b771c80f"])
def test_an_older_chart_is_upgraded_only_after_everything_has_stopped(kubelet, tmp_path, commit):
    values = VALUES | {"metanode": {}}
    kubelet.helm("install", released_chart(tmp_path, commit), "--wait", values=values)
    before = contents(kubelet)
    kubelet.upgrade("image.tag=b", status=1)
    assert "From an older release" in kubelet.log("preflight")
    assert contents(kubelet) == before
    # This control plane has no garbage collector, so the pods are deleted by name.
    for kinds in ("statefulset,deployment,daemonset", "replicaset,pod"):
        selector = "--selector=app.kubernetes.io/instance=hf"
        kubelet.kubernetes.kubectl("delete", kinds, "-n", kubelet.namespace, selector)
    kubelet.overlaps.clear()
    kubelet.stopped.clear()
    kubelet.upgrade("image.tag=b", "--wait")
    assert all_run(kubelet, "b") and kubelet.stopped == []


def contents(kubelet):
    kinds = "statefulsets,deployments,services,configmaps,roles"
    found = kubelet.kubernetes.kubectl("get", kinds, "-n", kubelet.namespace, "--output=json")
    return [[it.get(k) for k in ("spec", "data", "rules")] for it in json.loads(found)["items"]]


@pytest.mark.variations
@pytest.mark.parametrize(
    ("change", "message"),
    [
        ("datanode.flashMiB=204800", "datanode.flashMiB cannot be changed"),
        ("encryption=true", "encryption cannot be changed"),
        ("metanode.storageClassName=fast", "metanode.storageClassName cannot"),
        ("datanode.resources.limits.memory=16500Mi", "less than or equal to memory limit"),
        ("datanode.settings.workers.move_mib=1", "workers.move_mib"),
        full_only("datanode.resources.limits.memory=1Gi", "more than datanode.arenaMiB"),
        full_only("datanode.settings.flash.durable_percent=0", "cannot be lowered to 0"),
        full_only(f"{CSI},csi.storageClass.parameters.redundancy=mirorr:2", "redundancy"),
        full_only(f"{CSI},csi.storageClass.mountOptions={{writeback}}", "mountOptions"),
        full_only("datanode.flashMiB=0", "datanode.flashMiB cannot"),
        full_only("datanode.settings.flash.size_mib=64", "datanode.flashMiB cannot"),
        full_only("datanode.storageClassName=fast", "datanode.storageClassName cannot"),
        full_only("metanode.storage=20G", "metanode.storage cannot"),
        full_only("metanode.bootstrapCount=1", "metanode.bootstrapCount cannot"),
        full_only("clusterDomain=other.local", "clusterDomain or"),
        full_only("rdma.enabled=true", "rdma.enabled cannot"),
        full_only("metanode.settings.member.data=/other", "member.data cannot"),
        full_only("metanode.settings.raft.tick_ms=50", "raft.tick_ms cannot"),
        full_only("metanode.settings.nodes.out_after_ms=200", "< out_after_ms must hold"),
        full_only("identity.kubernetesIssuer=https://k8s.example:99999", "identity.issuers.0.url"),
        full_only("gateways.s3.args={--max-cals=1}", "--max-cals"),
        full_only("gateways.s3.args={--max-calls=0}", "--max-calls"),
        ("gateways.site.replicas=1,gateways.site.args={--secret=file:/absent}", "/absent"),
        full_only("gateways.site.replicas=1,gateways.site.args={--listen=nowhere}", "[::]:7380"),
        full_only("gateways.s3.args={--listen=127.0.0.1:7320}", "--listen=0.0.0.0:7320"),
        full_only("gateways.s3.args={--listen=0.0.0.0:1},gatewayPods.checkStart=false", "probes"),
        full_only("gateways.s3.args={--token=nonsense}", "gateway token"),
        full_only("gateways.s3.args={--metrics-listen=0.0.0.0:7320}", "a port of its own"),
        full_only("gateways.s3.args={--metrics-listen=a..b:9400}", "on one of 0.0.0.0"),
        full_only("gateways.s3.args={--check}", "instead of serving"),
        full_only("gateways.s3.args={--help}", "instead of serving"),
        full_only("gateways.sql.replicas=1,gateways.sql.args={--spill-dir=/absent}", "--spill-dir"),
        full_only("gatewayPods.extraVolumeMounts[0].name=absent", 'Not found: "absent"'),
        full_only("metanode.affinity.nodeAfinity.a=b", "nodeAfinity"),
        full_only(f"{CSI},csi.controller.resources.limits.memory=1", "equal to memory limit"),
        full_only(f"{CSI},csi.mounter.resources.limits.memory=1", "equal to memory limit"),
    ],
)
def test_a_change_that_cannot_work_is_refused_before_anything_changes(unchanging, change, message):
    before = contents(unchanging)
    (unchanging.folder / "preflight.log").unlink(missing_ok=True)
    error = unchanging.upgrade(f"metrics=true,{change}", status=1)
    assert message in error + unchanging.log("preflight")
    assert contents(unchanging) == before


@pytest.mark.full
@pytest.mark.parametrize("change", ["settings.unknown=1", "resources.limits.memory=16500Mi"])
def test_a_rollback_does_not_apply_a_revision_that_was_refused(installed, change):
    installed.upgrade("gateways.s3.args={--max-calls=9}")
    installed.upgrade(f"datanode.{change}", status=1)
    installed.upgrade("gateways.s3.replicas=2")
    before = contents(installed)
    installed.helm("rollback", status=1)  # Helm chooses the previous revision, even a failed one.
    assert contents(installed) == before
    record = "--selector=owner=helm,name=hf,status=pending-rollback"
    installed.kubernetes.kubectl("delete", "secret", "-n", installed.namespace, record)
    installed.helm("rollback", "2", "--wait")
    assert installed.stopped == []


@pytest.mark.full
@pytest.mark.parametrize("kept", ["datanode.settings.unknown=1", "gateways.s3.args={--unknown}"])
def test_a_new_image_checks_the_values_that_stay_the_same(kubelet, kept):
    kubelet.helm("install", CHART, f"--set={kept}", values=VALUES)
    kubelet.upgrade("image.tag=b", status=1)
    assert "unknown" in kubelet.log("preflight")


@pytest.mark.full
def test_a_node_that_fails_during_the_preflight_check_holds_the_others_back(installed):
    with ThreadPoolExecutor(1) as thread:
        change = "image.tag=b,datanode.settings.weight=5"
        upgrade = thread.submit(installed.upgrade, change, "--wait")
        installed.wait_for("the hook", lambda: "hf-preflight" in installed.containers)
        installed.lagging.add(("hf-datanode-0", "a"))
        upgrade.result(WAIT_S)
    assert installed.stopped == [*METANODES, "hf-datanode-0", "hf-datanode-2", "hf-datanode-1"]


@pytest.mark.full
def test_other_changes_are_rolled_out(installed):
    changes = [
        "metrics=true,antiAffinity=false,metanode.storage=20480Mi,datanode.arenaMiB=32768",
        "datanode.settings.workers.move_mib_per_s=1GiB,metanode.settings.log_level=debug",
        "gateways.s3.args={--max-calls=9},gateways.s3.serviceType=NodePort",
        "gateways.sql.replicas=1,gateways.sql.args={--spill-dir=/only/in/the/pod}",
        "gatewayPods.extraVolumes[0].name=disk,gatewayPods.extraVolumeMounts[0].name=disk",
        "gatewayPods.extraVolumeMounts[0].mountPath=/only/in/the/pod",
        "gateways.kafka.replicas=2,datanode.podAnnotations.team=ai",
        "identity.kubernetesIssuer=https://issuer.example",
    ]
    installed.upgrade(",".join(changes), "--wait=legacy")  # As with the CSI driver.
    assert sorted(installed.stopped) == sorted(METANODES + DATANODES)


@pytest.mark.full
def test_a_file_that_only_the_gateway_can_get_needs_the_check_turned_off(installed):
    change = "gateways.s3.args={--token=file:/injected/token}"
    installed.upgrade(change, status=1)
    assert "/injected/token" in installed.log("preflight")
    installed.upgrade(f"{change},gatewayPods.checkStart=false")
    assert "/injected/token" in json.dumps(contents(installed))


@pytest.mark.full
def test_a_gateway_that_listens_only_on_ipv6_needs_a_pod_with_ipv6(installed):
    change = "gateways.s3.args={--listen=[::]:7320}"
    installed.upgrade(change, status=1)
    assert installed.log("preflight").endswith("need --listen=0.0.0.0:7320\n")
    installed.pod_ip = "::1"
    installed.upgrade(change)


@pytest.mark.full
def test_a_rollback_hook_that_never_starts_does_not_pause_rollouts(installed):
    pod = {"metadata": {"name": "hf-rollback", "labels": {"app.kubernetes.io/instance": "hf"}}}
    pod["spec"] = {"containers": [{"name": "rollout", "image": "holdfast:broken"}]}
    installed.kubernetes.request(f"/api/v1/namespaces/{installed.namespace}/pods", "POST", pod)
    installed.upgrade("image.tag=b", "--wait")
    assert all_run(installed, "b")


@pytest.mark.full
def test_a_new_storage_class_neither_hides_the_removal_of_nodes_nor_is_rolled_back(kubelet):
    kubelet.helm("install", CHART, "--set=metanode.storage=0.1Ti", "--wait", values=VALUES)
    sets = f"/apis/apps/v1/namespaces/{kubelet.namespace}/statefulsets"
    kubelet.kubernetes.request(f"{sets}/hf-datanode", "DELETE", {"propagationPolicy": "Background"})
    dry_run = kubelet.upgrade("datanode.replicas=2", "--dry-run=server")
    assert '\\"pods\\":[\\"hf-datanode-2\\"]' in dry_run
    kubelet.upgrade("datanode.storageClassName=fast,metrics=true")
    before = contents(kubelet)
    kubelet.helm("rollback", status=1)
    assert "would change datanode.storageClassName." in kubelet.log("rollback")
    assert contents(kubelet) == before


@pytest.mark.full
def test_the_ticks_change_only_once_no_metadata_node_has_lease_reads(installed):
    raft = "metanode.settings.raft"
    installed.lagging.add(("hf-metanode-2", "b"))
    installed.upgrade(f"image.tag=b,{raft}.lease_reads=false")
    installed.wait_for_state("hf-metanode-2", "b", "Started")
    assert "election_ticks cannot" in installed.upgrade(f"{raft}.election_ticks=30", status=1)
    installed.lagging.clear()
    installed.wait_for("the rollout", lambda: all_run(installed, "b"))
    installed.upgrade(f"{raft}.election_ticks=30")
    installed.helm("rollback", "1", status=1)
    assert f"would change {raft}.election_ticks" in installed.log("rollback")


@pytest.mark.full
def test_the_csi_driver_stays_while_a_volume_needs_it(kubernetes):
    kubelet = Kubelet(kubernetes, "default")  # It is not started, so no pod runs.
    kubelet.helm("install", CHART, f"--set={CSI}", values=VALUES)
    spec = {"accessModes": ["ReadWriteMany"], "capacity": {"storage": "1Gi"}}
    spec["csi"] = {"driver": "csi.holdfast", "volumeHandle": "data"}
    volumes = "/api/v1/persistentvolumes"
    kubelet.kubernetes.request(volumes, "POST", {"metadata": {"name": "data"}, "spec": spec})
    assert "PersistentVolume data needs" in kubelet.upgrade("csi.enabled=false", status=1)
    kubelet.kubernetes.request(f"{volumes}/data", "PATCH", {"metadata": {"finalizers": None}})
    kubelet.kubernetes.request(f"{volumes}/data", "DELETE")
    kubelet.upgrade("csi.enabled=false")


@pytest.mark.full
def test_the_controller_may_not_change_templates_read_secrets_or_stop_other_pods(unchanging):
    account = ("--namespace=unchanging", "--as=system:serviceaccount:unchanging:hf-rollout")
    for action in ("patch statefulsets/hf-datanode", "get secrets", "delete pods/other"):
        unchanging.kubernetes.kubectl("auth", "can-i", *action.split(), *account, status=1)
    unchanging.kubernetes.kubectl("auth", "can-i", "delete", "pods/hf-datanode-0", *account)
