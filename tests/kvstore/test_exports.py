"""The client exports every error. tests/repository pins its other names."""

import holdfast
from holdfast_kvstore import errors


def test_every_error_is_exported() -> None:
    found = {
        name
        for name, value in vars(errors).items()
        if isinstance(value, type) and issubclass(value, Exception)
    }
    assert found <= set(holdfast.__all__)
