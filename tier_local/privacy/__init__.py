"""Privacy mechanisms that read no files and keep no state: noise, accounting, masking and attacks.

`training.dp_sgd` and `job` apply them, and `policy` keeps the budget.
"""
