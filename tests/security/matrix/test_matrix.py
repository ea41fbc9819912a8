"""Every operation of every protocol, against each kind of key."""

from contextlib import ExitStack

import pytest

from holdfast_kvstore.security.audit import CLIENT_ADDRESS_HEADER, GATEWAY_HEADER
from tests.security.matrix.caller import Caller
from tests.security.matrix.console_rows import CONSOLE
from tests.security.matrix.deployment import Audit, Deployment
from tests.security.matrix.framework import Cell, Run, outcome
from tests.security.matrix.grpc_rows import GRPC
from tests.security.matrix.iceberg_rows import ICEBERG
from tests.security.matrix.kafka_rows import KAFKA
from tests.security.matrix.keys import EVERYTHING
from tests.security.matrix.native_rows import NATIVE, OPERATOR
from tests.security.matrix.pointers import POINTERS
from tests.security.matrix.s3_rows import S3
from tests.security.matrix.sql_rows import FILE, SQL, statement
from tests.security.matrix.vectors_rows import VECTORS

PARTS = {
    "native": (OPERATOR, NATIVE),
    "objects": (GRPC, S3, CONSOLE),
    "services": (KAFKA, ICEBERG, VECTORS, SQL),
}
"""Each part runs on one worker, with a cluster of its own."""
PROTOCOLS = {it.name: it for protocols in PARTS.values() for it in protocols}
pytestmark = pytest.mark.part("services")
ROWS = [
    pytest.param(protocol.name, name, marks=pytest.mark.part(part))
    for part, protocols in PARTS.items()
    for protocol in protocols
    for name in protocol.rows
]
READS = {
    "native": "Read.OPEN",
    "grpc": "Get",
    "s3": "GetObject",
    "kafka": "Fetch",
    "iceberg": "GET /v1/{prefix}/namespaces/{namespace}/tables/{table}",
    "vectors": "QueryVectors",
    "sql": "query",
    "console": "GET file",
}


@pytest.fixture(scope="module")
def deployment(daemons, tmp_path_factory):
    """Ends with the checks of all that the tests have left in the logs."""
    with ExitStack() as stack:
        running = Deployment(stack, tmp_path_factory.mktemp("gateways"))
        yield running
        missing = running.audit.missing()
        assert not missing, "refusals are missing from the audit log:\n" + "\n".join(missing)
        assert not running.leaked_secrets()


@pytest.fixture
def cell(deployment):
    """Has the key for the prefix `in/`."""
    tenant = deployment.tenant()
    with Caller(deployment.addresses) as caller:
        yield Cell(deployment, tenant, caller, tenant.own).with_key("right prefix")
    tenant.restore({"files", "topics", "triggers", "keys"})


@pytest.mark.parametrize("protocol", PROTOCOLS.values(), ids=PROTOCOLS)
def test_the_rows_are_those_of_the_declared_operations(protocol):
    assert {name.partition(": ")[0] for name in protocol.rows} == set(protocol.declared)


@pytest.mark.parametrize(("protocol", "name"), ROWS)
def test_the_keys_on_either_side_of_a_row_get_what_they_permit(deployment, protocol, name):
    run = Run(deployment, PROTOCOLS[protocol], name)
    problems = run.problems(with_every_key=READS.get(protocol) == name)
    assert not problems, "\n".join(problems)


@pytest.mark.full
@pytest.mark.parametrize(("protocol", "name"), ROWS)
def test_each_key_gets_what_it_permits(deployment, protocol, name):
    problems = Run(deployment, PROTOCOLS[protocol], name).problems(with_every_key=True)
    assert not problems, "\n".join(problems)


@pytest.mark.parametrize("name", POINTERS)
def test_a_stored_pointer_leads_no_key_beyond_its_scope(deployment, cell, name):
    POINTERS[name](cell, deployment.connect(cell.key.token))


def test_what_a_gateway_has_cached_outlives_no_revocation_or_suspension(deployment):
    tenant = deployment.new_tenant()
    revoked, suspended = (tenant.create_key("", [EVERYTHING]) for _ in range(2))
    with Caller(deployment.addresses) as caller:

        def codes(key):
            cell = Cell(deployment, tenant, caller, key)
            return {it: outcome(PROTOCOLS[it].rows[name], cell)[0] for it, name in READS.items()}

        assert codes(revoked) == codes(suspended) == dict.fromkeys(READS, "")
        tenant.cluster.keys.revoke(revoked.id)
        found = codes(revoked)
        assert set(found.values()) <= {"unauthenticated", "forbidden"}, found
        deployment.local.admin.suspend_tenant(tenant.name)
        found = codes(suspended)
        assert set(found.values()) <= {"permission_denied", "forbidden"}, found


def test_a_client_of_sql_cannot_state_its_own_address(deployment, cell):
    false_token = deployment.gateway_token[:-8] + "0" * 8
    for token in (false_token, cell.key.token, "", deployment.gateway_token):
        deployment.audit.read()
        statement(FILE, [(GATEWAY_HEADER, token), (CLIENT_ADDRESS_HEADER, "192.0.2.1")])(cell)
        records = [it for it in deployment.audit.read() if it.gateway and not it.count]
        addresses = {it.address for it in records if it.key == cell.key.id}
        is_gateway = token == deployment.gateway_token
        assert addresses == {"192.0.2.1" if is_gateway else cell.caller.address}


def test_the_final_checks_see_a_missing_refusal_and_a_leaked_secret(deployment, cell):
    audit = Audit(deployment.local.admin.audit)
    audit.expect(cell.tenant.name, cell.caller.address, lambda it: it.outcome == "denied", "none")
    assert audit.missing(deadline_s=0) == ["none"]
    deployment.errors.append(f"the key {cell.key.secret[3:20]} is wrong")
    leaks = deployment.leaked_secrets()
    deployment.errors.pop()
    assert leaks == ["an error"]
