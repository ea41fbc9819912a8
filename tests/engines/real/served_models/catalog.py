"""The models of the guide's table, each with a usual way to serve it.

`config` has what the published configuration sets beyond the defaults of its class in transformers,
as far as it affects the layers and their caches.
"""

from dataclasses import dataclass, field


@dataclass(frozen=True)
class ServedModel:
    name: str
    kind: str
    architecture: str
    model_type: str
    ranks: int
    config: dict = field(default_factory=dict)
    is_nested: bool = False
    """Whether `config` is the `text_config` of a multimodal model."""
    options: dict = field(default_factory=dict)
    """Of `vllm serve`."""
    top_config: dict = field(default_factory=dict)

    @property
    def flags(self):
        flags = [f"-tp {self.ranks}"]
        if dtype := self.options.get("kv_cache_dtype"):
            flags.append(f"{dtype} KV")
        if drafter := self.options.get("speculative_config"):
            flags.append(drafter["method"].upper())
        return ", ".join(flags)


def _sizes(layers, hidden, heads, kv_heads, **more):
    return {
        "num_hidden_layers": layers, "hidden_size": hidden, "num_attention_heads": heads,
        "num_key_value_heads": kv_heads, "max_position_embeddings": 131_072, **more,
    }  # fmt: skip


def _fp8(block=128, **more):
    return {"quantization_config": {
        "quant_method": "fp8", "activation_scheme": "dynamic", "weight_block_size": [block, block],
        **more,
    }}  # fmt: skip


def _yarn(factor, original):
    return {"rope_theta": 10_000, "rope_scaling": {
        "rope_type": "yarn", "factor": factor, "original_max_position_embeddings": original,
        "beta_fast": 32, "beta_slow": 1,
    }}  # fmt: skip


_MTP = {"speculative_config": {"method": "mtp", "num_speculative_tokens": 2}}
_FP8_KV = {"kv_cache_dtype": "fp8"}
_GATED_DELTA = {"mamba_ssm_dtype": "float32", "mtp_num_hidden_layers": 1}
_DEEPSEEK = {
    "scoring_func": "sigmoid", "topk_method": "noaux_tc", "max_position_embeddings": 163_840,
    **_fp8(), **_yarn(40, 4096),
}  # fmt: skip
_DEEPSEEK_V4 = {
    "compress_ratios": [0, 0, *[4, 128] * 20, 4, 0], "num_hash_layers": 3, "expert_dtype": "fp4",
    "topk_method": "noaux_tc", **_fp8(scale_fmt="ue8m0"), **_yarn(16, 65_536),
}  # fmt: skip
_DEEPSEEK_V41 = _sizes(
    40, 5120, 64, 1, head_dim=512, qk_rope_head_dim=64, q_lora_rank=1280, o_lora_rank=1024,
    o_groups=8, vocab_size=129_280, moe_intermediate_size=2304, n_routed_experts=384,
    n_shared_experts=1, num_experts_per_tok=6, scoring_func="sqrtsoftplus", topk_method="noaux_tc",
    norm_topk_prob=True, routed_scaling_factor=1.5, hidden_act="silu", swiglu_limit=10.0,
    rms_norm_eps=1e-20, sliding_window=128, compress_ratios=[0, 0, *[2] * 18, *[1] * 20, 0, 0, 0],
    compress_rope_theta=160_000, kv_source_layer_ids=[2, 8, 14, 20],
    index_source_layer_ids=[2, 8, 14, *range(20, 40, 4)], index_n_heads=32, index_head_dim=128,
    index_topk=512, candidate_source_layer_id=20, candidate_topk_blocks=2048,
    candidate_block_size=8, hc_mult=4, hc_sinkhorn_iters=20, hc_eps=1e-6,
    engram_layer_ids=[], **_yarn(16, 65_536),
)  # fmt: skip
_BEHIND_THREE = [0] * 3 + [1] * 57
_MINIMAX_M3 = {"sparse_attention_config": {
    "use_sparse_attention": True, "sparse_attention_freq": _BEHIND_THREE, "sparse_block_size": 128,
    "sparse_disable_index_value": _BEHIND_THREE, "sparse_index_dim": 128, "sparse_init_block": 0,
    "sparse_local_block": 1, "sparse_num_index_heads": 4, "sparse_score_type": "max",
    "sparse_topk_blocks": 16,
}}  # fmt: skip
_GEMMA_4 = _sizes(
    30, 2816, 16, 8, global_head_dim=512, num_global_key_value_heads=2, attention_k_eq_v=True,
    sliding_window=1024, hidden_size_per_layer_input=0, enable_moe_block=True, num_experts=128,
    top_k_experts=8, moe_intermediate_size=704, intermediate_size=2112,
)  # fmt: skip
_NEMOTRON_3 = _sizes(
    52, 2688, 32, 2, hybrid_override_pattern="MEMEM*E" * 5 + "MEMEMEM*EMEMEMEME",
    mamba_num_heads=64, intermediate_size=1856, moe_intermediate_size=1856, n_routed_experts=128,
    moe_shared_expert_intermediate_size=3712, num_experts_per_tok=6,
)  # fmt: skip
_FULL_LAYERS = [*range(4, 93, 4), 93]
_KIMI_K3 = _sizes(
    93, 7168, 96, 96, model_type="kimi_linear", architectures=["KimiLinearForCausalLM"],
    q_lora_rank=1536, kv_lora_rank=512, qk_nope_head_dim=128, qk_rope_head_dim=64, v_head_dim=128,
    mla_use_nope=True, mla_use_output_gate=True, attn_res_block_size=12, first_k_dense_replace=1,
    intermediate_size=33_792, num_experts=896, num_experts_per_token=16, num_shared_experts=2,
    moe_intermediate_size=3072, routed_expert_hidden_size=3584, latent_moe_use_norm=True,
    linear_attn_config={
        "full_attn_layers": _FULL_LAYERS, "num_heads": 96, "head_dim": 128,
        "kda_layers": [it for it in range(1, 94) if it not in _FULL_LAYERS],
        "short_conv_kernel_size": 4, "use_full_rank_gate": True, "gate_lower_bound": -5.0,
    },
)  # fmt: skip

CATALOG = (
    ServedModel("Llama 3.1 8B", "dense", "LlamaForCausalLM", "llama", 1, _sizes(32, 4096, 32, 8)),
    ServedModel("Llama 3.3 70B", "dense", "LlamaForCausalLM", "llama", 4, _sizes(80, 8192, 64, 8)),
    ServedModel("Qwen3-32B", "dense", "Qwen3ForCausalLM", "qwen3", 1, _sizes(64, 5120, 64, 8)),
    ServedModel(
        "Qwen3-235B-A22B", "MoE", "Qwen3MoeForCausalLM", "qwen3_moe", 8,
        _sizes(94, 4096, 64, 4, head_dim=128, moe_intermediate_size=1536, num_experts=128),
    ),
    ServedModel(
        "MiniMax-M2.7", "MoE", "MiniMaxM2ForCausalLM", "minimax_m2", 4,
        {"rotary_dim": 64, "scoring_func": "sigmoid", "use_routing_bias": True, **_fp8()},
    ),
    ServedModel(
        "DeepSeek-R1", "MoE, MLA", "DeepseekV3ForCausalLM", "deepseek_v3", 8, _DEEPSEEK,
        options=_MTP,
    ),
    ServedModel(
        "DeepSeek-V3.2", "MoE, MLA, indexer", "DeepseekV32ForCausalLM", "deepseek_v32", 8,
        _DEEPSEEK, options=_FP8_KV,
    ),
    ServedModel(
        "GLM-5.2", "MoE, MLA, indexer", "GlmMoeDsaForCausalLM", "glm_moe_dsa", 8,
        {"index_topk_freq": 4, "index_skip_topk_offset": 3, "scoring_func": "sigmoid",
         "topk_method": "noaux_tc", **_fp8()},
    ),
    ServedModel(
        "DeepSeek-V4-Flash", "MoE, compressed, window, indexer", "DeepseekV4ForCausalLM",
        "deepseek_v4", 4, _DEEPSEEK_V4, options=_FP8_KV,
    ),
    ServedModel(
        "DeepSeek-V4.1-Flash", "MoE, compressed, replayed window, indexer, multimodal",
        "DeepseekV41ForCausalLM", "deepseek_v41", 8, _DEEPSEEK_V41, is_nested=True,
        options=_FP8_KV, top_config=_fp8(32, scale_fmt="ue8m0", expert_dtype="fp4"),
    ),
    ServedModel(
        "MiniMax-M3", "MoE, indexer, multimodal", "MiniMaxM3SparseForConditionalGeneration",
        "minimax_m3_vl", 8, _MINIMAX_M3, is_nested=True,
    ),
    ServedModel("gpt-oss-120b", "MoE, window", "GptOssForCausalLM", "gpt_oss", 2),
    ServedModel(
        "Gemma 4 26B-A4B", "MoE, window, multimodal", "Gemma4ForConditionalGeneration", "gemma4", 1,
        _GEMMA_4, is_nested=True, top_config={"vision_config": {}},
    ),
    ServedModel(
        "Llama 4 Scout", "MoE, chunked, multimodal", "Llama4ForConditionalGeneration", "llama4", 8,
        is_nested=True,
    ),
    ServedModel(
        "Qwen3-VL-8B", "dense, multimodal", "Qwen3VLForConditionalGeneration", "qwen3_vl", 1,
        _sizes(36, 4096, 32, 8, rope_parameters={
            "rope_type": "default", "rope_theta": 5e6, "mrope_section": [24, 20, 20],
        }),
        is_nested=True,
    ),
    ServedModel(
        "Qwen3.5-9B", "hybrid, multimodal", "Qwen3_5ForConditionalGeneration", "qwen3_5", 1,
        _GATED_DELTA, is_nested=True,
    ),
    ServedModel(
        "Qwen3.5-27B", "hybrid, multimodal", "Qwen3_5ForConditionalGeneration", "qwen3_5", 1,
        _sizes(64, 5120, 24, 4, linear_num_value_heads=48, **_GATED_DELTA), is_nested=True,
        options=_MTP,
    ),
    ServedModel(
        "Qwen3.5-397B-A17B", "MoE, hybrid, multimodal", "Qwen3_5MoeForConditionalGeneration",
        "qwen3_5_moe", 8,
        _sizes(60, 4096, 32, 2, linear_num_value_heads=64, num_experts=512, **_GATED_DELTA,
               moe_intermediate_size=1024, shared_expert_intermediate_size=1024),
        is_nested=True, options=_MTP,
    ),
    ServedModel(
        "Nemotron 3 Nano", "MoE, hybrid", "NemotronHForCausalLM", "nemotron_h", 1, _NEMOTRON_3
    ),
    ServedModel(
        "Kimi K3", "MoE, MLA, hybrid, multimodal", "KimiK3ForConditionalGeneration", "kimi_k3", 16,
        _KIMI_K3, is_nested=True,
    ),
)  # fmt: skip
