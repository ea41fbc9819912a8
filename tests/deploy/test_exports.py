"""`holdfast init` and the Helm chart schedule exports with commands that work."""

import json
import shlex
import subprocess

import pytest
import yaml

from holdfast import exports
from holdfast_cli.exit_codes import ExitCode
from ops.programs import find
from tests.support.client.command_runner import run_with
from tests.support.deploy.machines import COMMAND_S
from tests.support.deploy.pods import CHART

CLUSTER = '[metanode]\nhosts = ["meta"]\n[datanode]\nhosts = ["data"]\narena_mib = "1GiB"\n'
EXPORT = '[export.nightly]\nhost = "data"\nurl = "s3://backups/a"\n'


@pytest.fixture
def init(tmp_path):
    def run(text, expect=ExitCode.OK):
        (tmp_path / "cluster.toml").write_text(CLUSTER + text)
        return run_with({}, "init", str(tmp_path / "cluster.toml"), expect=expect).output

    return run


@pytest.fixture
def run_job(flash_cluster, client, volume):
    """Runs a job's arguments against the tests' cluster, with the key that the manual advises."""
    key = client.keys.create(volumes=[volume.name], actions=["read", "list", "manage"])

    def run(words):
        own = [it for it in words if not it.startswith(("--address=", "--ca-cert="))]
        assert len(own) == len(words) - 2
        run_with({"HOLDFAST_EXPORT_KEY": key.token}, *own, f"--address={flash_cluster.address}")
        (mark,) = volume.objects.settings().properties.values()
        return mark

    return run


def test_init_writes_a_timer_and_its_command(init, tmp_path, volume, run_job):
    url = f"file://{tmp_path}/export"
    init(f'{EXPORT.replace("s3://backups/a", url)}volume = "{volume.name}"\nevery = "6h"\nkeep = 3')
    host = tmp_path / "cluster/hosts/data"
    installer = (host / "install.env").read_text()
    assert all(it in installer for it in ("@nightly.timer", "=buckets", f"{tmp_path}/export"))
    assert "=21600s" in (host / "systemd/holdfast-export@nightly.timer").read_text()
    assert not list(tmp_path.glob("cluster/hosts/meta/**/*export*"))
    (options,) = shlex.split((host / "export-nightly.env").read_text(), comments=True)
    unit = (host / "systemd/holdfast-export@.service").read_text()
    command = unit.partition("ExecStart=")[2].partition("\n")[0]
    words = command.replace("$OPTIONS", options.removeprefix("OPTIONS=")).split()
    assert run_job(words[1:]).endswith("max_age_s=43200")
    assert exports.list_states(url)[0].keep == 3


@pytest.mark.parametrize(
    ("text", "advice"),
    [
        (EXPORT.replace('"data"', '"other"'), "one of the hosts"),
        (EXPORT.replace("s3://", "s3://id:secret@"), "without credentials"),
        (EXPORT.replace("/a", "/$a"), "one word"),
        (EXPORT.replace("s3://", "file:///home/"), "cannot see"),
        (EXPORT.replace("s3://", "file:///var/lib/holdfast/"), "cannot see"),
        (f'{EXPORT}every = "often"', "a time such as"),
        (f'{EXPORT}max_age = "1h"', "at least"),
        (f"{EXPORT}keep = 0", "whole number"),
        (f"{EXPORT}evry = 1", "did you mean every"),
        (EXPORT + EXPORT.replace("nightly", "second"), "the same url"),
    ],
)
def test_init_refuses_a_wrong_export(init, text, advice):
    told = init(text, expect=ExitCode.USAGE)
    assert (advice in told, "[export." in told, "secret@" in told) == (True, True, False)


@pytest.mark.programs
def test_the_chart_has_a_cron_job_without_the_cluster_secret(tmp_path, volume, run_job):
    url = f"file://{tmp_path}/export"
    values = {"url": url, "schedule": "0 3 * * *", "maxAge": "2d", "secretName": "own"}
    (tmp_path / "values").write_text(json.dumps({"exports": {volume.name: values}}))
    text = subprocess.check_output(
        [find("helm"), "template", "hf", CHART, "--values", tmp_path / "values"],
        env={"HOME": str(tmp_path), "KUBECONFIG": str(tmp_path / "no-cluster")},
        timeout=COMMAND_S,
    )
    (job,) = (it["spec"] for it in yaml.safe_load_all(text) if it and it["kind"] == "CronJob")
    assert (job["schedule"], job["concurrencyPolicy"]) == ("0 3 * * *", "Forbid")
    pod = job["jobTemplate"]["spec"]["template"]["spec"]
    given = [it for it in pod["volumes"] if "emptyDir" not in it]
    assert [it["key"] for each in given for it in each["secret"]["items"]] == ["ca.pem"]
    assert pod["containers"][0]["envFrom"] == [{"secretRef": {"name": "own"}}]
    assert run_job(pod["containers"][0]["args"]).endswith("max_age_s=172800")
    assert exports.list_states(url)[0].keep == 7


@pytest.mark.programs
@pytest.mark.parametrize(
    ("other", "advice"),
    [
        ("s3://id:hidden@backups/b", "no credentials"),
        ("az://backups/b?sig=hidden", "no credentials"),
        ("s3://backups/a/", "the same url"),
    ],
)
def test_the_chart_refuses_a_wrong_url(tmp_path, other, advice):
    values = {"schedule": "0 3 * * *", "maxAge": "2d", "secretName": "own"}
    both = {"a": values | {"url": "s3://backups/a"}, "b": values | {"url": other}}
    (tmp_path / "values").write_text(json.dumps({"exports": both}))
    done = subprocess.run(
        [find("helm"), "template", "hf", CHART, "--values", tmp_path / "values"],
        env={"HOME": str(tmp_path), "KUBECONFIG": str(tmp_path / "no-cluster")},
        timeout=COMMAND_S,
        capture_output=True,
        text=True,
        check=False,
    )
    assert (done.returncode, advice in done.stderr, "hidden" in done.stderr) == (1, True, False)
