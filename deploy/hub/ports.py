"""TCP port availability."""

import errno
import socket


def is_port_in_use(address: tuple[str, int]) -> bool:
    """Return whether another socket is bound to the host and port.

    Raises:
        OSError: This process cannot bind to it for another reason, such as a privileged port.
    """
    try:
        family = socket.AF_INET6 if ":" in address[0] else socket.AF_INET
        socket.create_server(address, family=family).close()
    except OSError as error:
        if error.errno == errno.EADDRINUSE:
            return True
        message = f"{error.strerror}; change it in hub.toml, or run as root for a port below 1024"
        raise OSError(error.errno, message, f"port {address[1]} of {address[0]}") from error
    return False
