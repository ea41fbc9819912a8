"""A model loader for vLLM, which reads safetensors from a volume or snapshot.

    vllm serve holdfast://models/llama --load-format holdfast

vLLM calls `register` in each of its processes, through the entry point group
`vllm.general_plugins`. This module imports nothing of vLLM or PyTorch. See docs/guides/weights.md.
"""

import contextlib
import logging


def register() -> None:
    """Adds the load format `holdfast` to vLLM, and lets a model be named by a `holdfast://` URL.
    It also has the front end of an engine with the connector or the tier name media by contents.

    Other engines behave as before. A vLLM that lacks an interface which the loader
    needs starts without the load format, and logs a warning.
    """
    with contextlib.suppress(Exception):  # The connector and the tier repeat this, and raise.
        from holdfast.engines.vllm.patches import name_media_by_contents

        name_media_by_contents()
    try:
        from holdfast.engines.vllm.loader.plugin import install

        install()
    except Exception as error:  # The plugin must not break engines that do not use it.
        logging.getLogger("vllm.holdfast").warning(
            "the load format holdfast is not available in this version of vLLM: %r", error
        )
