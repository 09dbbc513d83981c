"""Everything that happens on one machine: data, base models, training, evaluation and drafting a task.

Nothing here knows of sites, servers or NVFlare. To follow LoRA on a language model, read `tasks.drafting`,
`kinds.language.kind`, `training.learner` and `run`, in that order.
"""

import logging

# When PEFT imports it on a recent CPU, bitsandbytes advises a package that would download code from the Hub.
logging.getLogger("bitsandbytes.backends.cpu.ops").addFilter(
    lambda record: "kernels-community" not in record.getMessage()
)
