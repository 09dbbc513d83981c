"""The hub's `collegium` subcommands.

Heavy dependencies are imported inside the commands, so that API clients work without the `hub` extra.
"""
