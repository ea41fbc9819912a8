"""A SQL gateway in this process, in front of the shared cluster."""

import itertools
from contextlib import ExitStack

import pytest
from adbc_driver_flightsql import DatabaseOptions, dbapi

import holdfast
from tests.support.patience import PATIENT
from tests.support.sql.serving import rows, running_gateway

_numbers = itertools.count()


@pytest.fixture(scope="module")
def gateway(served):
    with running_gateway(served) as running:
        yield running


@pytest.fixture
def volume(library):
    created = library.volume(f"sql-{next(_numbers)}", create=True)
    yield created
    library.delete_volume(created.name, force=True)


@pytest.fixture
def sql(gateway, library, volume):
    """Returns the rows of a statement, in which `//./` stands for the test's volume."""

    def run(statement, *parameters, client=library, **options):
        statement = statement.replace("//./", f"//{volume.name}/")
        return rows(client.sql(statement, parameters, volume=volume.name, **options))

    return run


@pytest.fixture
def adbc(gateway, library, volume):
    """Returns a cursor of ADBC's driver, with autocommit."""
    key = library.keys.create(volumes=[volume.name])
    header = f"{DatabaseOptions.RPC_CALL_HEADER_PREFIX.value}holdfast-volume"
    options = {"username": key.id, "password": key.secret, header: volume.name}
    with dbapi.connect(gateway.url, options, autocommit=True) as db, db.cursor() as cursor:
        yield cursor


@pytest.fixture
def limited(served, library):
    """Returns a client with a new access key."""
    with ExitStack() as stack:
        yield lambda **scope: stack.enter_context(
            holdfast.connect(
                served.address, key=library.keys.create(**scope).token, timeouts=PATIENT
            )
        )


@pytest.fixture
def read(sql, volume):
    """Stores a file, and returns its rows. Its name may end with options."""

    def run(name, content, columns="*"):
        volume.put(
            name.partition("?")[0], content.encode() if isinstance(content, str) else content
        )
        return sql(f"SELECT {columns} FROM 'holdfast://./{name}'")

    return run
