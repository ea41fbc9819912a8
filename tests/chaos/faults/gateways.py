"""A gateway or a mount is killed and started again, or a mount is paused."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import ExitStack
from random import Random

from tests.chaos.gateways.mount import Mount
from tests.chaos.gateways.process import Gateway
from tests.chaos.world import World

_EXPOSURE_S_MAX = 3.0


def kill_s3_gateway(world: World, random: Random) -> None:
    _kill_and_start(world, random, [random.choice(world.s3_gateways)])


def kill_kafka_gateway(world: World, random: Random) -> None:
    _kill_and_start(world, random, [random.choice(world.kafka_gateways)])


def kill_sql_gateway(world: World, random: Random) -> None:
    """The process that writes a topic's table ends with it."""
    _kill_and_start(world, random, [random.choice(world.sql_gateways)])


def kill_mounts(world: World, random: Random) -> None:
    """A new mount has to clear the dead one. The locks and leases of the dead one must expire."""
    _kill_and_start(world, random, _victims(world, random))


def pause_mounts(world: World, random: Random) -> None:
    """For less than a lease, which must hide nothing, and then for more."""
    mount = random.choice(world.subtree_mounts)
    mount.is_exposed.wait(_EXPOSURE_S_MAX)
    _pause(world, [mount], random.uniform(0.3, 1), "paused")
    _pause(world, _victims(world, random), random.uniform(4.5, 6), "lapsed")


def _victims(world: World, random: Random) -> Iterator[Mount]:
    """Yields the mounts of subtrees mostly at the moment when they have the most to lose."""
    shared, is_aimed = random.choice(world.mounts), random.random() < 0.8
    for mount in world.subtree_mounts:
        mount.is_exposed.wait(_EXPOSURE_S_MAX * is_aimed)
        yield mount
    yield shared


def _pause(world: World, mounts: Iterable[Mount], seconds: float, cause: str) -> None:
    with ExitStack() as stack:
        for mount in mounts:
            stack.enter_context(world.interval(f"{mount.name} {cause}"))
            mount.check_running()
            stack.callback(mount.resume)
            mount.pause()
            world.note(f"pause {mount.name}")
        world.hold(seconds)
        world.note("resume the mounts")


def _kill_and_start(world: World, random: Random, victims: Iterable[Gateway]) -> None:
    gateways = []
    with ExitStack() as stack:
        for gateway in victims:
            stack.enter_context(world.interval(gateway.name))
            gateway.is_up = False
            world.kill(gateway)
            gateways.append(gateway)
        world.hold(random.uniform(0, 2))
        for gateway in gateways:
            world.note(f"start {gateway.name}")
            gateway.start()
        for gateway in gateways:
            gateway.wait_until_up()
