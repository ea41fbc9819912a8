"""An unsupported version of an engine is named as the cause."""

from __future__ import annotations

import sys
from types import SimpleNamespace

import pytest

from holdfast.engines._core.versions import LMCACHE, SGLANG, VLLM, Versions


@pytest.mark.parametrize(
    ("versions", "version"),
    [(VLLM, "0.11.2"), (VLLM, "0.99.0+cpu"), (LMCACHE, "0.5.5"), (SGLANG, "1.1.0")],
)
def test_a_version_that_lacks_an_interface_is_named(
    monkeypatch: pytest.MonkeyPatch, versions: Versions, version: str
) -> None:
    package = versions.engine.lower()
    monkeypatch.setitem(sys.modules, package, SimpleNamespace(__version__=version))
    with pytest.raises(ImportError, match=rf"supports {versions.engine} .*install a supported"):
        versions.on_request("package", "Name", f"{package}.missing")("Name")


@pytest.mark.parametrize(
    ("versions", "version", "warns"),
    [
        (VLLM, "0.99.0", True),
        (VLLM, "0.36.1", False),
        (VLLM, "dev", False),
        (LMCACHE, "0.5.7.post1", False),
        (LMCACHE, "0.5.8", True),
        (SGLANG, "0.5.22", True),
        (SGLANG, "1.0.1", False),
    ],
)
def test_an_untested_version_that_imports_draws_a_warning(
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
    versions: Versions,
    version: str,
    warns: bool,
) -> None:
    monkeypatch.setitem(sys.modules, versions.engine.lower(), SimpleNamespace(__version__=version))
    assert versions.on_request("package", "path", "sys")("path") is sys.path
    assert ("not tested" in caplog.text) is warns
