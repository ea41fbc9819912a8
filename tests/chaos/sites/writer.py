"""Makes each change both to a volume and to its model."""

from __future__ import annotations

from random import Random

import holdfast
from tests.chaos.sites.model import Version, VolumeModel, files
from tests.chaos.sites.reader import list_versions
from tests.chaos.sites.waiting import retry

_PATHS = ("a", "b", "folder/c", "folder/deep/d")
_SIZES = (100, 20_000, 150_000)
_SNAPSHOTS = ("stable", "nightly")


class Writer:
    """The client's deadline outlasts every fault, so `OutcomeUnknown` is a violation."""

    def __init__(self, volume: holdfast.Volume, model: VolumeModel, random: Random) -> None:
        self.volume, self._model, self._random = volume, model, random

    def put(self, path: str = "", size: int = 0) -> str:
        path = path or self._random.choice(_PATHS)
        data = self._random.randbytes(size or self._random.choice(_SIZES))
        version = Version(data, self._label(), self._label(), {"user.start": data[:4]})
        retry(self.volume.put, path, **version._asdict())
        self._model.store(path, version)
        return path

    def put_tree(self, count: int) -> None:
        tree = {f"folder/{number:05}": b"%d" % number for number in range(count)}
        self.volume.batch.put(tree)
        for path, data in tree.items():
            self._model.store(path, Version(data, {}, {}, {}))

    def copy(self, source: Writer, path: str) -> None:
        retry(self.volume.copy, path, path, source_volume=source.volume)
        self._model.store(path, source._model.content[path][0])

    def delete(self) -> None:
        retry(self.volume.delete, path := self._file())
        self._model.store(path, None)

    def delete_tree(self) -> None:
        retry(self.volume.delete, "folder", recursive=True, missing_ok=True)
        for path in files(self._model.content):
            if path.startswith("folder/"):
                self._model.store(path, None)

    def set_attributes(self) -> None:
        path, metadata = self._file(), self._label()
        retry(self.volume.set_attributes, path, metadata=metadata, uid=self._random.randrange(999))
        self._model.replace(path, 0, self._model.content[path][0]._replace(metadata=metadata))

    def tag_version(self) -> None:
        (path, index, version_id), tags = self._old_version(), self._label()
        retry(self.volume.objects.set_attributes, path, version_id, tags=tags)
        self._model.replace(path, index, self._model.content[path][index]._replace(tags=tags))

    def delete_version(self) -> None:
        path, index, version_id = self._old_version()
        if index:
            retry(self.volume.objects.delete, path, version_id)
            self._model.replace(path, index)

    def configure(self) -> None:
        self._model.properties = self._label()
        rule = holdfast.LifecycleRule(expire_after_ms=self._random.randrange(2, 99) * 86_400_000)
        retry(self.volume.objects.configure, properties=self._model.properties, lifecycle=[rule])

    def set_quota(self) -> None:
        self._model.quota_files = self._random.randrange(10**6, 10**7)
        retry(self.volume.update, quota_files=self._model.quota_files)

    def snapshot(self, name: str = "") -> None:
        """Replaces the snapshot of that name, if there is one."""
        self.delete_snapshot(name := name or self._random.choice(_SNAPSHOTS))
        retry(self.volume.snapshot, name)
        self._model.snapshots[name] = dict(self._model.content)

    def delete_snapshot(self, name: str = "") -> None:
        name = name or next(iter(self._model.snapshots), "")
        if self._model.snapshots.pop(name, None) is not None:
            retry(self.volume.delete_snapshot, name)

    def rollback(self) -> None:
        if self._model.snapshots:
            retry(self.volume.rollback, name := self._random.choice(list(self._model.snapshots)))
            self._model.content = dict(self._model.snapshots[name])

    def _label(self) -> dict[str, str]:
        return {"label": self._random.randbytes(4).hex()}

    def _file(self) -> str:
        return self._random.choice(sorted(files(self._model.content)) or [self.put()])

    def _old_version(self) -> tuple[str, int, str]:
        """Returns the path, index and id of a version, which is noncurrent if any is."""
        content = self._model.content
        old = [(path, n) for path in content for n, each in enumerate(content[path]) if n and each]
        path, index = self._random.choice(old or [(self._file(), 0)])
        return path, index, retry(list_versions, self.volume, path)[index].version


CHANGES = (
    *[Writer.put] * 3,
    Writer.delete,
    Writer.delete_tree,
    Writer.set_attributes,
    Writer.tag_version,
    Writer.delete_version,
    Writer.configure,
    Writer.set_quota,
    Writer.snapshot,
    Writer.delete_snapshot,
    Writer.rollback,
)
