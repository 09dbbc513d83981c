"""Training and evaluation of adapters on one machine, independent of NVFlare and of the kind of task.

`learner` is the training loop, and `task_model` the interface through which it sees a model.
"""
