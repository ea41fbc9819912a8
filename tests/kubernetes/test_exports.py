"""The chart's CronJob for an export."""

import json

import pytest

from tests.support.kubernetes_rig.cluster import NAMESPACE, client_pod

pytestmark = pytest.mark.heavy


def test_a_job_exports_a_volume_that_can_then_be_imported(cluster, workspace):
    name, node = workspace.name, cluster.node
    cluster.python(f"cluster.volume({name!r}, create=True).put('a', b'exported')")
    create = f"holdfast key create --volume {name} --actions read,list,manage"
    key = cluster.client.shell(f"{create} --key-file {name} >&2; cat {name}")
    secret = ("secret", "generic", name, f"--from-literal=HOLDFAST_EXPORT_KEY={key}")
    node.kubectl("create", f"--namespace={NAMESPACE}", *secret)
    node.run("install", "--directory", "--owner=10001", f"/var/lib/{name}")
    disk = {"name": "disk", "hostPath": {"path": f"/var/lib/{name}"}}
    mount = {"name": "disk", "mountPath": "/disk"}
    export = {"url": "file:///disk/export", "schedule": "0 0 1 1 *", "maxAge": "12h"}
    export |= {"secretName": name, "extraVolumes": [disk], "extraVolumeMounts": [mount]}
    rendered = node.helm(
        *("template", "holdfast", "ops/helm/holdfast", f"--namespace={NAMESPACE}"),
        *("--values=values.json", "--set=image.repository=localhost/holdfast"),
        *(f"--set-json=exports.{name}={json.dumps(export)}", "--show-only=templates/exports.yaml"),
    )
    node.apply(rendered, namespace=NAMESPACE)
    node.kubectl("create", "job", name, "-n", NAMESPACE, f"--from=cronjob/holdfast-export-{name}")
    job = f"/apis/batch/v1/namespaces/{NAMESPACE}/jobs/{name}"
    node.wait_for("the export", lambda: node.api.request(job)["status"].get("succeeded"))

    manifest = client_pod(name, "sleep", "infinity")
    manifest["spec"]["volumes"].append(disk)
    manifest["spec"]["containers"][0]["volumeMounts"].append(mount)
    node.apply(manifest, namespace=NAMESPACE)
    importer = node.pod(NAMESPACE, name).wait_until_ready()
    importer.run("holdfast", "volume", "import", export["url"], f"{name}-copy")
    assert cluster.python(f"print(cluster.volume('{name}-copy').get('a').decode())") == "exported"
    node.kubectl("delete", "pod", name, f"--namespace={NAMESPACE}", "--wait=false")
