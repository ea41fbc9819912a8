"""The operations of S3's API. Each is declared with `operation`, in a module of this package."""

from importlib import import_module
from pkgutil import iter_modules

from holdfast_gateways.s3.routing import Operation

OPERATIONS = [
    it
    for module in iter_modules(__path__)
    for it in vars(import_module(f"{__name__}.{module.name}")).values()
    if isinstance(it, Operation)
]
