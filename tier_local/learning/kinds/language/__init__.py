"""The kinds `chat`, `choices` and `text`, which fine-tune a causal language model. Start at `kind`."""
