"""A simulated CUDA with two GPUs, on which the real CuPy and PyTorch run (docs/guides/gpu.md)."""
