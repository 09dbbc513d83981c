"""What all commands share: output, errors, exit codes and common options."""
