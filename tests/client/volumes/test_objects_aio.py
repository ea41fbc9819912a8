"""Concurrent calls of `volume.objects.aio` share batches, and keep their own outcomes."""

import asyncio

import holdfast
from holdfast import ObjectDelete, ObjectPut


def test_each_concurrent_call_gets_its_own_outcome(volume):
    aio = volume.objects.aio
    contents = {f"k{at}": bytes([at % 251]) * (at * 1000) for at in range(300)}

    async def together(calls):
        return await asyncio.gather(*calls, return_exceptions=True)

    async def scenario():
        puts = [ObjectPut(key, data) for key, data in contents.items()]
        *stored, refused = await together(map(aio.put, [*puts, ObjectPut("", b"")]))
        assert [(it.key, it.size) for it in stored] == [(it.key, len(it.data)) for it in puts]
        assert isinstance(refused, holdfast.InvalidArgument)
        missing, *found = await together(map(aio.get, ["none", *contents]))
        assert isinstance(missing, holdfast.NotFound)
        for (file, data), expected in zip(found, contents.values(), strict=True):
            with file:
                assert (data is None) == (len(expected) > 256 << 10)
                assert (file.read() if data is None else data) == expected
        good, bad = await together([aio.put(ObjectPut("g", b"x")), aio.put(ObjectPut("b", "text"))])
        assert good.size == (await asyncio.create_task(aio.stat("g"))).size == 1
        assert isinstance(bad, holdfast.InvalidArgument)
        await aio.delete(ObjectDelete("k7"))
        gone, kept = await together([aio.stat("k7"), aio.stat("k8")])
        assert isinstance(gone, holdfast.NotFound)
        assert kept.size == 8000

    asyncio.run(scenario())
