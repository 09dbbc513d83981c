"""A hospital's policy: schema, enforcement, egress log, consent and differential privacy.

Start with `schema` (the policy file) and `enforcer` (where it is applied).
"""
