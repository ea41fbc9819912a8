import os
from contextlib import closing

import pytest

import holdfast
from tests.support.patience import PATIENT
from tests.support.security.issuer import SUBJECT, MockIssuer


@pytest.fixture(autouse=True)
def _environment(monkeypatch, tmp_path):
    for name in [it for it in os.environ if it.startswith("AWS_")]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    monkeypatch.setenv("AWS_CONFIG_FILE", os.devnull)
    monkeypatch.setenv("AWS_SHARED_CREDENTIALS_FILE", os.devnull)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))


@pytest.fixture(scope="session")
def issuers():
    with MockIssuer() as first, MockIssuer() as second:
        yield first, second


@pytest.fixture
def issuer(issuers):
    return issuers[0]


@pytest.fixture(scope="session")
def trusting_cluster(daemons, issuers):
    layout = holdfast.LocalLayout(
        flash_mib=256,
        down_after_ms=30_000,
        serve="s3,kafka,sql",
        issuers=[{"url": it.url} for it in issuers],
    )
    with holdfast.LocalCluster(layout) as local:
        with local.connect(timeouts=PATIENT) as cluster:
            volume = cluster.volume("lake", create=True)
            volume.update(audit="all")
            volume.put("in/file", b"inside")
            volume.put("out/file", b"outside")
        yield local
        logs = "".join(it.log_path.read_text() for it in (*local.members, *local.gateways.values()))
        logs += repr(list(local.admin.audit.records()))
        assert not [it for it in issuers[0].issued if it.rpartition(".")[2][:40] in logs]


@pytest.fixture
def owner(trusting_cluster):
    with trusting_cluster.connect(timeouts=PATIENT) as cluster:
        yield cluster
        for role in cluster.roles.list():
            cluster.roles.delete(role.name)


@pytest.fixture
def put_role(owner, issuer):
    def put(name="agent", **changes):
        usual = {"issuer": issuer.url, "audience": "holdfast", "claims": {"sub": SUBJECT}}
        usual |= {"rules": ["read,list,write volume=lake prefix=in/"], "replace": True}
        return owner.roles.create(name, **usual | changes)

    return put


@pytest.fixture
def exchange(trusting_cluster):
    with closing(holdfast.TokenExchange(trusting_cluster.address, deadline_s=30)) as opened:
        yield opened


@pytest.fixture
def token_file(tmp_path, issuer):
    (tmp_path / "token").write_text(issuer.token())
    return tmp_path / "token"
