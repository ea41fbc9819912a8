"""OpenTofu with the AWS provider against the gateway."""

import shutil
from pathlib import Path

import pytest

from ops.programs import find

pytestmark = [pytest.mark.programs, pytest.mark.heavy]


def test_a_bucket_is_created_changed_and_destroyed(run, environment, library, s3, tmp_path):
    # With the gateway as its proxy, no request of the provider leaves the machine.
    environment |= dict.fromkeys(("HTTP_PROXY", "HTTPS_PROXY"), environment["AWS_ENDPOINT_URL"])
    environment["CHECKPOINT_DISABLE"] = "1"
    shutil.copy(Path(__file__).with_name("buckets.tf"), tmp_path)
    tofu = find("tofu")
    run(tofu, "init", f"-plugin-dir={tofu.parents[1] / 'plugins'}")
    for team in ("vision", "speech"):
        run(tofu, "apply", "-no-color", "-auto-approve", f"-var=team={team}")
        assert s3.get_bucket_tagging(Bucket="by-tofu")["TagSet"] == [{"Key": "team", "Value": team}]
        volume = library.volume("by-tofu")
        assert volume.get("note.txt") == team.encode()
        assert volume.objects.stat("note.txt").tags == {"team": team}
    assert len(volume.objects.settings().lifecycle) == 5
    run(tofu, "plan", "-no-color", "-detailed-exitcode", "-var=team=speech")  # It finds no drift.
    run(tofu, "destroy", "-no-color", "-auto-approve")
    assert "by-tofu" not in library.volumes()
