"""Privacy mechanisms that read no files and keep no state: noise, accounting, masking and attacks.

`training.dp_sgd` and `site` apply them, and `site.policy` keeps the budget.
"""
