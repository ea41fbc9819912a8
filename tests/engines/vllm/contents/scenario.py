"""The description of a model, of the engines that serve it, and of their requests."""

from dataclasses import dataclass, field

BLOCK = 16
LATENT = 0
"""In the place of a number of heads: a layer with MLA, which every rank holds whole."""
DRAFT_TOKENS = 3
RATIO = 4
"""Tokens that a compressor joins."""


@dataclass(frozen=True)
class Group:
    kind: str = "full"
    """full, window, chunk or state. Or one that vLLM does not cache: the "ring" of a compressor, or
    a window that it computes again after a hit, "replay"."""
    span: int = 0
    """Tokens of the window or chunk."""
    heads: tuple[int, ...] = (4,)
    """Of each layer, its KV heads on all ranks together."""
    block_tokens: int = BLOCK
    is_compressed: bool = False
    """Whether its KV is written only when RATIO tokens are complete."""


@dataclass(frozen=True)
class Model:
    groups: tuple[Group, ...] = (Group(),)
    lookahead: int = 0
    """If not 0, the last layer is a drafter whose KV depends on this many following tokens."""


_COMPRESSED = Group(heads=(LATENT, LATENT), block_tokens=2 * BLOCK, is_compressed=True)
DEEPSEEK_V4 = Model((_COMPRESSED, Group("window", 16, (LATENT,)), Group("window", 8, (LATENT,), 4)))
"""Compressed KV, a window, and the states of a compressor in a window of small blocks."""
DEEPSEEK_V41 = Model((_COMPRESSED, Group("ring", heads=(1,)), Group("replay", 32, (LATENT,))))


PREFILL = {"do_remote_decode": True, "do_remote_prefill": False, "remote_engine_id": None}
DECODE = {"do_remote_prefill": True}


@dataclass(frozen=True)
class Prompt:
    length: int
    branch: int = 10_000
    """From this position on, its tokens differ from those of prompts that branch elsewhere."""
    image: tuple[int, int] | None = None
    """The position and the content of an image."""
    outputs: int = 1
    arrives: int = 0
    """The number of forward passes before it arrives, unless the engine is idle sooner."""
    aborted: int | None = None
    """The number of steps with work for it after which it is aborted."""
    answered: int = 10_000
    """From this position on, it has the tokens that a prompt of that length generates."""
    parameters: dict | None = None
    """Its `kv_transfer_params`."""
    salt: str | None = None


@dataclass(frozen=True)
class Deployment:
    prompts: tuple[Prompt, ...] = ()
    role: str = "kv_both"
    ranks: int = 1
    context_ranks: int = 1
    interleave: int = 1
    shows_replicas: bool = True
    """Whether the model's modules say which ranks have the same head."""
    heads_outermost: bool = True
    prefix_caching: bool = True
    processor_cache: bool = True
    image_pixels: int | None = None
    """An option of the image processor, which changes KV and is not in vLLM's hashes."""
    overlaps_steps: bool = False
    """vLLM's asynchronous scheduling."""
    polls: bool = False
    """Whether workers report between steps, and with the output of an earlier step."""
    loads_max: int | None = None
    """With this limit, vLLM keeps a separate queue of the requests that may load."""
    step_tokens: int = 512
    is_tight: bool = False
    """Whether there are so few blocks that requests are preempted."""
    lost: frozenset[int] = frozenset()
    """Positions of the blocks that one rank finds evicted when it loads them."""
    settings: dict = field(default_factory=dict)
