"""The arguments that name a volume or a snapshot."""

from __future__ import annotations

from typing import Annotated

import typer

from holdfast.errors import InvalidArgument
from holdfast_cli.files.store import SCHEME
from holdfast_kvstore.objects.names import split_volume_name


def plain_name(text: str | None) -> str | None:
    """Validates a volume's name, which may also be given as the URL of its root."""
    if text is not None:
        text = text.removeprefix(SCHEME).removesuffix("/")
        if "://" in text:  # The message leaves out the URL, because it may contain a secret.
            raise InvalidArgument("a URL stands in place of a volume's name: check the arguments")
        split_volume_name(text)
    return text


Name = Annotated[str, typer.Argument(help="The volume's name.", callback=plain_name)]
NameOrSnapshot = Annotated[
    str, typer.Argument(help="VOLUME or VOLUME@SNAPSHOT.", callback=plain_name)
]
