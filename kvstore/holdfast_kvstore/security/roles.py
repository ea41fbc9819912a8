"""The names and limits of roles, and the files that hold OIDC tokens."""

from __future__ import annotations

import re
from pathlib import Path

from holdfast_kvstore.errors import ConfigInvalid, InvalidArgument
from holdfast_kvstore.security.secret import value_lines

ROLES_MAX = 1_000
"""The maximum number of roles of one tenant."""
ROLE_KEYS_MAX = 20_000
"""The limit on a role's new keys within one key lifetime. Renewals do not count."""
TOKEN_BYTES_MAX = 20_000
"""The size limit of an OIDC token, which is the same as in AWS STS."""
SESSION_BYTES = 16
_FILE_BYTES_MAX = 1 << 16
_NAME = "[A-Za-z0-9][A-Za-z0-9._-]{0,63}"
_TENANT = "[A-Za-z0-9][A-Za-z0-9._/-]{0,127}"
_FORMS = (f"({_TENANT})/({_NAME})", f"arn:[a-z-]+:iam::({_TENANT}):role/({_NAME})")
_TOKEN = re.compile(r"[A-Za-z0-9_=-]+\.[A-Za-z0-9_=-]+\.[A-Za-z0-9_=-]*")
_TOKEN_START = re.compile(r"eyJ[A-Za-z0-9_=-]{10,}\.")


def check_role_name(name: str) -> None:
    """Raises InvalidArgument for an invalid name, without quoting it, as it may be a token."""
    if not re.fullmatch(_NAME, name):
        raise InvalidArgument(
            "the name of a role has 1 to 64 letters, digits, '.', '_' or '-', and starts with a "
            "letter or digit"
        )


def split_role(role: str) -> tuple[str, str]:
    """Returns the tenant and the name in `TENANT/NAME` or in an ARN. Raises InvalidArgument."""
    for form in _FORMS:
        if found := re.fullmatch(form, role.strip()):
            return found[1], found[2]
    raise InvalidArgument("the role must be written TENANT/NAME or arn:aws:iam::TENANT:role/NAME")


def role_arn(tenant: str, name: str) -> str:
    """Returns the name that AWS SDKs use for a role."""
    return f"arn:aws:iam::{tenant}:role/{name}"


def parse_token(data: bytes) -> str:
    """Returns the JSON Web Token in the content of a file. Raises InvalidArgument."""
    token = b"".join(line for _, line in value_lines(data)).decode("latin-1")
    if len(token) > TOKEN_BYTES_MAX or len(data) > _FILE_BYTES_MAX:
        raise InvalidArgument(f"the token is longer than {TOKEN_BYTES_MAX} bytes")
    if not _TOKEN.fullmatch(token):
        raise InvalidArgument("the token is not a JSON Web Token, which has three parts with dots")
    return token


def read_token(path: Path) -> str:
    """Returns the token that a file holds now. Raises ConfigInvalid."""
    if _TOKEN_START.search(str(path)):
        raise ConfigInvalid("a token was given in place of the path of the token file")
    try:
        with path.open("rb") as file:
            return parse_token(file.read(_FILE_BYTES_MAX + 1))
    except OSError as error:
        raise ConfigInvalid(f"token file {path} cannot be read: {error.strerror}") from None
    except InvalidArgument as error:
        raise ConfigInvalid(f"token file {path}: {error.message}") from None
