"""One consumer group: Kafka's classic rebalance protocol. Members choose the assignment."""

from __future__ import annotations

import asyncio
import math
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from kio.schema.errors import ErrorCode

from holdfast_gateways.kafka.codec import Request, Response
from holdfast_gateways.kafka.errors import KafkaError
from holdfast_kvstore.objects.access import matches
from holdfast_kvstore.streams.subscriptions import subscribed, topics_of

EMPTY = "Empty"
PREPARING = "PreparingRebalance"
COMPLETING = "CompletingRebalance"
STABLE = "Stable"
_GATHER_S = 0.2
"""How long the first rebalance waits for members that start together."""
_TAKEOVER_S = 3.5
"""After this gateway takes a group over, a rebalance waits this long for members that were not
stored in the cluster. It is enough for one heartbeat."""
_CLOSING_S = 15.0
"""The time that members get to leave a closing group, whatever timeouts they asked for."""
TIMEOUT_S_MAX = 1800.0
MEMBERS_MAX = 2048
MEMBER_BYTES = 2048
Scope = tuple[str, ...]
"""The names of the topics that a key may read. A name may end with "*"."""


class Client(NamedTuple):
    """The sender of a JoinGroup request."""

    id: str
    host: str
    scope: Scope
    new_member_id: str
    can_skip_assignment: bool


@dataclass(eq=False, slots=True)
class Member:
    """A group's member. Its session does not expire while its JoinGroup or SyncGroup is waiting."""

    id: str
    instance_id: str | None
    """The name of a static member, which keeps its partitions over a restart."""
    client_id: str = ""
    host: str = ""
    protocols: dict[str, bytes] = field(default_factory=dict)
    assignment: bytes = b""
    session_s: float = 0.0
    rebalance_s: float = 0.0
    heard_s: float = 0.0
    knows_id: bool = False
    is_confirmed: bool = True
    """False from a takeover until the member's next request. Another member with the same
    `instance_id` may have replaced it meanwhile."""
    scope: Scope = ()
    """The topics that the member's key may read. After a takeover, empty until its next request."""
    former_generation: int | None = None
    """The member's generation in the closing group that it came from. It is still accepted until
    this group completes a rebalance."""
    waiting: asyncio.Future[Response] | None = None

    @property
    def is_waiting(self) -> bool:
        """Whether a request of the member is waiting, on a connection that is still open."""
        return self.waiting is not None and not self.waiting.done()

    def respond(self, response: Response, now_s: float) -> None:
        if self.waiting is not None and self.is_waiting:
            self.waiting.set_result(response)
            self.waiting, self.heard_s = None, now_s
            self.knows_id |= "leader" in response

    def describe(self, protocol: str) -> dict[str, Any]:
        metadata = self.protocols.get(protocol, b"")
        return {
            "member_id": self.id,
            "group_instance_id": self.instance_id,
            "client_id": self.client_id,
            "client_host": f"/{self.host}",
            "metadata": metadata,
            "member_metadata": metadata,
            "member_assignment": self.assignment,
        }


class Group:
    """A group's state machine. It has no timers, so call `tick` often. Methods raise KafkaError."""

    def __init__(self) -> None:
        self.state = EMPTY
        self.members: dict[str, Member] = {}
        self.protocol_type = self.protocol = ""
        self.not_before_s = -math.inf
        """No rebalance completes before this time."""
        self.generation = 0
        self.leader = ""
        self.storing = asyncio.Lock()
        self.store_due_s = -math.inf
        self.stored_until_s = -math.inf
        """The time until which the cluster may still hold a stored membership of this group."""
        self._deadline_s = math.inf
        self._topics: set[str] | None = None
        self._closed_at_s = math.inf
        self._predecessors: list[Group] = []
        """The closing groups that may still own this one's partitions, and delay its rebalance."""

    @property
    def topics(self) -> set[str]:
        """The topics of all members. Only a key that may read them all can use the group."""
        if self._topics is None:
            metadata = {it for member in self.members.values() for it in member.protocols.values()}
            self._topics = subscribed(self.protocol_type, metadata)
        return self._topics

    def has(self, request: Request) -> bool:
        instance_id = getattr(request, "group_instance_id", None)
        return request.member_id in self.members or self._static(instance_id) is not None

    def admits(self, topics: set[str], request: Request) -> bool:
        """Returns whether all members other than the request's sender may read `topics`."""
        added = topics - self.topics
        others = (it for it in self.members.values() if it.id != request.member_id)
        return not added or all(covers(it.scope, added) for it in others)

    @property
    def is_closing(self) -> bool:
        """Whether the group is being dissolved, and its members are moving to other groups."""
        return self._closed_at_s < math.inf

    def close(self, now_s: float) -> None:
        """Starts a rebalance that never completes, so that the members commit and join again."""
        if self.members and not self.is_closing:
            self._rebalance(now_s)
            self.dismiss(ErrorCode.rebalance_in_progress, now_s)
            self._closed_at_s = now_s + _CLOSING_S

    def succeed(self, other: Group) -> None:
        """Makes the next rebalance wait until a closing group has given up its partitions."""
        if other not in self._predecessors:
            self._predecessors.append(other)

    def release(self, request: Request, now_s: float) -> Member | None:
        """Removes the member that a request names. Returns it only if it was named by member id."""
        member = self.members.get(request.member_id)
        if found := member or self._static(getattr(request, "group_instance_id", None)):
            found.former_generation = found.former_generation or self.generation
            self._remove(found, now_s)
        return member

    def size_bytes(self) -> int:
        return MEMBER_BYTES + sum(
            MEMBER_BYTES + len(member.assignment) + size_of(member.protocols)
            for member in self.members.values()
        )

    def join(
        self, request: Request, client: Client, now_s: float, arriving: Member | None = None
    ) -> asyncio.Future[Response]:
        """Returns the future response to JoinGroup. `arriving` comes from a closing group."""
        protocols = {it.name: it.metadata for it in request.protocols}
        instance_id = getattr(request, "group_instance_id", None)
        member = arriving or (
            self._find(request, now_s) if request.member_id else self._static(instance_id)
        )
        self.check_protocols(request, member)
        member = member or Member("", instance_id)
        # A static member loses part of its metadata when it restarts, so only its topics are
        # compared. Members rejoin by themselves if their topics change later.
        #
        # A restarted leader must not compute a new assignment. If its client does not support
        # `skip_assignment`, the response names its old id as the leader, so it acts as a follower.
        is_unchanged = member.protocols == protocols or (
            not request.member_id and _topics(member.protocols) == _topics(protocols)
        )
        may_skip = self.state == STABLE and not (request.member_id == member.id == self.leader)
        may_skip |= self.state == COMPLETING and bool(request.member_id)
        leader = self.leader
        if arriving is not None:
            self.members[arriving.id], may_skip = arriving, False
        elif not request.member_id:
            self._rename(member, client.new_member_id, now_s)
        member.client_id, member.host, member.protocols = client.id[:256], client.host, protocols
        member.session_s = request.session_timeout / 1000
        rebalance_ms = getattr(request, "rebalance_timeout", request.session_timeout)
        member.rebalance_s = min(rebalance_ms / 1000, TIMEOUT_S_MAX)
        member.scope, self.protocol_type, self._topics = client.scope, request.protocol_type, None
        if not (is_unchanged and may_skip):
            self._rebalance(now_s)
        waiting = self._wait(member, now_s)
        if self.state != PREPARING:
            skips = client.can_skip_assignment and leader != self.leader
            joined = self._joined(member, self.leader if skips else leader)
            member.respond({**joined, "skip_assignment": skips}, now_s)
        self._complete_join(now_s)
        return waiting

    def check_protocols(self, request: Request, member: Member | None) -> None:
        """Raises KafkaError if the group is full, or shares no protocol with a joining member."""
        others = [it.protocols for it in self.members.values() if it is not member]
        if not {it.name for it in request.protocols}.intersection(*others) or (
            others and request.protocol_type != self.protocol_type
        ):
            raise KafkaError(ErrorCode.inconsistent_group_protocol)
        if len(others) >= MEMBERS_MAX:
            raise KafkaError(ErrorCode.group_max_size_reached)

    def sync(self, request: Request, now_s: float) -> asyncio.Future[Response]:
        member = self.check(request, request.generation_id, now_s, refused_in=PREPARING)
        agreed = {"protocol_type": self.protocol_type, "protocol_name": self.protocol}
        for name, value in agreed.items():
            if getattr(request, name, None) not in (None, value):
                raise KafkaError(ErrorCode.inconsistent_group_protocol)
        waiting = self._wait(member, now_s)
        if self.state == COMPLETING and member.id == self.leader:
            assignments = {it.member_id: it.assignment for it in request.assignments}
            self.state, self._deadline_s = STABLE, math.inf
            self.store_due_s = now_s
            for each in self.members.values():
                each.assignment = assignments.get(each.id, b"")
                each.respond({"assignment": each.assignment}, now_s)
        elif self.state == STABLE:
            member.respond({"assignment": member.assignment}, now_s)
        return waiting

    def check(self, request: Request, generation: int, now_s: float, refused_in: str) -> Member:
        """Returns the sender of a request, and extends its session. Its generation must match."""
        member = self._find(request, now_s)
        if generation != (member.former_generation or self.generation):
            raise KafkaError(ErrorCode.illegal_generation)
        member.heard_s, member.is_confirmed = now_s, True
        if self.state == refused_in:
            raise KafkaError(ErrorCode.rebalance_in_progress)
        return member

    def leave(self, request: Request, now_s: float) -> None:
        """Removes a member. An administrator names a static one by its instance id alone."""
        static = self._static(getattr(request, "group_instance_id", None))
        self._remove(static if static and not request.member_id else self._find(request), now_s)
        self._complete_join(now_s)

    def tick(self, now_s: float) -> None:
        """Removes the members whose sessions have expired, or that hold up a rebalance."""
        is_overdue = now_s > self._deadline_s
        for member in [it for it in self.members.values() if not it.is_waiting]:
            is_gone = not member.knows_id or now_s > member.heard_s + member.session_s
            if is_gone or now_s > self._closed_at_s or (is_overdue and self._blocks(member)):
                self._remove(member, now_s)
        self._complete_join(now_s)

    def hold(self, now_s: float) -> None:
        """Restarts the session timeouts, after a time in which this gateway refused heartbeats."""
        for member in self.members.values():
            member.heard_s, member.is_confirmed = now_s, False

    def dismiss(self, code: ErrorCode, now_s: float) -> None:
        for member in self.members.values():
            member.respond({"error_code": code, "member_id": member.id}, now_s)

    def _blocks(self, member: Member) -> bool:
        return member.instance_id is None if self.state == PREPARING else member.id == self.leader

    def _static(self, instance_id: str | None) -> Member | None:
        if instance_id is None:
            return None
        return next((it for it in self.members.values() if it.instance_id == instance_id), None)

    def _find(self, request: Request, now_s: float = -math.inf) -> Member:
        member = self.members.get(request.member_id)
        static = self._static(instance_id := getattr(request, "group_instance_id", None))
        if static is not None and static is not member:
            # FENCED_INSTANCE_ID is fatal for clients, so send it only if `static` is known to be
            # the current member.
            if static.is_confirmed:
                raise KafkaError(ErrorCode.fenced_instance_id)
            raise KafkaError(ErrorCode.unknown_member_id)
        if member is None or (static is None and instance_id is not None):
            if not self.generation and self.not_before_s < now_s and request.member_id:
                self.not_before_s = now_s + _TAKEOVER_S
            raise KafkaError(ErrorCode.unknown_member_id)
        return member

    def _rename(self, member: Member, member_id: str, now_s: float) -> None:
        member.respond({"error_code": ErrorCode.fenced_instance_id}, now_s)
        if self.members.pop(member.id, None) and self.leader == member.id:
            self.leader = member_id
        member.id, member.is_confirmed, self.store_due_s = member_id, True, now_s
        self.members[member_id] = member

    def _wait(self, member: Member, now_s: float) -> asyncio.Future[Response]:
        member.respond({"error_code": ErrorCode.rebalance_in_progress}, now_s)
        member.waiting, member.heard_s = asyncio.get_running_loop().create_future(), now_s
        return member.waiting

    def _remove(self, member: Member, now_s: float) -> None:
        member.respond({"error_code": ErrorCode.unknown_member_id}, now_s)
        del self.members[member.id]
        self._topics = None
        if self.members:
            self._rebalance(now_s)
        else:
            self.state, self.protocol, self._deadline_s = EMPTY, "", math.inf
            self.store_due_s, self._closed_at_s = now_s, math.inf

    def _rebalance(self, now_s: float) -> None:
        if self.state == PREPARING:
            return
        if self.state == EMPTY:
            self.not_before_s = max(self.not_before_s, now_s + _GATHER_S)
        self.dismiss(ErrorCode.rebalance_in_progress, now_s)
        self._enter(PREPARING, now_s)

    def _enter(self, state: str, now_s: float) -> None:
        self.state = state
        self._deadline_s = now_s + max(it.rebalance_s for it in self.members.values())

    def _complete_join(self, now_s: float) -> None:
        if self.state != PREPARING or now_s < self.not_before_s:
            return
        if self.is_closing or any(it.is_closing for it in self._predecessors):
            return
        members = list(self.members.values())
        joined = [it for it in members if it.is_waiting]
        if not joined or (len(joined) < len(members) and now_s <= self._deadline_s):
            return
        common = set(joined[0].protocols).intersection(*(it.protocols for it in members))
        votes = Counter(next(name for name in it.protocols if name in common) for it in members)
        self.protocol = votes.most_common(1)[0][0]
        # The generation must exceed those of the closed groups, because cooperative clients resolve
        # conflicting claims on a partition by comparing generations.
        self.generation = 1 + max(it.generation for it in (self, *self._predecessors))
        self._predecessors.clear()
        if self.members.get(self.leader) not in joined:
            self.leader = joined[0].id
        self._enter(COMPLETING, now_s)
        for member in members:
            member.former_generation = None
        for member in joined:
            member.respond(self._joined(member, self.leader), now_s)

    def _joined(self, member: Member, leader: str) -> Response:
        listed = self.members.values() if member.id == leader else ()
        return {
            "generation_id": self.generation,
            "protocol_type": self.protocol_type,
            "protocol_name": self.protocol,
            "leader": leader,
            "member_id": member.id,
            "members": [it.describe(self.protocol) for it in listed],
        }


def covers(scope: Scope, topics: Iterable[str]) -> bool:
    """Returns whether a key may read all of `topics`."""
    return "*" in scope or all(matches(topic, scope) for topic in topics)


def size_of(protocols: dict[str, bytes]) -> int:
    """Returns about how much memory a member's protocols take."""
    return sum(256 + len(name) + len(metadata) for name, metadata in protocols.items())


def _topics(protocols: dict[str, bytes]) -> dict[str, set[str]]:
    return {name: topics_of(metadata) for name, metadata in protocols.items()}
