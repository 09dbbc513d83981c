"""The built-in kinds of task other than causal language models, one module each."""
