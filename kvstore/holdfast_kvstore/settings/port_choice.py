"""How settings name RDMA ports."""

from __future__ import annotations

from typing import Annotated

from pydantic import AfterValidator

from holdfast_native import rdma_devices


def _well_formed(text: str) -> str:
    rdma_devices(text)
    return text


PortChoice = Annotated[str, AfterValidator(_well_formed)]
"""`DEVICE[:PORT[:GID_INDEX]]`, several joined by commas; "": whichever a route leads to."""
