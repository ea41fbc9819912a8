"""A pytest plugin that imports vLLM from its sources, with empty stand-ins for heavy libraries.

HOLDFAST_VLLM_VERSION names the release. Its scheduler, block managers and hashing are real.
"""

import base64
import os
import sys
import types
from importlib.machinery import ModuleSpec

from pydantic_core import core_schema

from ops.engines.vllm_sources import LIBRARIES, SOURCES

VERSION = os.environ["HOLDFAST_VLLM_VERSION"]
ABSENT = """
    aiohttp cpuinfo llguidance torch torchcodec transformers xgrammar vllm.config.quantization
    vllm.distributed.aux_output_connector vllm.entrypoints
    vllm.distributed.kv_transfer.kv_connector.v1.multi_connector vllm.env_override
    vllm.lora.model_manager vllm.lora.worker_manager vllm.model_executor vllm.parser vllm.reasoning
    vllm.v1.worker.gpu_worker vllm.v1.worker.worker_base
"""


class Empty(type):
    """Any class, function, constant or decorator of a library that is absent."""

    def __getattr__(cls, name):
        if name.startswith("__") or "is_empty" not in vars(cls):
            raise AttributeError(name)
        setattr(cls, name, empty(name))
        return getattr(cls, name)

    def __getitem__(cls, _):
        return cls

    def __iter__(cls):
        return iter(())

    def __call__(cls, *arguments, **named):
        if "is_empty" not in vars(cls):  # A real subclass.
            return super().__call__(*arguments, **named)
        decorates = len(arguments) == 1 and isinstance(arguments[0], type | types.FunctionType)
        return arguments[0] if decorates else empty("result")


def empty(name):
    schema = classmethod(lambda *_: core_schema.any_schema())
    return Empty(name, (), {"is_empty": True, "__get_pydantic_core_schema__": schema})


class EmptyModule(types.ModuleType):
    __version__ = "2.13.0"

    def __getattr__(self, name):
        if name.startswith("__"):
            raise AttributeError(name)
        setattr(self, name, empty(name))
        return getattr(self, name)


class EmptyFinder:
    def find_spec(self, name, *_):
        is_absent = any(f"{name}.".startswith(f"{each}.") for each in ABSENT.split())
        return ModuleSpec(name, self, is_package=True) if is_absent else None

    def create_module(self, spec):
        return EmptyModule(spec.name)

    def exec_module(self, module):
        pass


def pytest_configure():
    assert (SOURCES / VERSION).is_dir(), "run ops/engines/vllm_sources.py, as `make test` does"
    os.environ.update(VLLM_NO_USAGE_STATS="1", VLLM_PLUGINS="", VLLM_CONFIGURE_LOGGING="0")
    sys.path += [str(SOURCES / VERSION), str(LIBRARIES)]
    sys.meta_path.insert(0, EmptyFinder())
    sys.modules["pybase64"] = base64
    import torch.library

    torch.library.infer_schema = lambda *_, **__: ""
    for kind in ("uint8", "int8", "int16", "int32", "int64", "float16", "float32", "float64"):
        getattr(torch, kind).itemsize = int(kind.lstrip("uintfloa")) // 8
