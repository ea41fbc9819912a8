"""The Holdfast client: KV cache outside the GPU, and volumes of files and objects.

    import holdfast

    with holdfast.connect("127.0.0.1:7300", tenant="demo", key=key) as cluster:
        space = cluster.space("llama-3-8b", block_bytes=1 << 20, create=True)
        region = space.allocate(64 << 20)
        space.put(keys, region.blocks(indices=range(len(keys))))
        found = space.match(keys)
        space.get(keys[:found], region.blocks(indices=range(found)))

        volume = cluster.volume("datasets", create=True)
        volume.put("a/b.bin", b"bytes")

`holdfast.local()` starts a cluster on this machine for notebooks and tests. `AdminClient` makes
the calls of operators.
"""

from holdfast_kvstore.runtime.lazy_exports import lazy_exports as _lazy_exports

__getattr__, __dir__, __all__ = _lazy_exports(__name__, __file__)
