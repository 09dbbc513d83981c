"""The trainers with which the benchmark `speed` compares Collegium's.

All get Collegium's LoRA, batch size and records. That replaces the examples' own ranks, their dropout and
their limits on the length. Each epoch repeats the batches of the first, so no rival is timed while a kernel
is tuned for a new shape.

Shapes: B records, T tokens, H heads, D a head's width, N target tokens.
"""

import inspect
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import nullcontext, redirect_stdout
from importlib.util import find_spec
from typing import Any

import datasets
import opacus
import peft
import torch
import transformers
from opacus.optimizers import DPOptimizer, DPOptimizerFastGradientClipping
from opacus.utils.fast_gradient_clipping_utils import DPTensorFastGradientClipping
from peft.helpers import disable_input_dtype_casting
from torch import Tensor
from torch.nn.attention import varlen
from torch.nn.utils.rnn import pad_sequence
from trl import SFTConfig, SFTTrainer

from tests.bench._speed_workload import ALPHA, BATCH_SIZE, RANK, Clock, Result, Workload
from tier_local.learning.kinds.language.encoding import Example

_NVFLARE_MICRO_BATCH_SIZE = 4
_OPACUS_PASS_TOKENS = 8192
"""Enough to keep a GPU busy, and few enough for the sorted records of a pass to need little padding."""
_VARLEN_OPTIONS: dict[str, Any] = {"window_size": (-1, 0)}
if "enable_gqa" in inspect.signature(varlen.varlen_attn).parameters:
    _VARLEN_OPTIONS["enable_gqa"] = True


def train_as_nvflare(workload: Workload) -> Result:
    """Train with the settings of `examples/advanced/llm_hf/client.py` in NVIDIA/NVFlare."""
    clock = Clock(workload, workload.build_examples(workload.records))
    _run_trl(
        workload,
        clock,
        _load_model(workload),
        per_device_train_batch_size=_NVFLARE_MICRO_BATCH_SIZE,
        gradient_accumulation_steps=BATCH_SIZE // _NVFLARE_MICRO_BATCH_SIZE,
        gradient_checkpointing=True,
        gradient_checkpointing_kwargs={"use_reentrant": False},
        optim="adamw_torch",
        max_grad_norm=0.3,
        dataloader_pin_memory=False,
    )
    return clock.summarize(f"TRL as in NVFlare's llm_hf: {workload.precision}, checkpointing, 4 × 4 records")


def train_as_flowertune(workload: Workload) -> Result:
    """Train with the settings of `examples/flowertune-llm` and of the FlowerTune template in adap/flower.

    They multiply in float32, the default of `BitsAndBytesConfig`. This uses bfloat16, which is faster.
    """
    clock = Clock(workload, workload.build_examples(workload.records))
    quantization = transformers.BitsAndBytesConfig(load_in_4bit=True, bnb_4bit_compute_dtype=torch.bfloat16)
    model = peft.prepare_model_for_kbit_training(_load_model(workload, quantization_config=quantization))
    _run_trl(workload, clock, model, per_device_train_batch_size=BATCH_SIZE, gradient_checkpointing=True)
    return clock.summarize("TRL as in FlowerTune: 4 bits, checkpointing, 16 records in a pass")


def train_without_padding(workload: Workload, *, uses_liger: bool) -> Result:
    """Train with TRL's fastest settings. Its own fused loss replaces Liger's."""
    clock = Clock(workload, workload.build_examples(workload.records))
    transformers.AttentionInterface.register("varlen", _attend_within_records)
    attention = "flash_attention_2" if find_spec("flash_attn") else "varlen"
    _run_trl(
        workload,
        clock,
        _load_model(workload, attn_implementation=attention),
        casts_inputs=False,
        per_device_train_batch_size=BATCH_SIZE,
        gradient_checkpointing=False,
        padding_free=True,
        use_liger_kernel=uses_liger,
        logging_nan_inf_filter=False,
    )
    kernels = "Liger" if uses_liger else "no Liger"
    return clock.summarize(f"TRL without checkpointing and padding: {kernels}, attention by {attention}")


def train_with_opacus(workload: Workload, *, uses_ghost_clipping: bool) -> Result:
    """Take DP-SGD steps on records that are sorted by length, in the largest passes that fit."""
    examples = sorted(workload.build_examples(workload.patients), key=lambda each: -each.length)
    clock, max_tokens = Clock(workload, examples), _OPACUS_PASS_TOKENS
    while True:
        try:
            _run_opacus(workload, clock, list(_collate(examples, max_tokens)), uses_ghost_clipping)
            break
        except torch.OutOfMemoryError:
            if (max_tokens := max_tokens // 2) < examples[0].length:
                raise
    mode = "ghost clipping" if uses_ghost_clipping else "hooks"
    return clock.summarize(f"Opacus with {mode}, sorted passes of {max_tokens} tokens, no checkpointing")


def _load_model(workload: Workload, **options: Any) -> transformers.PreTrainedModel:
    return transformers.AutoModelForCausalLM.from_pretrained(
        workload.folder, dtype=workload.precision, device_map={"": workload.device}, **options
    )


def _add_lora(model: transformers.PreTrainedModel) -> peft.PeftModel:
    config = peft.LoraConfig(task_type="CAUSAL_LM", r=RANK, lora_alpha=ALPHA, target_modules="all-linear")
    return peft.get_peft_model(model, config)


def _run_trl(
    workload: Workload, clock: Clock, model: Any, *, casts_inputs: bool = True, **settings: Any
) -> None:
    """Run `SFTTrainer` until the clock has enough. Under autocast, PEFT's casts to float32 are needless."""

    class Timer(transformers.TrainerCallback):
        def on_train_begin(self, *_: object, **__: object) -> None:
            clock.start()

        def on_epoch_end(self, _args: object, _state: object, control: Any, **_: object) -> None:
            control.should_training_stop = clock.end_epoch()

    tokenizer = transformers.AutoTokenizer.from_pretrained(workload.folder)
    tokenizer.pad_token = tokenizer.eos_token
    rows = [each.to_json() for each in workload.build_examples(workload.records)]
    model = _add_lora(model)
    with (
        tempfile.TemporaryDirectory() as output_folder,
        redirect_stdout(None),
        nullcontext() if casts_inputs else disable_input_dtype_casting(model),
    ):
        config = SFTConfig(
            output_folder,
            num_train_epochs=1000,
            learning_rate=1e-4,
            bf16=workload.precision == "bfloat16",
            use_cpu=not workload.is_on_gpu,
            train_sampling_strategy="sequential",
            max_length=None,
            dataset_kwargs={"skip_prepare_dataset": True},
            save_strategy="no",
            report_to="none",
            disable_tqdm=True,
            **settings,
        )
        dataset = datasets.Dataset.from_list(rows)
        SFTTrainer(
            model, config, train_dataset=dataset, processing_class=tokenizer, callbacks=[Timer]
        ).train()


def _attend_within_records(
    _module: object,
    query_1HTD: Tensor,
    key_1HTD: Tensor,
    value_1HTD: Tensor,
    _mask: None,
    *,
    scaling: float,
    cu_seq_lens_q: Tensor,
    max_length_q: int,
    **_: object,
) -> tuple[Tensor, None]:
    """Compute causal attention with PyTorch's variable-length flash attention, from TRL's boundaries."""
    inputs_THD = (each.squeeze(0).transpose(0, 1) for each in (query_1HTD, key_1HTD, value_1HTD))
    bounds = cu_seq_lens_q, cu_seq_lens_q, max_length_q, max_length_q
    return varlen.varlen_attn(*inputs_THD, *bounds, scale=scaling, **_VARLEN_OPTIONS).unsqueeze(0), None


def _collate(examples: Sequence[Example], max_tokens: int) -> Iterator[tuple[Tensor, ...]]:
    """Yield each pass's token ids `(B, T)`, and the rows, positions, ids and weights of its targets `(N,)`.

    The examples are sorted, longest first. They are padded on the right, so attention needs no mask.
    """
    while examples:
        size = max_tokens // examples[0].length
        part, examples = examples[:size], examples[size:]
        ids_BT = pad_sequence([torch.from_numpy(each.input_ids).long() for each in part], batch_first=True)
        mask_BT = pad_sequence([torch.from_numpy(each.loss_mask) for each in part], batch_first=True)
        rows_N, positions_N = mask_BT.nonzero(as_tuple=True)
        yield ids_BT, rows_N, positions_N - 1, ids_BT[mask_BT], 1 / mask_BT.sum(1)[rows_N]


def _run_opacus(
    workload: Workload, clock: Clock, passes: Sequence[tuple[Tensor, ...]], uses_ghost_clipping: bool
) -> None:
    """Take steps until the clock has enough. The head runs only at target positions."""
    base = _load_model(workload)
    model, device = _add_lora(base).train(), torch.device(workload.device)
    adam = torch.optim.AdamW([each for each in model.parameters() if each.requires_grad], 1e-4, fused=True)
    options = {"max_grad_norm": 0.1, "loss_reduction": "sum"}
    if uses_ghost_clipping:
        module = opacus.GradSampleModuleFastGradientClipping(model, **options)
    else:
        module = opacus.GradSampleModule(model, loss_reduction="sum")
    optimizer_class = DPOptimizerFastGradientClipping if uses_ghost_clipping else DPOptimizer
    optimizer = optimizer_class(adam, noise_multiplier=1, expected_batch_size=workload.patients, **options)
    autocast = torch.autocast(device.type, torch.bfloat16, enabled=workload.precision == "bfloat16")

    def take_pass(ids_BT: Tensor, rows_N: Tensor, at_N: Tensor, targets_N: Tensor, weights_N: Tensor) -> None:
        with autocast:
            logits = base.lm_head(base.model(ids_BT, use_cache=False).last_hidden_state[rows_N, at_N])
            losses_N = torch.nn.functional.cross_entropy(logits, targets_N, reduction="none") * weights_N
        del logits
        losses_B = losses_N.new_zeros(len(ids_BT)).index_add(0, rows_N, losses_N)
        if uses_ghost_clipping:
            DPTensorFastGradientClipping(module, optimizer, losses_B, "sum").backward()
        else:
            losses_B.sum().backward()

    clock.start()
    with disable_input_dtype_casting(model):
        while True:
            for number, tensors in enumerate(passes, 1):
                take_pass(*(each.to(device, non_blocking=True) for each in tensors))
                optimizer.signal_skip_step(number < len(passes))
                optimizer.step()
                optimizer.zero_grad(set_to_none=True)
            if clock.end_epoch():
                return
