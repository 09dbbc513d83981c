"""`python -m tier_global.cli`: the node's commands, as subprocesses of `collegium node start`."""

from tier_global.cli.main import app

if __name__ == "__main__":
    app()
