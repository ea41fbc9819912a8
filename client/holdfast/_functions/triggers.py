"""Creates, lists and deletes a tenant's triggers."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

from holdfast._volumes.namespace import Namespace
from holdfast_kvstore.checks import check_text
from holdfast_kvstore.metadata.calls import Method
from holdfast_kvstore.triggers import KINDS, check_spec, check_trigger_name, next_tick_ms
from holdfast_proto.triggers_pb2 import TriggerPage, TriggerRecord, TriggerRequest, TriggerSpec

_PUT = Method("/holdfast.v1.Triggers/PutTrigger", TriggerRecord)
_BACKFILL = Method("/holdfast.v1.Triggers/BackfillTrigger", TriggerRecord)
_DELETE = Method("/holdfast.v1.Triggers/DeleteTrigger", TriggerRecord)
_LIST = Method("/holdfast.v1.Triggers/ListTriggers", TriggerPage)


@dataclass(frozen=True, slots=True)
class Trigger:
    """A trigger's definition and its progress."""

    name: str
    topic: str
    volume: str
    prefix: str
    suffix: str
    kinds: tuple[str, ...]
    schedule: str
    description: str
    access_key: str
    """The id of the access key whose rights the trigger uses. Empty for the tenant's API key."""
    events: int
    """The number of events that the trigger has published."""
    backlog: int
    """The number of changes to the volume that the trigger has not examined yet."""
    is_scanning: bool
    """Whether the trigger is listing files, for a backfill or after a rename or rollback."""
    overflows: int
    """How often the backlog exceeded its limit, so that the trigger listed the files instead."""
    due_at_ms: int
    """When the schedule next fires, or 0."""
    problem: str
    """Why the trigger is stopped. Empty while it runs."""

    @property
    def source(self) -> str:
        """A description of where the trigger's events come from."""
        if self.schedule:
            return f"schedule {self.schedule}"
        return f"holdfast://{self.volume}/{self.prefix}*{self.suffix}"


class Triggers:
    """`cluster.triggers`: publish a volume's changes, or a schedule, to a topic as CloudEvents.

    cluster.topic("uploads", create=True)
    cluster.triggers.create("new-images", topic="uploads", volume="raw", suffix=".jpg")
    """

    def __init__(self, namespace: Namespace) -> None:
        self._namespace = namespace

    def create(
        self,
        name: str,
        *,
        topic: str,
        volume: str = "",
        prefix: str = "",
        suffix: str = "",
        kinds: Iterable[str] | None = None,
        schedule: str = "",
        description: str = "",
        backfill: bool = False,
        replace: bool = False,
    ) -> Trigger:
        """Creates a trigger, which acts with the rights of this client's key.

        Args:
            name: Up to 128 letters, digits, ".", "_" or "-".
            topic: The topic to publish to, which must exist.
            volume: The volume whose changes from now on are published.
            prefix: What the changed paths must start with.
            suffix: What the changed paths must end with.
            kinds: The kinds of change to publish, out of "put", "write", "attributes", "mkdir",
                "delete", "rollback" and "overflow"; by default all.
            schedule: Instead of a volume: a cron expression in UTC, or an interval such as "30s".
            description: Up to 1,024 characters that say what the trigger is for.
            backfill: Whether a new trigger first publishes a put for each file that exists.
            replace: Whether to update an existing trigger of this name. The trigger keeps its
                progress. An update also resumes a trigger whose key was revoked.

        Raises:
            NotFound: The topic or the volume does not exist.
            AlreadyExists: The trigger exists, and `replace` is false or it has another volume.
            PermissionDenied: The key may not write to the topic, or not list the prefix.
        """
        check_trigger_name(name)
        texts = {"topic": topic, "volume": volume, "prefix": prefix, "suffix": suffix}
        spec = checked_spec(kinds, **texts, schedule=schedule, description=description)
        request = TriggerRequest(name=name, spec=spec)
        request.backfill, request.replace = bool(backfill), bool(replace)
        return _trigger_of(self._namespace.change(_PUT, request))

    def list(self) -> list[Trigger]:
        """Returns the triggers that this client's key could have created, sorted by name."""
        triggers: list[Trigger] = []
        request = TriggerRequest()
        while True:
            page = self._namespace.call(_LIST, request)
            triggers += map(_trigger_of, page.triggers)
            if not page.next:
                return triggers
            request.name = page.next

    def backfill(self, name: str) -> None:
        """Makes a trigger publish a "put" event for each existing file that it selects."""
        check_trigger_name(name)
        self._namespace.change(_BACKFILL, TriggerRequest(name=name))

    def delete(self, name: str) -> None:
        """Deletes a trigger. Its events stay in the topic. Raises NotFound."""
        check_trigger_name(name)
        self._namespace.change(_DELETE, TriggerRequest(name=name))


def checked_spec(kinds: Iterable[str] | None, **texts: str) -> TriggerSpec:
    """Returns the definition of a trigger. Raises InvalidArgument."""
    spec = TriggerSpec()
    for what, text in texts.items():
        check_text(what, text)
        setattr(spec, what, text)
    if kinds is None:
        kinds = KINDS if spec.volume else ()
    for kind in [kinds] if isinstance(kinds, str) else dict.fromkeys(kinds):
        check_text("a kind", kind)
        spec.kinds.append(kind)
    check_spec(spec)
    if spec.schedule:
        next_tick_ms(spec.schedule, 0)
    return spec


def _trigger_of(record: TriggerRecord) -> Trigger:
    spec, progress = record.spec, record.progress
    return Trigger(
        name=record.name,
        topic=spec.topic,
        volume=spec.volume,
        prefix=spec.prefix,
        suffix=spec.suffix,
        kinds=tuple(spec.kinds),
        schedule=spec.schedule,
        description=spec.description,
        access_key=record.access_key,
        events=progress.events,
        backlog=record.backlog,
        is_scanning=progress.HasField("scan"),
        overflows=progress.overflows,
        due_at_ms=progress.due_at_ms,
        problem=record.problem,
    )
