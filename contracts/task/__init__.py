"""The task spec: which model is fine-tuned, on what data, and how updates are aggregated.

Each section has its own module, and ``spec`` combines them. See ``docs/reference/task-spec.md``.
"""

from contracts.task.spec import MAX_SPEC_BYTES, TaskSpec

__all__ = ["MAX_SPEC_BYTES", "TaskSpec"]
