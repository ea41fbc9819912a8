import pytest

from holdfast import exports
from tests.support.volumes.trees import tree_of


@pytest.fixture
def folder(tmp_path):
    return tmp_path / "export"


@pytest.fixture
def url(folder):
    return f"file://{folder}"


@pytest.fixture
def export(client, volume, url):
    return lambda **options: exports.export_volume(client, volume.name, url, **options)


@pytest.fixture
def restored(client, url, volume_name):
    """Imports a state under a new name, and returns its tree."""

    def restore(number=None):
        exports.import_volume(client, url, name := volume_name(), number=number)
        return tree_of(client.volume(name))

    return restore
