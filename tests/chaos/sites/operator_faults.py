"""What the operator does to sites. Each fault is aimed at one volume, and hits the others too."""

from __future__ import annotations

import time
import traceback
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from functools import partial
from random import Random

import holdfast
from tests.chaos.history import Violation
from tests.chaos.sites.model import RuleError, VolumeModel, content_view, require, require_equal
from tests.chaos.sites.reader import list_versions, read_content
from tests.chaos.sites.scene import SPARE_NODE, TENANT, Scene, in_parallel
from tests.chaos.sites.waiting import (
    UNANSWERED,
    eventually,
    is_refused,
    keep_checking,
    pause,
    retry,
)
from tests.chaos.sites.writer import Writer
from tests.support.sites.group import SiteGroup

SLOW_BYTES_PER_S = (125_000, 375_000)
_NEWS_S = 8
"""Every site hears of a suspension or a deleted snapshot in 5 s. The rest is for a busy machine."""
_TREE_FILES = 1500
"""A tree of this size is archived in the background."""
_HASTY = holdfast.Timeouts(metadata_s=2, file_s=2)

Fault = Callable[[Scene, VolumeModel], None]


def remove(scene: Scene, volume: VolumeModel) -> None:
    _separate(scene, volume, "remove")


def unlink(scene: Scene, volume: VolumeModel) -> None:
    _separate(scene, volume, "unlink")


def _separate(scene: Scene, volume: VolumeModel, how: str) -> None:
    """The site keeps its replica of the peer's volume, and the peer must drop the reverse one."""
    site, peer = volume.replica, volume.home
    scene.create("withdrawn", site, peer, volume.cache)
    scene.separate(how, site, peer)
    scene.change(volume, peer)
    keep_checking(lambda: _require_replica(scene, volume), 1)
    refused = retry(is_refused, holdfast.FailedPrecondition, _list, scene, site, volume.name)
    require(refused, "not_refused", f"{site} serves {volume.name} without its home")
    retry(scene.group.pair, *scene.random.sample((site, peer), 2))
    keep_checking(lambda: _require_replica(scene, volume))


def rebuild(scene: Scene, volume: VolumeModel) -> None:
    """A home is lost as soon as it shows no lag, and its namesake is paired before a promotion."""
    site, heir, third = _roles(volume)
    purged = scene.create("purged", heir, site, third)
    lost = [volume, *_create_with_last_changes(scene, volume)]
    in_parallel(scene.catch_up, lost)
    scene.group.cut(site)
    views = in_parallel(scene.read, lost)
    scene.clients[site].close()
    scene.group.rebuild(site)
    scene.group.heal()
    scene.prepare_site(site)
    scene.admin(heir).policies.set(TENANT, purged.name, store=[f"site={heir}", f"site={third}"])
    for peer in (heir, third):
        scene.separate("remove", peer, site)
        retry(scene.group.pair, *scene.random.sample((site, peer), 2))
    scene.wait_for_links()

    def require_no_trust() -> None:
        require_equal(scene.clients[site].volumes(), [], "wrong_volumes", f"the list of {site}")
        _require_purging(scene, purged)

    keep_checking(lambda: _require_replica(scene, *lost))
    in_parallel(lambda each: retry(scene.sharing(each, heir).promote, home_is_lost=True), lost)
    for each, before in zip(lost, views, strict=True):
        each.home, each.replica, each.shared_with = heir, site, {third}
        require_equal(scene.read(each).assigned, before.assigned, "sites_differ", each.name)
    retry(require_no_trust)
    scene.sharing(purged).unshare(site, force=True)
    _require_purging(scene, purged)
    scene.share(volume)
    scene.move(volume)
    for name in scene.clients:  # Each is now the home of a volume that the lost site had.
        scene.admin(name).sites.forget(site)
    require(not _is_purging(scene, purged), "wrong_purge", f"the purge at {site} is not given up")


def _create_with_last_changes(scene: Scene, like: VolumeModel) -> list[VolumeModel]:
    """Each volume ends with another change, so no later one can carry that to the replica."""
    other = scene.random.choice((Writer.configure, Writer.set_quota, Writer.delete_version))
    changes = (Writer.delete_tree, Writer.tag_version, Writer.snapshot, other)
    volumes = [scene.create(each.__name__, *_roles(like), is_shared=False) for each in changes]
    scene.writer(volumes[0]).put_tree(_TREE_FILES)
    in_parallel(scene.share, volumes)
    for volume, change in zip(volumes, changes, strict=True):
        change(scene.writer(volume))
        scene.wait_for_archive(volume)
    return volumes


def grow(scene: Scene, volume: VolumeModel) -> None:
    """Files are copied between two volumes whose replicas have different redundancies."""
    old = scene.writer(volume)
    path = old.put(size=100_000)
    scene.catch_up(volume)
    scene.admin(volume.replica).set_node_weight(SPARE_NODE, 1)
    scene.group.clusters[volume.replica].wait_for_nodes(2)
    added = scene.create("after-growth", *_roles(volume))
    new = scene.writer(added)
    new.copy(old, path)
    new.snapshot()
    old.copy(new, new.put(size=100_000))
    in_parallel(scene.catch_up, (volume, added))
    scene.move(added)
    redundancy = retry(scene.writer(added).volume.info).redundancy
    require_equal(redundancy, "mirror:2", "no_progress", "the redundancy at the grown site")


def forbid(scene: Scene, volume: VolumeModel) -> None:
    """Policies forbid replicas at a site that is cut off, and force does not end the purges."""
    home, site, third = _roles(volume)
    policies, allowed = scene.admin(home).policies, [f"site={home}", f"site={third}"]
    unshared = scene.create("unshared", *_roles(volume))
    scene.group.cut(site)
    policies.set(TENANT, unshared.name, store=allowed)
    scene.sharing(unshared).unshare(site, force=True)
    unshared.shared_with.remove(site)
    policies.set(TENANT, volume.name, store=allowed)
    volume.shared_with.remove(site)
    _require_purging(scene, volume, unshared)
    scene.separate(scene.random.choice(("unlink", "remove")), home, site)
    keep_checking(lambda: _require_purging(scene, volume, unshared), 2)
    scene.group.heal()
    retry(scene.group.pair, home, site)
    for each in (volume, unshared):
        _wait_for_purge(scene, each)
        require(not scene.lists(site, each), "wrong_purge", f"{site} lists {each.name}")
    refused = is_refused(holdfast.PermissionDenied, scene.sharing(volume).share, site)
    require(refused, "not_refused", f"{volume.name} is shared with the forbidden site {site}")
    policies.clear(TENANT, volume.name)


def change_policy(scene: Scene, volume: VolumeModel) -> None:
    """The tenant's policy first permits no replicas, and then requires them."""
    policies, use = scene.admin(volume.home).policies, scene.random.choice(("cache", "read"))
    policies.set(TENANT, store=f"region={volume.home}", **{use: "*"})
    _wait_for_purge(scene, volume)
    eventually(lambda: not policies.list(TENANT)[0].purging, "wrong_purge", "a purge is shown")
    scene.change(volume)
    scene.compare(volume)
    policies.set(TENANT, store="*", replicas=f"region={volume.replica}")
    scratch = scene.create("scratch", *_roles(volume), is_shared=False)
    scratch.shared_with.add(volume.replica)
    in_parallel(scene.catch_up, (volume, scratch))
    scene.compare(scratch)
    scene.delete(scratch)
    scene.wait_for_lists()
    policies.clear(TENANT)


def suspend(scene: Scene, volume: VolumeModel) -> None:
    """Sites that hold leases refuse the tenant, and replication goes on in both directions."""
    outgoing = scene.create("outgoing", *_roles(volume))
    scene.writer(volume).snapshot("stable")
    scene.take_leases(volume)
    names = (volume.name, f"{volume.name}@stable")
    opened = {(s, n): retry(scene.clients[s].volume, n) for s in volume.readers for n in names}
    scene.writer(outgoing).put(size=500_000)
    scene.admin(volume.home).suspend_tenant(TENANT)
    pause(_NEWS_S)
    for (site, name), handle in opened.items():
        for call in ((_list, scene, site, name), (list_versions, handle)):
            refused = retry(is_refused, holdfast.PermissionDenied, *call)
            require(refused, "not_refused", f"{site} serves {name} to a suspended tenant")
    incoming = next(each for each in scene.volumes if each.replica == volume.home)
    scene.writer(incoming).put(size=20_000)
    in_parallel(scene.catch_up, (outgoing, incoming))
    scene.admin(volume.home).resume_tenant(TENANT)
    eventually(
        lambda: not any(is_refused(holdfast.PermissionDenied, _list, scene, *it) for it in opened),
        "not_healed",
        "the resumed tenant is refused",
    )
    # The home's client renews its tickets for data nodes within seconds, and not at once.
    for each in (volume, outgoing):
        read = partial(is_refused, holdfast.PermissionDenied, scene.read, each, volume.home)
        eventually(lambda it=read: not it(), "not_healed", "the resumed tenant cannot read")


def cut_off(scene: Scene, volume: VolumeModel) -> None:
    """All sites have read two snapshots, of which one is then deleted and one replaced."""
    writer = scene.writer(volume)
    writer.snapshot("stable")
    writer.snapshot("withdrawn")
    scene.compare(volume)
    writer.put()
    writer.delete_snapshot("withdrawn")
    writer.snapshot("stable")
    pause(_NEWS_S)
    writer.snapshot("latest")
    scene.catch_up(volume)
    for site in scene.clients:
        scene.group.cut(site)

    def read_unless_refused(target: tuple[str, str]) -> None:
        with scene.group.clusters[target[0]].connect(timeouts=_HASTY) as client:
            errors = (*UNANSWERED, holdfast.NotFound)
            is_refused(errors, _read_snapshot, client, volume, *target)

    def read_replica(each: VolumeModel) -> None:
        for name in each.snapshots:
            retry(_read_snapshot, scene.clients[each.replica], each, each.replica, name)

    in_parallel(read_replica, scene.volumes)
    in_parallel(scene.read, scene.volumes)
    targets = [(site, name) for site in volume.shared_with for name in ("stable", "withdrawn")]
    in_parallel(read_unless_refused, targets)
    scene.group.heal()
    writer.delete_snapshot("latest")


def _read_snapshot(client: holdfast.Cluster, volume: VolumeModel, site: str, name: str) -> None:
    snapshot, where = client.volume(f"{volume.name}@{name}"), f"{volume.name}@{name} at {site}"
    require(name in volume.snapshots, "wrong_view", f"{where} is served, and was deleted")
    expected = content_view(volume.snapshots[name])
    require_equal(read_content(snapshot).modelled, expected, "wrong_view", where)


def slow_copy(scene: Scene, volume: VolumeModel) -> None:
    """A first copy shares a slow link with another volume's changes, and is interrupted."""
    bytes_per_s = scene.random.choice(SLOW_BYTES_PER_S)
    large = scene.create("large", *_roles(volume), is_shared=False)
    scene.writer(large).put(size=4 * bytes_per_s)
    scene.group.limit(volume.home, volume.replica, bytes_per_s)
    retry(scene.sharing(large).share, large.replica, replica=True)
    large.shared_with.add(large.replica)
    pause(scene.random.uniform(1, 3))
    scene.group.proxies[volume.replica, volume.home].reset()
    scene.change(volume)
    in_parallel(scene.catch_up, (volume, large))
    scene.group.limit(volume.home, volume.replica, None)


def archive(scene: Scene, volume: VolumeModel) -> None:
    """The other sites keep listing the versions of a deleted tree while the home archives it."""
    tree = scene.create("tree", *_roles(volume))
    writer = scene.writer(tree)
    writer.put_tree(_TREE_FILES)
    others = [scene.writer(tree, site).volume for site in tree.shared_with]
    writer.delete_tree()

    def is_archived() -> bool:
        in_parallel(list_versions, others)
        return not writer.volume.info().is_deleting

    eventually(is_archived, "no_progress", "a tree is being deleted")


def move_and_unshare(scene: Scene, volume: VolumeModel) -> None:
    """Snapshots are taken at two homes, and the volume then becomes an ordinary one."""
    scene.writer(volume).snapshot("stable")
    for name in ("nightly", "stable"):
        scene.move(volume)
        scene.writer(volume).snapshot(name)
        scene.compare(volume)
    scene.unshare(volume)
    home = retry(scene.writer(volume).volume.info).home
    require_equal(home, "", "wrong_view", f"the home of the unshared {volume.name}")
    scene.change(volume)


def _roles(volume: VolumeModel) -> tuple[str, str, str]:
    return volume.home, volume.replica, volume.cache


def _list(scene: Scene, site: str, name: str) -> None:
    list(scene.clients[site].volume(name).list(recursive=True))


def _require_replica(scene: Scene, *volumes: VolumeModel) -> None:
    for each in volumes:
        require(scene.has_replica(each), "replica_lost", f"{each.replica} dropped {each.name}")


def _is_purging(scene: Scene, volume: VolumeModel) -> bool:
    policies = scene.admin(volume.home).policies.list(TENANT)
    return any(volume.replica in it.purging for it in policies if it.volume in ("", volume.name))


def _require_purging(scene: Scene, *volumes: VolumeModel) -> None:
    for each in volumes:
        message = f"the purge of {each.name} has ended without word from {each.replica}"
        require(_is_purging(scene, each), "wrong_purge", message)


def _wait_for_purge(scene: Scene, volume: VolumeModel) -> None:
    what = f"the purge of {volume.name} at {volume.replica}"
    eventually(lambda: not _is_purging(scene, volume), "wrong_purge", f"{what} is unfinished")
    require(not scene.has_replica(volume), "wrong_purge", f"{what} has left the replica")


FAULTS: tuple[Fault, ...] = (
    remove,
    unlink,
    rebuild,
    grow,
    forbid,
    change_policy,
    suspend,
    cut_off,
    slow_copy,
    archive,
    move_and_unshare,
)


def play(
    group: SiteGroup, order: Sequence[Fault], random: Random, counts: Counter[str]
) -> list[Violation]:
    """Injects faults in turn. The model no longer holds after a violation, so that ends it."""
    name, started_s = "setup", time.monotonic()
    with ExitStack() as stack:
        stack.callback(group.heal)
        try:
            scene = Scene(group, random, stack)
            for fault in order:
                name, volume = fault.__name__, random.choice(scene.lasting)
                target = f"{volume.name}, home {volume.home}, replica {volume.replica}"
                print(f"{time.monotonic() - started_s:8.3f}  operator: {name} {target}", flush=True)
                counts[name] += 1
                fault(scene, volume)
                scene.settle()
        except RuleError as broken:
            return [Violation(*broken.args, name)]
        except holdfast.HoldfastError as error:
            rule = "not_healed" if error.retryable else "wrong_error"
            return [Violation(rule, traceback.format_exc(), name)]
    return []
