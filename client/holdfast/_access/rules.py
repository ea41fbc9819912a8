"""One rule of an access key, and its text form."""

from __future__ import annotations

import shlex
from collections.abc import Iterable
from dataclasses import dataclass, fields

from holdfast.errors import InvalidArgument
from holdfast_kvstore.checks import check_text
from holdfast_kvstore.objects.names import shortened

_FIELD_OF_WORD = {
    "volume": "volumes",
    "prefix": "prefixes",
    "space": "spaces",
    "topic": "topics",
    "group": "groups",
}


@dataclass(frozen=True, slots=True, init=False)
class AccessRule:
    """Permits some actions on what it names. The arguments are as for `AccessKeys.create`.

        AccessRule(["read", "list"], volumes=["work"], prefixes=["datasets/"])
        AccessRule.parse("read,list volume=work prefix=datasets/")

    `str` returns the text form, in which a word is quoted as in a shell.
    """

    actions: tuple[str, ...]
    volumes: tuple[str, ...]
    prefixes: tuple[str, ...]
    spaces: tuple[str, ...]
    topics: tuple[str, ...]
    groups: tuple[str, ...]

    def __init__(
        self,
        actions: Iterable[str],
        *,
        volumes: Iterable[str] | None = None,
        prefixes: Iterable[str] | None = None,
        spaces: Iterable[str] | None = None,
        topics: Iterable[str] | None = None,
        groups: Iterable[str] | None = None,
    ) -> None:
        lists = actions, volumes, prefixes, spaces, topics, groups
        for field, names in zip(fields(self), lists, strict=True):
            object.__setattr__(self, field.name, tuple(checked_texts(field.name, names)))

    @classmethod
    def parse(cls, text: str) -> AccessRule:
        """Parses a rule: its actions, and then any number of `volume=`, `prefix=`, `space=`,
        `topic=` and `group=`. Raises InvalidArgument."""
        check_text("rule", text)
        invalid = InvalidArgument(
            f"the rule {shortened(text)} is not valid: write actions, and then any of volume=, "
            "prefix=, space=, topic= and group=, as in 'read,list volume=work prefix=datasets/'"
        )
        try:
            actions, *words = shlex.split(text)
        except ValueError:
            raise invalid from None
        lists: dict[str, list[str]] = {}
        for word, _, name in (each.partition("=") for each in words):
            if word not in _FIELD_OF_WORD or not name:
                raise invalid
            lists.setdefault(_FIELD_OF_WORD[word], []).append(name)
        if "=" in actions:
            raise invalid
        return cls(actions.split(","), **lists)

    def __str__(self) -> str:
        words = [
            f"{word}={shlex.quote(name)}"
            for word, field in _FIELD_OF_WORD.items()
            for name in getattr(self, field)
        ]
        return " ".join([",".join(self.actions), *words])


def checked_texts(what: str, names: Iterable[str] | None) -> list[str]:
    """Returns `names` as a validated list, which is empty for None. Raises InvalidArgument."""
    if names is None:
        return []
    texts = [names] if isinstance(names, str) else list(names)
    # Refuse an empty list: it looks as if it permits nothing, but would permit everything.
    if not texts:
        raise InvalidArgument(f"{what} is empty: name at least one, or leave the argument out")
    for text in texts:
        check_text(what, text)
    return texts
