"""Traffic of a KV cache whose hit rate curve is known."""

from holdfast.local_cluster.waiting import wait_for

BLOCK_BYTES = 4096
_PROMPT_BLOCKS = 64


def loop_over(cluster, space, blocks, times):
    """Serves the same prompts several times, as an engine does. Returns the tenant's report once
    it has that traffic."""
    keys = [b"%d" % number for number in range(blocks)]
    with space.allocate(_PROMPT_BLOCKS * space.block_bytes) as region:
        for first in times * list(range(0, blocks, _PROMPT_BLOCKS)):
            prompt = keys[first : first + _PROMPT_BLOCKS]
            if found := space.match(prompt, deadline=60):
                space.get(prompt[:found], region.blocks(indices=range(found)))
            if rest := prompt[found:]:
                space.put(rest, region.blocks(indices=range(len(rest))), found)

    def complete():
        report = cluster.cache_report()
        traffic = report.spaces[space.name]
        return traffic.read_blocks + traffic.stored_blocks >= 0.97 * blocks * times and report

    return wait_for("the report of the traffic", complete, 90)
