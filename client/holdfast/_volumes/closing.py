"""The context manager methods of classes that have `close`."""

from typing import Self


class Closing:
    """A base class whose `with` block calls `close`. It is no ABC, so `isinstance` stays fast."""

    def close(self) -> None:
        raise NotImplementedError

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc_info: object) -> None:
        self.close()
