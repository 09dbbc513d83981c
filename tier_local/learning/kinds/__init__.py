"""The interface of a kind of task, and the kind for causal language models.

`module.ModuleKind` is the base class for other kinds, such as those in `tier_local.extras.kinds`.
Importing this package loads neither PyTorch nor a third party's code.
"""

from tier_local.learning.kinds.registry import load_kind

__all__ = ["load_kind"]
