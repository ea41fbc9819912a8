"""The bodies of the catalog's requests, and of its errors."""

from __future__ import annotations

from pydantic import BaseModel, ConfigDict, Field, ValidationError
from pyiceberg import exceptions as iceberg
from pyiceberg.partitioning import PartitionSpec
from pyiceberg.schema import Schema
from pyiceberg.table.sorting import SortOrder
from pyiceberg.table.update import TableRequirement, TableUpdate

from holdfast.errors import Busy, HoldfastError, InvalidArgument

_ICEBERG_ERRORS: dict[type[Exception], tuple[int, str]] = {
    iceberg.NoSuchNamespaceError: (404, "NoSuchNamespaceException"),
    iceberg.NoSuchTableError: (404, "NoSuchTableException"),
    iceberg.NamespaceAlreadyExistsError: (409, "AlreadyExistsException"),
    iceberg.TableAlreadyExistsError: (409, "AlreadyExistsException"),
    iceberg.NamespaceNotEmptyError: (409, "NamespaceNotEmptyException"),
    iceberg.CommitFailedException: (409, "CommitFailedException"),
    iceberg.CommitStateUnknownException: (500, "CommitStateUnknownException"),
}
_HOLDFAST_ERRORS = {
    "INVALID_ARGUMENT": (400, "BadRequestException"),
    "FAILED_PRECONDITION": (400, "BadRequestException"),
    "UNAUTHENTICATED": (401, "NotAuthorizedException"),
    "PERMISSION_DENIED": (403, "ForbiddenException"),
    "RESOURCE_EXHAUSTED": (403, "ForbiddenException"),
    "NOT_FOUND": (404, "NotFoundException"),
    "UNIMPLEMENTED": (406, "UnsupportedOperationException"),
}
EXPECTED_ERRORS: tuple[type[Exception], ...] = (HoldfastError, *_ICEBERG_ERRORS)


def status_of(error: Exception) -> tuple[int, str]:
    """Returns the HTTP status and Iceberg's name for one of `EXPECTED_ERRORS`.

    After a 4xx, clients delete the files of their commit, so a 4xx must mean that nothing changed.
    """
    if not isinstance(error, HoldfastError):
        return _ICEBERG_ERRORS[type(error)]
    if isinstance(error, Busy):
        return 429, "TooManyRequestsException"
    if error.retryable:
        return 503, "ServiceUnavailableException"
    return _HOLDFAST_ERRORS.get(error.grpc_status, (500, "ServiceFailureException"))


def error_body(error: Exception) -> dict[str, object]:
    """Returns the JSON for one of `EXPECTED_ERRORS`."""
    status, name = status_of(error)
    return {"error": {"message": str(error), "type": name, "code": status}}


class Message(BaseModel):
    """A JSON body of the REST API, in which field names have hyphens instead of underscores."""

    model_config = ConfigDict(alias_generator=lambda name: name.replace("_", "-"))


def invalid_body(error: Exception) -> InvalidArgument:
    """Returns the error for a body that cannot be parsed. It names the first wrong field."""
    cause = str(error)
    if isinstance(error, ValidationError):
        first = error.errors()[0]
        cause = f"{'.'.join(map(str, first['loc'])) or 'JSON'}: {first['msg']}"
    return InvalidArgument(f"the request's body is invalid: {cause[:500]}")


class CreateNamespace(Message):
    """The REST API's `CreateNamespaceRequest`."""

    namespace: tuple[str, ...]
    properties: dict[str, str] | None = None


class UpdateProperties(Message):
    """The REST API's `UpdateNamespacePropertiesRequest`."""

    removals: set[str] | None = None
    updates: dict[str, str] | None = None


class CreateTable(Message):
    """The REST API's `CreateTableRequest`."""

    name: str
    table_schema: Schema = Field(alias="schema")
    location: str | None = None
    partition_spec: PartitionSpec | None = None
    write_order: SortOrder | None = None
    stage_create: bool | None = None
    properties: dict[str, str] | None = None


class RegisterTable(Message):
    """The REST API's `RegisterTableRequest`."""

    name: str
    metadata_location: str
    overwrite: bool | None = None


class CommitTable(Message):
    """The REST API's `CommitTableRequest`."""

    requirements: list[TableRequirement]
    updates: list[TableUpdate]


class TableName(Message):
    """The REST API's `TableIdentifier`."""

    namespace: tuple[str, ...]
    name: str


class RenameTable(Message):
    """The REST API's `RenameTableRequest`."""

    source: TableName
    destination: TableName
