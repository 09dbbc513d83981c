"""Worker processes that train and evaluate for a site: on several GPUs, on other machines, or under Slurm.

The site's process keeps the policy, the records and the egress log. Its `remote_learner` forwards calls to a
`group` of workers. The `launcher` starts one `agent` per machine, which starts that machine's `rank`
processes in a sandbox. These connect back to the site over `tier_local.common.wire`.
"""
