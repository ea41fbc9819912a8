"""What clients and metadata nodes share about triggers: limits, definitions and schedules."""

from __future__ import annotations

import re
from datetime import UTC, datetime

from cronsim import CronSim, CronSimError

from holdfast_kvstore.errors import InvalidArgument
from holdfast_kvstore.objects.limits import PATH_BYTES_MAX
from holdfast_kvstore.objects.names import check_volume_name, encode_literal, shortened
from holdfast_kvstore.settings.units import parse_duration
from holdfast_proto.triggers_pb2 import TriggerSpec

RESET_KINDS = ("rollback", "overflow")
"""The kinds of events after which any file may have changed or been deleted."""
KINDS = ("put", "write", "attributes", "mkdir", "delete", "rollback", "overflow")
"""The kinds of events on a volume. A rename is a delete and a put."""
EVENT_TYPE_PREFIX = "holdfast."
"""A CloudEvent's `type` is this prefix followed by the kind of event."""
CONTENT_TYPE = ("content-type", b"application/cloudevents+json")
"""The header of a record that holds a CloudEvent in structured mode."""
BACKLOG_MAX = 1_000_000
"""The limit on the changes that a volume keeps for its triggers, regardless of `changes_kept`."""
TRIGGERS_MAX = 1000
"""The maximum number of triggers of one tenant."""
VOLUME_TRIGGERS_MAX = 100
"""The maximum number of triggers on one volume."""
DESCRIPTION_CHARACTERS_MAX = 1024
_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,127}")
_TEXT_CHARACTERS_MAX = {"topic": 249, "schedule": 256, "description": DESCRIPTION_CHARACTERS_MAX}
_INTERVAL_MS_MAX = 366 * 86_400_000


def check_trigger_name(name: object) -> None:
    """Raises InvalidArgument unless `name` may name a trigger."""
    if not isinstance(name, str) or not _NAME.fullmatch(name):
        raise InvalidArgument(
            f"trigger name {shortened(name)} is not valid: use 1 to 128 letters, digits, '.', '_' "
            "or '-', starting with a letter or digit"
        )


def check_spec(spec: TriggerSpec) -> None:
    """Raises InvalidArgument for an invalid definition. `next_tick_ms` checks its schedule."""
    if bool(spec.volume) == bool(spec.schedule):
        raise InvalidArgument("a trigger needs either a volume or a schedule")
    for field, most in _TEXT_CHARACTERS_MAX.items():
        if len(getattr(spec, field)) > most:
            raise InvalidArgument(f"the {field} of a trigger has more than {most} characters")
    if spec.schedule:
        if spec.prefix or spec.suffix or spec.kinds:
            raise InvalidArgument("prefix, suffix and kinds apply to a volume, not to a schedule")
        return
    check_volume_name("volume", spec.volume)
    encode_literal(spec.prefix, PATH_BYTES_MAX)
    encode_literal(spec.suffix, PATH_BYTES_MAX)
    if not 1 <= len(spec.kinds) <= len(KINDS) or not set(spec.kinds) <= set(KINDS):
        raise InvalidArgument(
            f"kinds is {shortened(list(spec.kinds))}, it must name some of {', '.join(KINDS)}; a "
            "rename is published as a delete and a put"
        )


def next_tick_ms(schedule: str, after_ms: int) -> int:
    """Returns the Unix time of a schedule's first tick after `after_ms`. Raises InvalidArgument.

    A schedule is a cron expression of five fields, in UTC, or an interval such as "30s".
    """
    try:
        if len(schedule.split()) == 5:
            tick = next(CronSim(schedule, datetime.fromtimestamp(after_ms // 1000, UTC)))
            return int(tick.timestamp()) * 1000
        if 1000 <= (interval_ms := int(1000 * parse_duration(schedule))) <= _INTERVAL_MS_MAX:
            return after_ms + interval_ms
        reason = " (an interval must be 1s to 366d)"
    except CronSimError as error:
        reason = f" ({str(error).lower()})"
    except StopIteration:
        reason = " (it is never due)"
    except (ValueError, OverflowError):
        reason = ""
    raise InvalidArgument(
        f"schedule {shortened(schedule)} is not valid{reason}: write a cron expression such as "
        "'*/5 * * * *', or an interval such as 30s"
    )
