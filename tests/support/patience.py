"""Deadlines for calls that are to succeed on however busy a machine."""

from __future__ import annotations

import holdfast

PATIENT = holdfast.Timeouts(get_s=30, put_s=30, metadata_s=30, connect_s=10)
"""The defaults are made for callers that would rather compute than wait."""
