"""``python -m tier_global.cli``: the node's commands, as its own processes start them."""

from tier_global.cli.main import app

if __name__ == "__main__":
    app()
