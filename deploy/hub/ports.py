"""Whether a port of this machine can be had."""

import errno
import socket


def is_port_in_use(address: tuple[str, int]) -> bool:
    """Whether something listens there. Raises OSError where this process could not listen anyway."""
    try:
        family = socket.AF_INET6 if ":" in address[0] else socket.AF_INET
        socket.create_server(address, family=family).close()
    except OSError as error:
        if error.errno == errno.EADDRINUSE:
            return True
        message = f"{error.strerror}; change it in hub.toml, or be root for a port below 1024"
        raise OSError(error.errno, message, f"port {address[1]} of {address[0]}") from error
    return False
