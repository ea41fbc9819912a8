"""The context manager methods of classes that have `close`."""

from abc import abstractmethod
from typing import Self


class Closing:
    """A base class whose `with` block calls `close`. An ABC would slow down `isinstance`."""

    @abstractmethod
    def close(self) -> None:
        """Releases what the object holds."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc_info: object) -> None:
        self.close()
