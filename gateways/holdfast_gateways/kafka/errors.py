"""Translates the cluster's errors into Kafka's error codes."""

from __future__ import annotations

from typing import Any

from kio.schema.errors import ErrorCode

from holdfast import errors
from holdfast.errors import HoldfastError
from holdfast_kvstore.reasons import Reason

_BY_REASON: dict[Reason | None, ErrorCode] = {
    Reason.NO_GROUP: ErrorCode.group_id_not_found,
    Reason.GROUP_DENIED: ErrorCode.group_authorization_failed,
    Reason.INVALID_TOPIC: ErrorCode.invalid_topic_exception,
    Reason.INVALID_PARTITIONS: ErrorCode.invalid_partitions,
    Reason.INVALID_MAX_BATCH_BYTES: ErrorCode.invalid_config,
    Reason.INVALID_SETTING: ErrorCode.invalid_config,
    Reason.INVALID_TIMESTAMP: ErrorCode.invalid_timestamp,
    Reason.INVALID_GROUP: ErrorCode.invalid_group_id,
    Reason.INVALID_BATCH: ErrorCode.invalid_record,
    Reason.CORRUPT_BATCH: ErrorCode.corrupt_message,
    Reason.BATCH_TOO_LARGE: ErrorCode.message_too_large,
    Reason.METADATA_TOO_LARGE: ErrorCode.offset_metadata_too_large,
    Reason.TRANSACTIONAL: ErrorCode.transactional_id_authorization_failed,
    Reason.OFFSET_OUT_OF_RANGE: ErrorCode.offset_out_of_range,
    Reason.OUT_OF_ORDER_SEQUENCE: ErrorCode.out_of_order_sequence_number,
    # Report a timeout, which clients retry. librdkafka gives up if it gets UNKNOWN_PRODUCER_ID for
    # a batch that it has sent before.
    Reason.UNKNOWN_PRODUCER: ErrorCode.request_timed_out,
    Reason.PRODUCER_FENCED: ErrorCode.invalid_producer_epoch,
}
_BY_CLASS: dict[type[HoldfastError], ErrorCode] = {
    errors.NotFound: ErrorCode.unknown_topic_or_partition,
    errors.AlreadyExists: ErrorCode.topic_already_exists,
    errors.PermissionDenied: ErrorCode.topic_authorization_failed,
    errors.QuotaExceeded: ErrorCode.policy_violation,
    errors.StorageFull: ErrorCode.kafka_storage_error,
    errors.Corrupt: ErrorCode.corrupt_message,
    errors.InvalidArgument: ErrorCode.invalid_request,
    errors.FailedPrecondition: ErrorCode.policy_violation,
}
_PASSING = errors.OutcomeUnknown | errors.Expired | errors.Closed | errors.DeadlineExceeded
_MESSAGE_MAX = 1024
NO_TRANSACTIONS = "Holdfast does not support transactions: leave transactional.id unset"


class KafkaError(Exception):
    """A failure that a response reports with `code`."""

    def __init__(self, code: ErrorCode, message: str | None = None) -> None:
        super().__init__(message or code.name)
        self.code = code


FAILURES = (KafkaError, HoldfastError)


def error_fields(error: KafkaError | HoldfastError, retriable: ErrorCode) -> dict[str, Any]:
    """Returns the fields of a response that report an error.

    Args:
        error: The error. Unauthenticated is raised, so that the connection is closed.
        retriable: The code for a transient failure. Clients retry different codes for each API.
    """
    if isinstance(error, errors.Unauthenticated):
        raise error
    if isinstance(error, KafkaError):
        code = error.code
    elif error.retryable or isinstance(error, _PASSING):
        code = retriable
    else:
        by_class = (code for kind, code in _BY_CLASS.items() if isinstance(error, kind))
        code = _BY_REASON.get(error.reason) or next(by_class, ErrorCode.unknown_server_error)
    return {"error_code": code, "error_message": str(error)[:_MESSAGE_MAX]}
