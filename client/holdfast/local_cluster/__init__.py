"""A complete cluster on this machine, whose daemons are child processes on loopback."""

from holdfast_kvstore.runtime.lazy_exports import lazy_exports as _lazy_exports

__getattr__, __dir__, __all__ = _lazy_exports(__name__, __file__)
