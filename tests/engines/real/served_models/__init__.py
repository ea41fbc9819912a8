"""Widely served models at their real dimensions, under vLLM's GPU build on the simulated CUDA."""
