"""Shared parts of the commands: output, errors, exit codes and common options."""
