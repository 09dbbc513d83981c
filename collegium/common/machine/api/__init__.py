"""The common part of a hospital's and a node's REST API: tokens, audit log, jobs and health."""
