"""Lints and renders the Helm chart and the compose file, and runs daemons as they describe.

No container engine takes part. Each container is a process on a machine of its own, with the
rendered command, variables, security context and volumes, and this checkout in place of the image.
"""

import json
import re
import subprocess
import tomllib
from functools import partial

import pytest
import yaml

from holdfast.local_cluster.waiting import wait_for
from holdfast_datanode.config import load_config as load_datanode_config
from holdfast_kvstore.version import VERSION
from holdfast_metanode.config import load_config as load_metanode_config
from ops.programs import find
from tests.support.client.command_runner import run_with
from tests.support.deploy.machines import COMMAND_S, Machines
from tests.support.deploy.pods import (
    CHART,
    CONTAINER,
    CONTAINERFILE,
    ENTRYPOINT,
    USER,
    Pod,
    mount_volume,
)
from tests.support.source_files import ROOT

pytestmark = pytest.mark.programs
GATEWAYS = ("grpc", "s3", "console")
PATIENT = ["--deadline=30s", "--duration=0", "--json"]
EVERYTHING = {
    "encryption": True,
    "metrics": True,
    "gateways": {name: {"replicas": 1} for name in (*GATEWAYS, "site")},
}


def helm(tmp_path, command, values, status=0):
    (tmp_path / "values.json").write_text(json.dumps(values))
    done = subprocess.run(
        [find("helm"), *command, CHART, "--namespace=ai", "--values", tmp_path / "values.json"],
        env={"HOME": str(tmp_path), "KUBECONFIG": str(tmp_path / "no-cluster")},
        capture_output=True,
        text=True,
        timeout=COMMAND_S,
    )
    assert done.returncode == status, done.stdout + done.stderr
    return done.stderr if status else done.stdout


def render(tmp_path, values):
    documents = filter(None, yaml.safe_load_all(helm(tmp_path, ["template", "hf"], values)))
    return {(it["kind"], it["metadata"]["name"]): it for it in documents}


def loaded(tmp_path, load, text):
    (tmp_path / "node.toml").write_text(text)
    return load(tmp_path / "node.toml")


def test_a_gateway_with_extra_volumes_is_checked_in_a_pod_like_its_own(tmp_path):
    pods = {
        "extraVolumes": [{"name": "disk", "hostPath": {"path": "/disk"}}],
        "extraVolumeMounts": [{"name": "disk", "mountPath": "/disk", "subPathExpr": "$(POD_NAME)"}],
        "nodeSelector": {"disk": "ssd"},
        "priorityClassName": "high",
    }
    objects = render(tmp_path, {"gateways": {"sql": {"replicas": 1}}, "gatewayPods": pods})
    gateway = objects["StatefulSet", "hf-gateway-sql"]["spec"]["template"]["spec"]
    hook = objects["Pod", "hf-preflight-sql"]["spec"]
    for field in ("volumes", "nodeSelector", "priorityClassName", "securityContext"):
        assert hook[field] == gateway[field]
    (checking,), (serving,) = hook["containers"], gateway["containers"]
    assert checking["volumeMounts"] == serving["volumeMounts"]
    assert all(it in checking["env"] for it in serving["env"])


@pytest.mark.parametrize("values", [{}, EVERYTHING | {"rdma": {"enabled": True}}])
def test_the_chart_lints_and_every_workload_has_probes_and_a_budget(tmp_path, values):
    helm(tmp_path, ["lint", "--strict"], values)
    objects = render(tmp_path, values)
    del objects["Deployment", "hf-rollout"]  # It serves nobody. test_rollouts.py runs it.
    workloads = [key for key in objects if key[0] in ("StatefulSet", "Deployment")]
    assert len(workloads) == 2 + len(values.get("gateways", ()))
    for kind, name in workloads:
        pod = objects[kind, name]["spec"]["template"]
        assert {"readinessProbe", "livenessProbe"} <= set(pod["spec"]["containers"][0])
        budget = objects["PodDisruptionBudget", name]["spec"]
        assert budget["maxUnavailable"] == 1
        assert budget["selector"]["matchLabels"] == pod["metadata"]["labels"]
        assert objects["Service", name]["spec"]["selector"] == pod["metadata"]["labels"]


@pytest.mark.parametrize("own", [[], [{"name": "own", "mountPath": "/tmp"}]])
def test_every_pod_has_one_temporary_folder_which_an_extra_mount_replaces(tmp_path, own):
    extra = {"extraVolumes": [{"name": "own", "emptyDir": {}}], "extraVolumeMounts": own}
    export = {"url": "s3://a/b", "schedule": "0 3 * * *", "maxAge": "2d", "secretName": "own"}
    values = dict.fromkeys(("metanode", "datanode", "gatewayPods"), extra) | EVERYTHING
    values |= {"exports": {"a": export}, "identity": {"kubernetesIssuer": "https://k8s.example"}}
    used = {}
    for (_, name), it in render(tmp_path, values).items():
        pod = it.get("spec", {})
        for part in ("jobTemplate", "template"):
            pod = pod[part]["spec"] if part in pod else pod
        for container in pod.get("containers", ()):
            (mount,) = (it for it in container["volumeMounts"] if it["mountPath"] == "/tmp")
            assert {"name": mount["name"], "emptyDir": {}} in pod["volumes"], name
            assert not mount.get("readOnly")
            used[name.removeprefix("hf-")] = mount["name"]
    assert used.keys() >= {"export-a", "preflight", "rollback", "rollout", "validate"}
    for name in ("metanode", "datanode", "gateway-s3", "preflight-s3"):
        assert used[name] == ("own" if own else "holdfast-tmp")


def test_the_rdma_option_gives_data_nodes_the_device_and_the_hosts_network(tmp_path):
    settings = {"rdma": {"traffic_class": 106}, "weight": 20_000_000}
    objects = render(tmp_path, {"rdma": {"enabled": True}, "datanode": {"settings": settings}})
    pod = objects["StatefulSet", "hf-datanode"]["spec"]["template"]["spec"]
    (container,) = pod["containers"]
    assert pod["hostNetwork"] and container["securityContext"]["capabilities"]["add"] == [
        "IPC_LOCK"
    ]
    assert container["resources"]["limits"] == {"rdma/hca_shared_devices_a": 1}
    assert container["resources"]["requests"]["memory"] == "17408Mi"
    text = objects["ConfigMap", "hf-datanode"]["data"]["datanode.toml"]
    config = loaded(tmp_path, load_datanode_config, text)
    assert config.offers_rdma and (config.rdma.traffic_class, config.weight) == (106, 20_000_000)


def test_only_the_named_gateways_get_an_rdma_device_and_may_lock_memory(tmp_path):
    objects = render(tmp_path, EVERYTHING | {"rdma": {"enabled": True, "gateways": ["s3"]}})
    for name in GATEWAYS:
        pod = objects["Deployment", f"hf-gateway-{name}"]["spec"]["template"]["spec"]
        (container,) = pod["containers"]
        added = container["securityContext"]["capabilities"].get("add")
        found = (pod.get("hostNetwork"), added, container["resources"].get("limits"))
        with_rdma = (True, ["IPC_LOCK"], {"rdma/hca_shared_devices_a": 1})
        assert found == (with_rdma if name == "s3" else (None, None, None))


def test_pods_on_the_hosts_network_can_share_a_machine(tmp_path):
    objects = render(tmp_path, EVERYTHING | {"rdma": {"enabled": True, "gateways": [*GATEWAYS]}})
    pods = [
        it["spec"]["template"]["spec"]
        for it in objects.values()
        if "template" in it.get("spec", ())
    ]
    on_host = [pod["containers"][0] for pod in pods if pod.get("hostNetwork")]
    ports = [port["containerPort"] for container in on_host for port in container["ports"]]
    assert len(set(ports)) == len(ports) == 2 * (1 + len(GATEWAYS))


def test_the_usual_values_reach_the_pods_beside_the_charts_own(tmp_path):
    required, term = "requiredDuringSchedulingIgnoredDuringExecution", {"topologyKey": "rack"}
    given = {
        "affinity": {"podAntiAffinity": {required: [term]}},
        "topologySpreadConstraints": [term],
        "priorityClassName": "storage",
        "podAnnotations": {"example.com/team": "ai"},
        "extraVolumes": [{"name": "more", "emptyDir": {}}],
        "extraVolumeMounts": [{"name": "more", "mountPath": "/more"}],
    }
    values = dict.fromkeys(("metanode", "datanode", "gatewayPods"), given)
    values["gateways"] = {"sql": {"replicas": 1, "serviceAnnotations": {"a": "b"}}}
    objects = render(tmp_path, values)
    assert objects["Service", "hf-gateway-sql"]["metadata"]["annotations"] == {"a": "b"}
    for name, own in (("metanode", 1), ("datanode", 1), ("gateway-sql", 0)):
        template = objects["StatefulSet", f"hf-{name}"]["spec"]["template"]
        pod, annotations = template["spec"], template["metadata"]["annotations"]
        assert annotations["example.com/team"] == "ai" and len(annotations) == own + 1
        assert pod["affinity"]["podAntiAffinity"][required][own:] == [term]
        assert (pod["priorityClassName"], pod["topologySpreadConstraints"]) == ("storage", [term])
        assert pod["volumes"][-1:] == given["extraVolumes"]
        assert pod["containers"][0]["volumeMounts"][-1:] == given["extraVolumeMounts"]


def test_the_issuer_of_kubernetes_is_appended_to_those_of_the_settings(tmp_path):
    other, folder = {"url": "https://login.example"}, "/etc/holdfast/kubernetes"
    values = {"metanode": {"settings": {"identity": {"issuers": [other]}}}}
    objects = render(tmp_path, values | {"identity": {"kubernetesIssuer": "https://k8s.example"}})
    text = objects["ConfigMap", "hf-metanode"]["data"]["hf-metanode-0.toml"]
    own = {"url": "https://k8s.example", "ca_file": f"{folder}/ca.crt"}
    own |= {"jwks_url": "https://kubernetes.default.svc/openid/v1/jwks"}
    own |= {"token": f"file:{folder}/token"}
    assert tomllib.loads(text)["identity"]["issuers"] == [other, own]
    assert len(loaded(tmp_path, load_metanode_config, text).identity.issuers) == 2
    pod = objects["StatefulSet", "hf-metanode"]["spec"]["template"]["spec"]
    (mount,) = (it for it in pod["containers"][0]["volumeMounts"] if it["mountPath"] == folder)
    (volume,) = (it for it in pod["volumes"] if it["name"] == mount["name"])
    token, authority = volume["projected"]["sources"]
    assert token["serviceAccountToken"]["path"] == "token"
    assert authority["configMap"]["name"] == "kube-root-ca.crt"


def test_backups_can_be_left_out(tmp_path):
    for values, has_backups in (({}, True), ({"metanode": {"backups": False}}, False)):
        text = render(tmp_path, values)["ConfigMap", "hf-metanode"]["data"]["hf-metanode-0.toml"]
        assert ("backup" in tomllib.loads(text)) == has_backups


def test_initial_members_know_the_later_ones(tmp_path):
    objects = render(tmp_path, {"metanode": {"ids": [1, 2, 3, 4, 5]}})
    text = objects["ConfigMap", "hf-metanode"]["data"]["hf-metanode-0.toml"]
    joined = tomllib.loads(text)["cluster"].get("join", [])
    assert [it.partition(".")[0].removeprefix("hf-metanode-") for it in joined] == ["3", "4"]


def test_a_replaced_metadata_pod_joins_and_scaling_restarts_no_pod(tmp_path):
    before = render(tmp_path, {})
    after = render(tmp_path, {"metanode": {"ids": [1, 4, 3, 5, 6]}, "datanode": {"replicas": 9}})
    for name in ("hf-metanode", "hf-datanode"):
        old, new = (objects["StatefulSet", name]["spec"] for objects in (before, after))
        assert old["template"] == new["template"] and old["replicas"] < new["replicas"]
    files = after["ConfigMap", "hf-metanode"]["data"]
    configs = [
        loaded(tmp_path, load_metanode_config, files[f"hf-metanode-{n}.toml"]) for n in (0, 1)
    ]
    assert [(it.member.id, bool(it.cluster.initial_members)) for it in configs] == [
        (1, True),
        (4, False),
    ]
    assert configs[1].cluster.join


@pytest.mark.parametrize(
    ("values", "message"),
    [
        ({"metanode": {"ids": [1]}}, "bootstrapCount"),
        ({"metanode": {"ids": [2, 1, 3]}}, "id 2 belongs to pod 1"),
        ({"datanode": {"arenaMib": 64}}, "arenaMib"),
        ({"datanode": {"arenaMiB": 100}}, "multiple of 16"),
        ({"datanode": {"flashMiB": 1}}, "flashMiB"),
        ({"datanode": {"replicas": None}}, "replicas"),
        ({"rdma": {"gateways": ["s3"]}}, "rdma.enabled must be true"),
        ({"identity": {"kubernetesIssuer": "issuer.example"}}, "kubernetesIssuer"),
        ({"gateways": {"s3": {"serviceAnnotations": {"a..b/c": ""}}}}, "a..b/c"),
        ({"gateways": {"nfs": {"replicas": 1}}}, "nfs"),
        ({"gateways": {"site": {"replicas": 2}}}, "a site has one gateway"),
    ],
)
def test_wrong_values_are_named(tmp_path, values, message):
    assert message in helm(tmp_path, ["template", "hf"], values, status=1)


def test_null_clears_the_settings_and_the_resources(tmp_path):
    cleared = {"settings": None, "resources": None}
    objects = render(tmp_path, {"metanode": cleared, "datanode": cleared})
    (container,) = objects["StatefulSet", "hf-datanode"]["spec"]["template"]["spec"]["containers"]
    assert container["resources"] == {"requests": {"memory": "17408Mi"}}


def test_a_release_name_that_leaves_no_room_for_the_pods_labels_is_refused(tmp_path):
    values = {"gateways": {"kafka": {"replicas": 1}}}
    helm(tmp_path, ["template", "r" * 38], values)
    assert "shorter release name" in helm(tmp_path, ["template", "r" * 39], values, status=1)


def test_the_image_is_built_from_all_sources_and_has_one_version_everywhere():
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())
    sources = project["tool"]["hatch"]["build"]["targets"]["sdist"]["only-include"]
    included = re.findall(r"^!(.*)", (ROOT / ".dockerignore").read_text(), re.MULTILINE)
    assert set(included) == {*sources, "pyproject.toml", "requirements.lock", "ops/systemd"}
    assert yaml.safe_load((CHART / "Chart.yaml").read_text())["appVersion"] == VERSION
    assert {service["image"] for service in compose_services().values()} == {f"holdfast:{VERSION}"}
    cargo = tomllib.loads((ROOT / "native/Cargo.toml").read_text())
    assert f"FROM rust:{cargo['workspace']['package']['rust-version']}-" in CONTAINERFILE


def test_the_compose_file_has_a_service_for_each_host_with_only_its_own_files(tmp_path):
    run_with({}, "init", str(CONTAINER / "cluster.toml"), "--output", str(tmp_path / "files"))
    services = compose_services()
    del services["cli"]
    assert set(services) == {host.name for host in (tmp_path / "files/hosts").iterdir()}
    for name, service in services.items():
        (files,) = (it for it in service["volumes"] if it["source"] == "files")
        assert files["read_only"] and files["volume"]["subpath"] == f"hosts/{name}"
        assert all(port["host_ip"] == "127.0.0.1" for port in service.get("ports", ()))


def compose_services():
    command = ["--file", CONTAINER / "compose.yaml", "--profile=cli", "config", "--format=json"]
    done = subprocess.run(
        [find("docker-compose"), *command], capture_output=True, text=True, timeout=COMMAND_S
    )
    assert (done.returncode, done.stderr) == (0, "")
    return json.loads(done.stdout)["services"]


def passed(machines, validation):
    assert validation.returncode == 0, (validation, machines.logs())
    findings = json.loads(validation.stdout)["findings"]
    return {it["subject"].split(" gateway ")[0] for it in findings if it["level"] == "fine"}


@pytest.mark.process
@pytest.mark.full
def test_the_services_of_the_compose_file_form_a_valid_cluster(tmp_path):
    services = compose_services()
    (arguments,) = re.findall(r"--rm cli (init .*)", (CONTAINER / "compose.yaml").read_text())
    with Machines(tmp_path) as machines:
        for name in services:
            machines.add(name)
        cli, variables = machines["cli"], services.pop("cli")["environment"]
        mount_volume(cli, tmp_path / "volumes/files", "/var/lib/holdfast", read_only=False)
        arguments = arguments.replace("/cluster.toml", str(CONTAINER / "cluster.toml")).split()
        cli.run("env", "--chdir=/var/lib/holdfast", *ENTRYPOINT, *arguments, user=USER)
        for name, service in services.items():
            mount_volume(machines[name], tmp_path / name / "run", "/run/holdfast", read_only=False)
            for it in service["volumes"]:
                source = tmp_path / "volumes" / it["source"] / it["volume"].get("subpath", "")
                mount_volume(machines[name], source, it["target"], it.get("read_only", False))
            words = [*(service.get("entrypoint") or ENTRYPOINT), *service["command"]]
            machines[name].start(name, [word.replace("$$", "$") for word in words], USER)
        command = [*ENTRYPOINT, "validate", *PATIENT, "--wait=150s"]
        validation = cli.run(*command, user=USER, variables=variables, status=None)
        assert passed(machines, validation) >= {"KV blocks", "volumes", *GATEWAYS}
        for name, service in services.items():
            if "healthcheck" in service:
                machines[name].run(*service["healthcheck"]["test"][1:], user=USER)


@pytest.mark.process
def test_the_pods_of_the_chart_pass_their_probes_and_helm_test(tmp_path):
    values = {"gateways": {"site": {"replicas": 1}}}  # `make test-kubernetes` runs all of them.
    metanode = {"ids": [1], "bootstrapCount": 1}
    metanode["settings"] = {"nodes": {"down_after_ms": "2m"}, "raft": {"election_ticks": 30}}
    datanode = {"replicas": 1, "arenaMiB": 128, "flashMiB": 256}
    datanode["settings"] = {"join_deadline_s": "10m"}  # Nothing here restarts a node that gives up.
    objects = render(tmp_path, values | {"metanode": metanode, "datanode": datanode})
    del objects["Deployment", "hf-rollout"]  # It needs an API server.
    (tmp_path / "k8s.toml").write_text('[kubernetes]\nrelease = "hf"\nnamespace = "ai"')
    run_with({}, "init", str(tmp_path / "k8s.toml"))
    for secret in json.loads((tmp_path / "k8s/secrets.json").read_text())["items"]:
        objects["Secret", secret["metadata"]["name"]] = secret
    with Machines(tmp_path) as machines:
        pods = []
        for (kind, name), it in objects.items():
            for ordinal in range(it.get("spec", {}).get("replicas", 0)):
                pod, service = f"{name}-{ordinal}", f"{name}.ai.svc.cluster.local"
                machine = machines.add(
                    pod, f"{pod}.{service}" if kind == "StatefulSet" else service
                )
                pods.append(Pod(machine, it["spec"]["template"]["spec"], objects))
        test = Pod(machines.add("test"), objects["Pod", "hf-validate"]["spec"], objects)
        for pod in pods:
            pod.machine.start("container", pod.command, variables=pod.variables)
        validation = test.machine.run(*test.command, *PATIENT, "--wait=150s", status=None)
        assert passed(machines, validation) >= {"KV blocks", "volumes", *values["gateways"]}
        hosts = {node["host"] for node in json.loads(validation.stdout)["nodes"]}
        assert hosts == {"node-of-hf-datanode-0"}
        for pod in pods:
            assert pod.passes({"exec": {"command": ["mktemp"]}}), pod.machine.name
            for name in {"startupProbe", "readinessProbe", "livenessProbe"} & set(pod.container):
                check = partial(pod.passes, pod.container[name])
                wait_for(f"the {name} of {pod.machine.name}", check, COMMAND_S)
