"""Creates the TCP sockets of a sandbox that has only a loopback network.

seccomp passes each of the sandbox's ``socket`` calls to this process (seccomp_unotify(2)). It returns a
socket that is bound to the loopback interface, which only CAP_NET_RAW can undo. Unlike a network namespace,
this needs no privilege. If this process dies, the sandbox gets no more sockets, and its first process is
killed.

``sandbox`` runs this file as a script, so it imports only the standard library.
"""

import fcntl
import os
import select
import socket
import struct
import sys
from contextlib import suppress

_IP_LOCAL_PORT_RANGE = 51
# From linux/seccomp.h.
_RECEIVE, _SEND, _ADD_FD = 0xC0502100, 0xC0182101, 0x40182103
_ADD_FD_AND_RETURN = 2
_NOTIFICATION = struct.Struct("Q24x6Q")
"""The request's id and the system call's arguments."""


def create_socket(ports: range, flags: int = 0) -> socket.socket:
    """Return an IPv4 TCP socket whose own port the kernel will pick from ``ports``."""
    created = socket.socket(socket.AF_INET, socket.SOCK_STREAM | flags)
    # Linux has this option since 6.3, so it exists wherever Landlock restricts ports.
    with suppress(OSError):
        created.setsockopt(socket.IPPROTO_IP, _IP_LOCAL_PORT_RANGE, struct.pack("HH", ports[0], ports[-1]))
    return created


def _serve(notifications: int, ports: range) -> None:
    """Answer requests until the last process of the sandbox has ended."""
    poll = select.poll()
    poll.register(notifications, select.POLLIN)
    while not poll.poll()[0][1] & select.POLLHUP:
        # ENOENT: the caller was killed or interrupted meanwhile.
        with suppress(FileNotFoundError):
            fcntl.ioctl(notifications, _RECEIVE, notification := bytearray(_NOTIFICATION.size))
            request, _, flags, *_ = _NOTIFICATION.unpack(notification)
            try:
                with create_socket(ports, flags & socket.SOCK_NONBLOCK) as created:
                    created.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b"lo")
                    reply = request, _ADD_FD_AND_RETURN, created.fileno(), 0, flags & socket.SOCK_CLOEXEC
                    fcntl.ioctl(notifications, _ADD_FD, bytearray(struct.pack("Q4I", *reply)))
            except OSError as error:
                fcntl.ioctl(notifications, _SEND, struct.pack("QqiI", request, 0, -(error.errno or 1), 0))


if __name__ == "__main__":
    # Detach, so that the sandboxed program does not find a child that it never started.
    if os.fork() == 0:
        for descriptor in socket.recv_fds(socket.socket(fileno=0), 1, 1)[1]:
            _serve(descriptor, range(*map(int, sys.argv[1:])))
