"""The exceptions that Holdfast raises. All of them derive from `HoldfastError`.

Exceptions report invalid use and failed metadata calls. A key that is not stored, or that a failed
data node cannot serve, is never an exception: the call's result has a status for each key.

Where the class does not say enough, an error's `reason` is a `holdfast.Reason`.
"""

from __future__ import annotations

from holdfast_kvstore.errors import *  # noqa: F403
from holdfast_kvstore.errors import __all__  # noqa: F401
