"""A plugin's task kind, which runs in a sandboxed process of its own (ADR 0111).

`kind` is its stand-in in the caller's process, which keeps the records, the optimizer, and the sampling,
clipping and noise of DP-SGD. It sends each call over a `channel` to the sandboxed `server`.
"""
