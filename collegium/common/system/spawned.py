"""The program of an `isolation.Spawn`. Its stdin is the connection, and its first argument the parent's PID.

Not part of `isolation`, whose exception class would then exist twice: also in `__main__`.
"""

import os
import socket
import sys

from collegium.common.system.isolation import serve

if __name__ == "__main__":
    connection = socket.socket(fileno=os.dup(0))
    # A subprocess must neither read calls, nor keep the connection open after this process has died.
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    serve(connection, int(sys.argv[1]), None)
