"""Sentence embeddings on the CPU, for the demo and the vector benchmark. Needs the extra `demo`."""

from __future__ import annotations

import os
from collections.abc import Sequence

import numpy as np
from huggingface_hub import hf_hub_download, try_to_load_from_cache
from numpy.typing import NDArray
from tokenizers import Padding, Tokenizer, Truncation

MODEL = "Xenova/all-MiniLM-L6-v2"
DIMENSION = 384
_TOKENS_MAX = 256
_BATCH_TEXTS = 32


def _model_file(name: str) -> str:
    cached = try_to_load_from_cache(MODEL, name)
    return cached if isinstance(cached, str) else str(hf_hub_download(MODEL, name))


class Embedder:
    """The model, which is downloaded (23 MB) at first use. It runs on `threads` threads."""

    def __init__(self, threads: int = 1) -> None:
        os.environ["ORT_DISABLE_TELEMETRY"] = "1"  # It only takes effect before the import.
        import onnxruntime

        tokenizer = Tokenizer.from_file(_model_file("tokenizer.json"))
        tokenizer.truncation, tokenizer.padding = Truncation(_TOKENS_MAX), Padding()
        self._tokenizer = tokenizer.compile()
        options = onnxruntime.SessionOptions()
        options.intra_op_num_threads = threads
        self._model = onnxruntime.InferenceSession(
            _model_file("onnx/model_quantized.onnx"), options, ["CPUExecutionProvider"]
        )

    def embed(self, texts: Sequence[str]) -> NDArray[np.float32]:
        """Returns one vector of length 1 for each text."""
        vectors = np.empty((len(texts), DIMENSION), np.float32)
        # Texts of similar length need little padding.
        order = np.argsort([len(self._tokenizer.encode(text).ids) for text in texts], kind="stable")
        for start in range(0, len(texts), _BATCH_TEXTS):
            rows = order[start : start + _BATCH_TEXTS]
            encoded = self._tokenizer.encode_batch([texts[row] for row in rows.tolist()])
            ids = np.array([each.ids for each in encoded], np.int64)
            mask = np.array([each.attention_mask for each in encoded], np.int64)
            inputs = {"input_ids": ids, "attention_mask": mask, "token_type_ids": 0 * ids}
            sums = (self._model.run(None, inputs)[0] * mask[:, :, None]).sum(axis=1)
            vectors[rows] = sums / np.linalg.norm(sums, axis=1, keepdims=True)
        return vectors
