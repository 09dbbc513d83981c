"""A hospital's policy and what it keeps: approvals, egress log, consent ledger and budgets.

Start with `schema`, the policy file. `tier_local.site.permit` applies it to requests.
"""
