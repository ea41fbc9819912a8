"""Builds record batches, and condenses the results of calls on them."""

import holdfast


def batch(*values, **options):
    return holdfast.encode_batch([holdfast.Record(value) for value in values], **options)


def values(records):
    return [record.value for record in records]


def reasons(results):
    """Returns the offset of each append, or why it has none."""
    return [
        it.details.get("reason", it.code) if isinstance(it, holdfast.HoldfastError) else it.offset
        for it in results
    ]
