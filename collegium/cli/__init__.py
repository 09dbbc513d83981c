"""The `collegium` command: subcommand loading, output and exit codes."""
