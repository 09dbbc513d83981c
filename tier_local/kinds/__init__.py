"""The kinds of task, one module each. `module.ModuleKind` is the base class for writing another.

Importing this package loads neither PyTorch nor a third party's code.
"""

from tier_local.kinds.registry import load_kind

__all__ = ["load_kind"]
