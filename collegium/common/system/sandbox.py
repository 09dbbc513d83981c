"""A Linux process sandbox built on Landlock, seccomp and capabilities (``docs/explanation/sandboxing.md``).

Run ``python -m collegium.common.system.sandbox --read FOLDER --write FOLDER -- COMMAND ...``, or build that
command line with ``Sandbox(read=..., write=...).command([...])``. The restrictions apply to all descendants:

* Landlock blocks files other than the listed and the system's shared ones, and TCP ports other than the
  listed ones. It also blocks tracing, signalling or reading the memory and environment of outside processes.
* ``no_new_privs`` blocks privilege escalation through programs such as sudo.
* seccomp blocks Unix sockets (through which container runtimes, systemd and databases take commands) and the
  kernel's keyrings (which may hold tickets and passwords). A GPU's driver gets one type of Unix socket, and
  NCCL another; stream sockets stay blocked.
* A loopback-only sandbox gets its TCP sockets from ``socket_factory``, and no other IP sockets.
* A process that stays root loses most capabilities, and a private /proc hides other processes.

This file is run as a script for a fast start, so it imports only the standard library. Existing threads are
not restricted, which is why a process enters the sandbox right after it was started or forked.
"""

import argparse
import ctypes
import errno
import fcntl
import os
import platform
import pwd
import re
import signal
import socket
import stat
import struct
import subprocess
import sys
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

NO_SANDBOX_VARIABLE = "COLLEGIUM_NO_SANDBOX"
"""Environment variable; set it to 1 to allow running on a kernel that cannot set up the whole sandbox."""

_SYSTEM_READ_PATHS = (
    *("/usr", "/bin", "/sbin", "/lib", "/lib32", "/lib64", "/libx32", "/proc"),
    *("/sys/bus", "/sys/class", "/sys/devices", "/sys/fs/cgroup", "/sys/kernel/mm", "/sys/module"),
    *(
        "/etc/alternatives",
        "/etc/ca-certificates",
        "/etc/ld.so.cache",
        "/etc/ld.so.conf",
        "/etc/ld.so.conf.d",
    ),
    *(
        "/etc/gai.conf",
        "/etc/host.conf",
        "/etc/hosts",
        "/etc/nsswitch.conf",
        "/etc/protocols",
        "/etc/services",
    ),
    *(
        "/etc/group",
        "/etc/locale.alias",
        "/etc/localtime",
        "/etc/mime.types",
        "/etc/os-release",
        "/etc/passwd",
    ),
    *("/etc/timezone", "/etc/resolv.conf", "/run/NetworkManager/resolv.conf", "/run/systemd/resolve"),
    *("/etc/pki/ca-trust", "/etc/pki/tls/certs", "/etc/ssl/certs", "/etc/ssl/openssl.cnf"),
)
"""Readable in every sandbox: programs, libraries, name resolution and CA certificates, but no keys."""
_PACKAGES = ("collegium", "contracts", "deploy", "orchestrator", "tier_global", "tier_local")
"""Collegium's top-level packages. A nested sandbox cannot list the checkout to discover them."""
_DEVICES = ("/dev/full", "/dev/null", "/dev/random", "/dev/urandom", "/dev/zero")
_GPU_DEVICES = ("nvidia*", "dri/render*", "kfd")
_NCCL_READ_PATHS = ("/etc/nccl.conf", "/etc/libibverbs.d")

# From linux/landlock.h. _FILE_RIGHTS pairs each access right with the first ABI version that has it.
_EXECUTE, _WRITE_FILE, _READ_FILE, _READ_DIR, _REMOVE_DIR = (1 << bit for bit in range(5))
_REMOVE_AND_MAKE = 0b1_1111_1111 << 4
_MAKE_DEVICES = 1 << 6 | 1 << 11
_REFER, _TRUNCATE, _IOCTL_DEV = 1 << 13, 1 << 14, 1 << 15
_FILE_RIGHTS = ((1, 0x1FFF), (2, _REFER), (3, _TRUNCATE), (5, _IOCTL_DEV))
_RESOLVE_UNIX, _RESOLVE_UNIX_SINCE = 1 << 16, 9
_BIND_TCP, _CONNECT_TCP = 1, 2
_NETWORK_SINCE, _SCOPES_SINCE = 4, 6
_LOOPBACK_PORT_COUNT = 4096
_SCOPE_ABSTRACT_SOCKETS, _SCOPE_SIGNALS = 1, 2
_NON_DIRECTORY_RIGHTS = _EXECUTE | _WRITE_FILE | _READ_FILE | _TRUNCATE | _IOCTL_DEV
_READ = _EXECUTE | _READ_FILE | _READ_DIR
_WRITE = (_WRITE_FILE | _READ_FILE | _READ_DIR | _REMOVE_AND_MAKE | _REFER | _TRUNCATE) & ~_MAKE_DEVICES
_USE_DEVICE = _READ_FILE | _WRITE_FILE | _IOCTL_DEV
_CREATE_RULESET, _ADD_RULE, _RESTRICT_SELF = 444, 445, 446
_RULE_PATH, _RULE_PORT = 1, 2

_PR_SET_NO_NEW_PRIVS, _PR_SET_SECCOMP = 38, 22
_CLONE_NEWNS = 0x20000
_MS_SLAVE_RECURSIVE = 1 << 19 | 1 << 14
_CAPABILITY_VERSION = 0x20080522
_KEPT_CAPABILITIES = 1 << 1 | 1 << 10
"""CAP_DAC_OVERRIDE (Landlock still limits which files) and CAP_NET_BIND_SERVICE."""

# Per machine: the AUDIT_ARCH value and the syscall numbers of socket, socketpair, (add_key, request_key,
# keyctl) and (setpgid, setsid).
_SYSTEM_CALLS = {
    "x86_64": (0xC000003E, 41, 53, (248, 249, 250), (109, 112)),
    "aarch64": (0xC00000B7, 198, 199, (217, 218, 219), (154, 157)),
}
# Per machine: the syscall numbers of seccomp, and of sendto, sendmsg and sendmmsg.
_NETWORK_CALLS = {"x86_64": (317, (44, 46, 307)), "aarch64": (277, (206, 211, 269))}
# Per machine: the syscall numbers of the variants of chmod, chown, setxattr and removexattr.
_PERMISSION_CALLS = {
    "x86_64": (90, 91, 268, 452, 92, 93, 94, 260, 188, 189, 190, 463, 197, 198, 199, 466),
    "aarch64": (52, 53, 452, 54, 55, 5, 6, 7, 463, 14, 15, 16, 466),
}
_SKIP = 0x00050000
"""Returns 0 without making the call."""
_SEND_FLAGS_ARGUMENTS = (3, 2, 3)
_DENY, _NOTIFY, _ALLOW = 0x00050000 | errno.EACCES, 0x7FC00000, 0x7FFF0000
_SET_MODE_FILTER, _NEW_LISTENER = 1, 8
_SOCKET_FACTORY_SINCE_LINUX = (5, 14)
_IO_URING_SETUP = 425
"""The same on every machine. io_uring can open sockets without calling ``socket``."""
_X32_SYSCALL_BIT = 0x40000000
"""From this number on, x86_64 offers the same syscalls again (x32 ABI)."""
_SOCKET_FAMILIES = (2, 10, 16)
"""IPv4, IPv6 and netlink, which the C library uses to look up the machine's own addresses."""
_AF_UNIX, _SOCK_SEQPACKET = 1, 5
"""The socket that NVIDIA's driver listens on. It cannot connect to a stream or datagram socket."""
_SOCK_DGRAM = 2
"""The Unix socket through which NCCL's processes pass each other handles of GPU memory."""
_PAIR_TYPES, _TYPE_WITHOUT_FLAGS = (1, _SOCK_SEQPACKET), 0xF
"""SOCK_STREAM and SOCK_SEQPACKET pairs stay connected to each other; a datagram pair can send anywhere."""

_PREFIX = (sys.executable, "-I", "-S", __file__)
_LIBC = ctypes.CDLL(None, use_errno=True)


class SandboxError(Exception):
    """The sandbox cannot be set up as requested."""


@dataclass(frozen=True)
class Sandbox:
    """What a sandboxed process and its descendants may access, in addition to the system's shared files."""

    read: tuple[Path, ...] = ()
    """Readable files and folders; they must exist."""
    write: tuple[Path, ...] = ()
    """Readable and writable files and folders; they must exist."""
    keep_folders: tuple[Path, ...] = ()
    """Those of `write` in which no folder can be removed or renamed, except inside another of `write`."""
    connect_ports: tuple[int, ...] | None = None
    """The TCP ports it may connect to; it may then listen on none. None leaves TCP unrestricted."""
    loopback_only: bool = False
    """Whether its only network is TCP on this machine's `loopback_ports`. See the module `relay`."""
    unix_sockets: bool = False
    """Whether it may use Unix sockets of any type, at any path."""
    gpus: bool = False
    """Whether it may use the machine's GPUs, and create the SOCK_SEQPACKET socket that CUDA needs."""
    nccl: bool = False
    """Whether it may use what NCCL needs between GPUs: /dev/shm, Unix datagram sockets and InfiniBand."""
    isolated: bool = False
    """For other people's code: it gets no IP sockets, no new process group, and cannot change permissions."""
    user: str | None = None
    """The user to switch to; needs root."""

    def command(self, command: Sequence[str]) -> list[str]:
        """Return a command line that enters this sandbox and then execs ``command``, keeping the pid."""
        options = [f"--read={path}" for path in self.read] + [f"--write={path}" for path in self.write]
        options += [f"--keep-folders={path}" for path in self.keep_folders]
        if self.connect_ports is not None:
            options += ["--no-network", *(f"--connect={port}" for port in self.connect_ports)]
        options += ["--unix-sockets"] * self.unix_sockets + ["--gpus"] * self.gpus + ["--nccl"] * self.nccl
        options += ["--isolated"] * self.isolated + ["--loopback-only"] * self.loopback_only
        options += [f"--user={self.user}"] if self.user is not None else []
        return [*_PREFIX, *options, "--", *command]

    def fingerprint(self) -> object:
        """Return a value that changes if an allowed path is replaced or an allowed file is edited.

        Landlock allows the file that a path named when the sandbox was entered, and not its replacement.
        """
        found = {path: path.stat() for path, _ in _allowed_paths(self) if path.exists()}
        return self, {
            path: (each.st_ino, stat.S_ISREG(each.st_mode) and each.st_mtime_ns)
            for path, each in found.items()
        }


def landlock_version() -> int:
    """Return the running kernel's Landlock ABI version, or 0 if it has no Landlock."""
    version: int = _LIBC.syscall(_CREATE_RULESET, None, ctypes.c_size_t(0), 1)
    return max(0, version)


def restricts_ports() -> bool:
    """Return whether this kernel's Landlock can restrict TCP ports."""
    return landlock_version() >= _NETWORK_SINCE


def loopback_ports() -> range:
    """Return the ports on which a loopback-only sandbox listens and connects.

    They are the last of the kernel's ephemeral ports, where no service has its usual address.
    """
    first, last = map(int, Path("/proc/sys/net/ipv4/ip_local_port_range").read_text().split())
    return range(first, last + 1)[-_LOOPBACK_PORT_COUNT if restricts_ports() else 0 :]


def has_only_loopback() -> bool:
    """Return whether this process is in a loopback-only sandbox."""
    with socket.socket() as probe:
        return probe.getsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, 16) == b"lo\0"


def describe_sandbox_support() -> tuple[bool, str]:
    """Return whether the kernel supports the sandbox, and a message that names any gaps."""
    version = landlock_version()
    if not version:
        return False, (
            "this kernel has no Landlock: the sandbox cannot restrict file access; "
            "use Linux 5.13 or later with 'landlock' in its lsm= list"
        )
    missing = [
        what
        for since, what in (
            (3, "file truncation"),
            (_NETWORK_SINCE, "TCP ports"),
            (_SCOPES_SINCE, "signals"),
        )
        if version < since
    ]
    not_covered = f"; this kernel does not restrict {', '.join(missing)}" if missing else ""
    return True, f"processes are sandboxed with Landlock {version}{not_covered}"


def require_sandbox_support() -> bool:
    """Return True if Landlock is available, and False if the operator has allowed running without it.

    Raises:
        SandboxError: It is unavailable, and ``COLLEGIUM_NO_SANDBOX`` is not 1.
    """
    is_supported, message = describe_sandbox_support()
    if not is_supported and os.environ.get(NO_SANDBOX_VARIABLE) != "1":
        raise SandboxError(f"{message}; or set {NO_SANDBOX_VARIABLE}=1 to run without it")
    return is_supported


def enter_sandbox(sandbox: Sandbox) -> None:
    """Restrict the calling thread, and everything it starts from now on, to ``sandbox``, irrevocably.

    Landlock limits files and TCP ports, seccomp blocks keyrings and (unless allowed) Unix sockets, and
    ``no_new_privs`` is set. Root also hides other processes, and switches to ``sandbox.user`` or drops most
    capabilities. On a kernel without Landlock, ``COLLEGIUM_NO_SANDBOX=1`` skips the file and port limits.

    Raises:
        SandboxError: Landlock is required but missing, or a step failed. The process may already have lost
            some privileges.
    """
    landlocked = require_sandbox_support()
    if os.geteuid() == 0:
        hide_other_processes()
    ruleset = _create_ruleset(sandbox, landlock_version()) if landlocked else None
    if sandbox.user is not None:
        _switch_user(sandbox.user)
    if os.geteuid() == 0:
        _drop_capabilities()
    _check_result("no_new_privs", _LIBC.prctl(_PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0))
    # Before Landlock, which then keeps the sandbox from tracing the factory.
    if sandbox.loopback_only and not sandbox.isolated and not has_only_loopback():
        _start_socket_factory()
    if ruleset is not None:
        _check_result("Landlock", _LIBC.syscall(_RESTRICT_SELF, ruleset, 0))
        os.close(ruleset)
    _install_seccomp_filters(sandbox)


def _create_ruleset(sandbox: Sandbox, version: int) -> int:
    """Build the Landlock ruleset and return its file descriptor."""
    files = sum(rights for since, rights in _FILE_RIGHTS if version >= since)
    if (sandbox.gpus or sandbox.nccl) and not sandbox.unix_sockets and version >= _RESOLVE_UNIX_SINCE:
        # No rule grants this right, so these types of socket reach no service outside the sandbox.
        files |= _RESOLVE_UNIX
    restrict_network = (sandbox.connect_ports is not None or sandbox.loopback_only) and restricts_ports()
    handled = [
        files,
        (_BIND_TCP | _CONNECT_TCP) * restrict_network,
        (_SCOPE_ABSTRACT_SOCKETS | _SCOPE_SIGNALS) * (version >= _SCOPES_SINCE),
    ]
    attributes = struct.pack("3Q", *handled)
    # An older kernel expects a shorter struct, but accepts this one if the extra fields are zero.
    ruleset = _check_result(
        "Landlock", _LIBC.syscall(_CREATE_RULESET, attributes, ctypes.c_size_t(len(attributes)), 0)
    )
    for path, rights in _allowed_paths(sandbox):
        _allow_path(ruleset, path, rights & files)
    if restrict_network:
        ports = dict.fromkeys(sandbox.connect_ports or (), _CONNECT_TCP)
        if sandbox.loopback_only:
            ports |= {0: _BIND_TCP} | dict.fromkeys(loopback_ports(), _BIND_TCP | _CONNECT_TCP)
        for port, rights in ports.items():
            rule = struct.pack("2Q", rights, port)
            _check_result(f"port {port}", _LIBC.syscall(_ADD_RULE, ruleset, _RULE_PORT, rule, 0))
    return ruleset


def _allowed_paths(sandbox: Sandbox) -> Iterator[tuple[Path, int]]:
    yield from _existing([*_SYSTEM_READ_PATHS, *interpreter_folders()], _READ)
    # See collegium.common.http.ca_bundle. Only a file is allowed, because a folder might contain keys.
    yield from _existing(filter(os.path.isfile, [os.environ.get("COLLEGIUM_CA_FILE", "")]), _READ)
    yield from _existing(_DEVICES, _USE_DEVICE)
    if sandbox.gpus:
        yield from ((path, _USE_DEVICE) for pattern in _GPU_DEVICES for path in Path("/dev").glob(pattern))
        # NVIDIA's driver fails unless it can write its thread names to /proc, which it opens with O_TRUNC.
        # Root is not allowed to, because it could then change kernel settings too.
        if os.geteuid() != 0 or sandbox.user is not None:
            yield Path("/proc"), _WRITE_FILE | _TRUNCATE
    if sandbox.nccl:
        yield from _existing(["/dev/shm"], _WRITE)
        yield from _existing(["/dev/infiniband"], _USE_DEVICE | _READ_DIR)
        yield from _existing(_NCCL_READ_PATHS, _READ)
    yield from ((path, _READ) for path in sandbox.read)
    for path in sandbox.write:
        yield path, _WRITE & ~_REMOVE_DIR if path in sandbox.keep_folders else _WRITE


def _existing(paths: Iterable[str | Path], rights: int) -> Iterator[tuple[Path, int]]:
    return ((Path(path), rights) for path in paths if os.path.exists(path))


def is_isolated() -> bool:
    """Return whether this process is in an ``isolated`` sandbox, the only one that denies it a TCP socket."""
    try:
        socket.socket().close()
    except PermissionError:
        return True
    return False


def interpreter_folders() -> list[Path]:
    """Return the folders of this Python, its libraries and Collegium's packages."""
    # Not sys.prefix: without ``site`` it does not name the virtual environment.
    environment = Path(sys.executable).parents[1]
    folders = [Path(sys.base_prefix), *([environment] if (environment / "pyvenv.cfg").exists() else [])]
    root = Path(__file__).resolve().parents[3]
    if not any(root.is_relative_to(folder) for folder in folders):
        # An editable install: allow only the packages, because the checkout may contain other files.
        folders += [root / name for name in _PACKAGES]
    return folders


def _allow_path(ruleset: int, path: Path, rights: int) -> None:
    try:
        descriptor = os.open(path, os.O_PATH | os.O_CLOEXEC)
    except OSError as error:
        raise SandboxError(f"{path}: {error.strerror}") from error
    try:
        if not os.path.isdir(path):
            rights &= _NON_DIRECTORY_RIGHTS
        rule = struct.pack("=Qi", rights, descriptor)
        _check_result(str(path), _LIBC.syscall(_ADD_RULE, ruleset, _RULE_PATH, rule, 0))
    finally:
        os.close(descriptor)


def hide_other_processes() -> None:
    """Mount a private /proc that shows only processes that the viewer may trace. Needs root.

    Does nothing where root cannot create a mount namespace, as in a container. Other processes' command lines
    then stay visible, as they are to every user.
    """
    if _LIBC.unshare(_CLONE_NEWNS) != 0:
        return
    _check_result("mounts", _LIBC.mount(None, b"/", None, ctypes.c_ulong(_MS_SLAVE_RECURSIVE), None))
    _LIBC.mount(b"proc", b"/proc", b"proc", ctypes.c_ulong(0), b"hidepid=ptraceable")


def _switch_user(user: str) -> None:
    try:
        entry = pwd.getpwnam(user)
        os.initgroups(user, entry.pw_gid)
        os.setresgid(entry.pw_gid, entry.pw_gid, entry.pw_gid)
        os.setresuid(entry.pw_uid, entry.pw_uid, entry.pw_uid)
    except KeyError:
        raise SandboxError(f"there is no user {user}") from None
    except PermissionError as error:
        raise SandboxError(f"only root can start a process as {user}") from error
    os.environ |= {"USER": user, "LOGNAME": user}


def _drop_capabilities() -> None:
    header = struct.pack("Ii", _CAPABILITY_VERSION, 0)
    held = ctypes.create_string_buffer(24)
    _check_result("capabilities", _LIBC.capget(header, held))
    kept = struct.unpack_from("I", held, 4)[0] & _KEPT_CAPABILITIES
    _check_result("capabilities", _LIBC.capset(header, struct.pack("6I", kept, kept, 0, 0, 0, 0)))


class _Argument(NamedTuple):
    """A condition of a seccomp filter: that a syscall's argument is among some values, or is not."""

    position: int
    values: tuple[int, ...]
    is_among: bool
    mask: int = 0xFFFFFFFF


def _match_family(*families: int, is_among: bool) -> _Argument:
    return _Argument(0, families, is_among)


def _match_other_type(*types: int) -> _Argument:
    return _Argument(1, types, is_among=False, mask=_TYPE_WITHOUT_FLAGS)


def _match_flag(position: int, flag: int) -> _Argument:
    return _Argument(position, (flag,), is_among=True, mask=flag)


def _start_socket_factory() -> None:
    """Make ``socket_factory`` create all further IPv4 sockets of this process and its descendants."""
    _, socket_call, *_ = _SYSTEM_CALLS[_require_machine()]
    seccomp_call, _ = _NETWORK_CALLS[_require_machine()]
    script, ports = Path(__file__).with_name("socket_factory.py"), loopback_ports()
    ours, theirs = socket.socketpair()
    try:
        with ours, theirs:
            if tuple(map(int, re.findall(r"\d+", platform.release())[:2])) < _SOCKET_FACTORY_SINCE_LINUX:
                raise SandboxError(f"this is Linux {platform.release()}")
            command = [sys.executable, "-I", "-S", str(script), str(ports.start), str(ports.stop)]
            environment = {name: os.environ[name] for name in os.environ.keys() & {"LD_LIBRARY_PATH"}}
            lifeline, held = os.pipe()
            subprocess.call(command, env=environment, stdin=theirs.fileno(), stdout=held, stderr=held)
            os.close(held)
            program = _build_filter(socket_call, [_match_family(socket.AF_INET, is_among=True)], _NOTIFY)
            result = _LIBC.syscall(seccomp_call, _SET_MODE_FILTER, _NEW_LISTENER, ctypes.byref(program))
            socket.send_fds(ours, [b"."], [notifications := _check_result("seccomp", result)])
            os.close(notifications)
            _die_when_closed(lifeline)
    except SandboxError as error:
        if os.environ.get(NO_SANDBOX_VARIABLE) != "1":
            raise SandboxError(
                f"connections cannot be restricted ({error}): use Linux 5.14 or later, where nothing else "
                f"uses seccomp's notifications; or set {NO_SANDBOX_VARIABLE}=1 to run without that"
            ) from error


def _die_when_closed(pipe: int) -> None:
    """Have the kernel kill this process, also after ``exec``, when a pipe's writer ends.

    A service without its socket factory could never connect again. This way, its supervisor restarts it.
    """
    os.set_inheritable(pipe, True)
    fcntl.fcntl(pipe, fcntl.F_SETOWN, os.getpid())
    fcntl.fcntl(pipe, fcntl.F_SETSIG, signal.SIGKILL)
    fcntl.fcntl(pipe, fcntl.F_SETFL, os.O_ASYNC)


def _install_seccomp_filters(sandbox: Sandbox) -> None:
    """Deny keyrings, ways around the network's limits and, unless allowed, most Unix sockets."""
    _, socket_call, pair_call, key_calls, group_calls = _SYSTEM_CALLS[_require_machine()]
    seccomp_call, send_calls = _NETWORK_CALLS[_require_machine()]
    for call in key_calls:
        _deny_syscall(call)
    if sandbox.isolated:
        for call in group_calls:
            _deny_syscall(call)
        # Landlock covers none of these. They are skipped, because libraries fail if they cannot copy a mode.
        for call in _PERMISSION_CALLS[_require_machine()]:
            _deny_syscall(call, action=_SKIP)
        # Landlock's rules for ports cover neither UDP nor MPTCP, nor listening without `bind`.
        _deny_syscall(socket_call, _match_family(_AF_UNIX, is_among=False))
    limits_ports = sandbox.connect_ports is not None or sandbox.loopback_only
    if limits_ports:
        # Landlock checks neither MPTCP and SCTP nor TCP Fast Open, which connects by sending.
        other_protocol = _Argument(2, (0, socket.IPPROTO_TCP, socket.IPPROTO_UDP), is_among=False)
        is_ip = _match_family(socket.AF_INET, socket.AF_INET6, is_among=True)
        _deny_syscall(socket_call, is_ip, other_protocol)
        _deny_syscall(socket_call, is_ip, _match_other_type(socket.SOCK_STREAM, _SOCK_DGRAM))
        for call, position in zip(send_calls, _SEND_FLAGS_ARGUMENTS, strict=True):
            _deny_syscall(call, _match_flag(position, socket.MSG_FASTOPEN))
    if sandbox.loopback_only:
        # No UDP, and so no DNS, whose queries could carry data.
        other_family = _match_family(socket.AF_INET, socket.AF_NETLINK, _AF_UNIX, is_among=False)
        is_ipv4 = _match_family(socket.AF_INET, is_among=True)
        _deny_syscall(socket_call, other_family)
        _deny_syscall(socket_call, is_ipv4, _match_other_type(socket.SOCK_STREAM))
        # Once the factory has died, a process could otherwise take its place.
        _deny_syscall(seccomp_call, _match_flag(1, _NEW_LISTENER))
    if sandbox.isolated or limits_ports or not sandbox.unix_sockets:
        _deny_syscall(_IO_URING_SETUP)
    if not sandbox.unix_sockets:
        _deny_syscall(pair_call, _match_other_type(*_PAIR_TYPES))
        _deny_syscall(socket_call, _match_family(*_SOCKET_FAMILIES, _AF_UNIX, is_among=False))
        unix_types = (_SOCK_SEQPACKET,) * sandbox.gpus + (_SOCK_DGRAM,) * sandbox.nccl
        _deny_syscall(socket_call, _match_family(_AF_UNIX, is_among=True), _match_other_type(*unix_types))


def _require_machine() -> str:
    if platform.machine() not in _SYSTEM_CALLS:
        raise SandboxError(f"sockets and keyrings cannot be blocked on {platform.machine()}")
    return platform.machine()


def _deny_syscall(call: int, *conditions: _Argument, action: int = _DENY) -> None:
    """Block a syscall, by default with EACCES, whenever its arguments meet all the conditions."""
    program = _build_filter(call, conditions, action)
    _check_result("seccomp", _LIBC.prctl(_PR_SET_SECCOMP, 2, ctypes.byref(program), 0, 0))


class _Program(ctypes.Structure):
    """``struct sock_fprog``."""

    _fields_ = (("length", ctypes.c_ushort), ("code", ctypes.c_char_p))


def _build_filter(call: int, conditions: Sequence[_Argument], action: int) -> _Program:
    """Return a BPF program that takes an action on a syscall whose arguments meet all the conditions."""
    load, bitwise_and, equal, at_least, ret = 0x20, 0x54, 0x15, 0x35, 0x06
    matched = 5 + sum(3 + len(each.values) for each in conditions)
    allow, deny = matched + 1, matched + 2
    # Each instruction: opcode, line to jump to if true, line to jump to if false, operand.
    program = [
        (load, 1, 1, 4),  # the architecture
        (equal, 2, deny, _SYSTEM_CALLS[platform.machine()][0]),
        (load, 3, 3, 0),  # the call's number
        (at_least, deny, 4, _X32_SYSCALL_BIT),
        (equal, 5, allow, call),
    ]
    for position, values, is_among, mask in conditions:
        start = len(program)
        following = start + 3 + len(values)
        if_found, otherwise = (following, allow) if is_among else (allow, following)
        program += [
            (load, start + 1, start + 1, 16 + 8 * position),
            (bitwise_and, start + 2, start + 2, mask),
            *((equal, if_found, line, value) for line, value in enumerate(values, start=start + 3)),
            (at_least, otherwise, otherwise, 0),
        ]
    program += [(ret, 0, 0, action), (ret, 0, 0, _ALLOW), (ret, 0, 0, _DENY)]
    lines = [
        # BPF jump offsets are relative to the next instruction.
        struct.pack("HBBI", what, *(to - line if what in (equal, at_least) else 0 for to in (yes, no)), value)
        for line, (what, yes, no, value) in enumerate(program, start=1)
    ]
    return _Program(len(lines), b"".join(lines))


def _check_result(what: str, result: int) -> int:
    if result < 0:
        raise SandboxError(f"{what}: {os.strerror(ctypes.get_errno())}")
    return result


def parse_command(command: Sequence[str]) -> tuple[Sandbox, list[str]] | None:
    """Return the sandbox and the inner command of a result of `Sandbox.command`; None for other commands."""
    return _parse_arguments(command[len(_PREFIX) :]) if tuple(command[: len(_PREFIX)]) == _PREFIX else None


def _parse_arguments(words: Sequence[str]) -> tuple[Sandbox, list[str]]:
    parser = argparse.ArgumentParser(
        prog="python -m collegium.common.system.sandbox",
        description="Run a command with access to only the listed paths and ports.",
    )
    parser.add_argument("--read", type=Path, action="append", default=[], metavar="PATH")
    parser.add_argument("--write", type=Path, action="append", default=[], metavar="PATH")
    parser.add_argument(
        "--keep-folders",
        type=Path,
        action="append",
        default=[],
        metavar="PATH",
        help="in this path of --write, forbid removing and renaming folders",
    )
    parser.add_argument(
        "--connect", type=int, action="append", metavar="PORT", help="allow only this TCP port; repeatable"
    )
    parser.add_argument(
        "--no-network", action="store_true", help="block all TCP ports except those of --connect"
    )
    parser.add_argument("--loopback-only", action="store_true", help="allow only TCP within this machine")
    parser.add_argument("--unix-sockets", action="store_true")
    parser.add_argument("--gpus", action="store_true")
    parser.add_argument("--nccl", action="store_true")
    parser.add_argument("--isolated", action="store_true", help="block IP sockets and new process groups")
    parser.add_argument("--user", metavar="NAME")
    parser.add_argument("command", nargs="+")
    arguments = parser.parse_args(words)
    sandbox = Sandbox(
        read=tuple(arguments.read),
        write=tuple(arguments.write),
        keep_folders=tuple(arguments.keep_folders),
        connect_ports=tuple(arguments.connect or ()) if arguments.connect or arguments.no_network else None,
        loopback_only=arguments.loopback_only,
        unix_sockets=arguments.unix_sockets,
        gpus=arguments.gpus,
        nccl=arguments.nccl,
        isolated=arguments.isolated,
        user=arguments.user,
    )
    return sandbox, arguments.command


def main() -> None:
    """Enter the sandbox that the command line describes, and exec the command."""
    sandbox, command = _parse_arguments(sys.argv[1:])
    try:
        enter_sandbox(sandbox)
        os.execvp(command[0], command)
    except SandboxError as error:
        sys.exit(f"cannot enter the sandbox: {error}")
    except OSError as error:
        sys.exit(f"{command[0]}: {error.strerror}")


if __name__ == "__main__":
    main()
