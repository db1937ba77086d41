"""A tiny model and data set for the guides' recipes, and a callback that records each step and injects faults."""

import os
import signal

import torch
import transformers
from orders import carry_out, record, take

__all__ = ["make_dataset", "make_model", "make_prompts"]  # for long-runs.md and post-training.md in docs/how-to


def make_model():
    torch.manual_seed(0)
    config = transformers.LlamaConfig(
        vocab_size=32, hidden_size=8, intermediate_size=16, num_hidden_layers=1, num_attention_heads=2
    )
    return transformers.LlamaForCausalLM(config)


def make_dataset():
    rows = torch.randint(32, (400, 8), generator=torch.Generator().manual_seed(0))
    return [{"input_ids": row, "labels": row} for row in rows]


def make_prompts():
    import datasets  # Only the environment with TRL has this package.

    return datasets.Dataset.from_dict({"prompt": [f"{a} plus {b}" for a in range(5) for b in range(5)]})


class Faults(transformers.TrainerCallback):
    def on_step_begin(self, args, state, control, model, optimizer, **kwargs):
        if state.is_world_process_zero:
            record(state.global_step, model, optimizer)
            carry_out(state.global_step, model)


def save_state_or_die(state, path, save=transformers.TrainerState.save_to_json):
    if take(state.global_step, "cut"):
        open(path, "w").close()
        os.kill(os.getpid(), signal.SIGKILL)
    save(state, path)


transformers.trainer.DEFAULT_CALLBACKS.append(Faults)
transformers.TrainerState.save_to_json = save_state_or_die
