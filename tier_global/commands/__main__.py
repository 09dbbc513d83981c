"""``python -m tier_global.commands``: the node's commands, as its own processes start them."""

from tier_global.commands.cli import app

if __name__ == "__main__":
    app()
