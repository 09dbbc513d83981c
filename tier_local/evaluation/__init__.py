"""Local evaluation of trained adapters against the base model, independent of NVFlare.

`comparison` runs the models, `evaluation` builds the report, and `chat` is for interactive use.
"""
