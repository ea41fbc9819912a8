"""Thousands of watchers must not keep the event loop from Raft and from the data nodes."""

import asyncio
from contextlib import nullcontext
from types import SimpleNamespace

from holdfast_kvstore.errors import Unavailable
from holdfast_metanode.cluster.notifiers import WatchNotifier

CLIENTS = 1000


def publish(notifier, state, version, epoch):
    state.counters = lambda: SimpleNamespace(view_version=version)
    state.epoch = lambda: epoch
    notifier.refresh()


async def parked():
    state = SimpleNamespace()
    notifier = WatchNotifier(SimpleNamespace(view=lambda: nullcontext(state)))
    clients = [asyncio.create_task(notifier.map_changed()) for _ in range(CLIENTS)]
    node = asyncio.create_task(notifier.changed())
    await notifier.client_turn()  # By then, the tasks above have begun to wait.
    return state, notifier, clients, node


def test_a_new_map_reaches_data_nodes_first_and_clients_over_many_turns_of_the_loop():
    async def run():
        state, notifier, clients, node = await parked()
        publish(notifier, state, version=1, epoch=1)
        clients.pop(0).cancel()
        await node
        assert sum(client.done() for client in clients) < CLIENTS // 4
        await notifier.client_turn()
        assert all(client.done() for client in clients)

    asyncio.run(run())


def test_a_new_space_wakes_no_client_and_closing_ends_all_watches():
    async def run():
        state, notifier, clients, node = await parked()
        publish(notifier, state, version=1, epoch=0)
        await node
        await notifier.client_turn()
        assert not any(client.done() for client in clients)
        notifier.close()
        ends = await asyncio.gather(*clients, return_exceptions=True)
        assert all(isinstance(end, Unavailable) for end in ends)

    asyncio.run(run())
