"""The last steps before ``execve`` in every process of a container: user, capabilities, limits and confinement."""

import errno
import os
import resource
import stat

from worker.kernel import syscalls
from worker.kernel.syscalls import RESOLVE_NO_MAGICLINKS
from worker.runtime.init.apparmor import enter_now
from worker.runtime.init.programs import environment, exec_refusal, find_program
from worker.runtime.init.users import User, resolve_user
from worker.shim.errors import INVALID, SYSTEM, Refusal

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Never

    from worker.runtime.order_types import ProcessOrder


PASSWD_MAX_BYTES = 1 << 20
UMASK = 0o022
CAP_SYS_ADMIN = 1 << 21
_NULL = os.makedev(1, 3)
READY = b"!"
"""Written just before the program is executed: what comes after it is the program's own."""
REPORT_FD = 3
PROFILE_FD = 4
"""What a process writes to that goes on under an AppArmor profile (``worker.runtime.init.apparmor``)."""
_SIGKILL = 9


def close_descriptors(report_fd: int, profile_fd: int = -1) -> int:
    """Closes all descriptors but standard streams, report pipe (which becomes 3) and AppArmor file.

    From here on the process holds nothing of the host's; a working directory of "/proc/self/fd/7" leads nowhere.
    """
    if profile_fd == REPORT_FD:
        profile_fd = os.dup(profile_fd)
    if report_fd != REPORT_FD:
        os.dup2(report_fd, REPORT_FD, inheritable=False)
    if profile_fd >= 0 and profile_fd != PROFILE_FD:
        os.dup2(profile_fd, PROFILE_FD, inheritable=False)
    syscalls.close_range((REPORT_FD if profile_fd < 0 else PROFILE_FD) + 1)
    return REPORT_FD


class Program:
    """A program to execute, with its seccomp filter and AppArmor profile."""

    __slots__ = ("apparmor", "argv", "capabilities", "needs_admin", "path", "seccomp", "variables")

    def __init__(
        self, path: str, variables: dict[str, str], capabilities: int, order: "ProcessOrder"
    ) -> None:
        self.path = path
        self.argv = order["argv"]
        self.variables = variables
        self.capabilities = capabilities
        """What it may at this moment: a user other than root has none."""
        self.apparmor = order["apparmor"]
        self.seccomp = order["seccomp"]
        self.needs_admin = needs_admin(order)
        """CAP_SYS_ADMIN is at hand, to load the filter with."""


def take_on(order: "ProcessOrder") -> Program:
    """Sets user, limits and capabilities, and finds the program.

    Raises:
        Refusal: it cannot; the reason is for the user.
        OSError: the kernel refused.
    """
    user = find_user(order)
    variables = environment(order["env"], user.home)
    set_limits(order)
    _take_own_null()
    syscalls.join_new_keyring()
    os.umask(UMASK)
    _go_to(order["cwd"])
    if order["no_new_privileges"]:
        syscalls.set_no_new_privileges()
    kept = CAP_SYS_ADMIN if needs_admin(order) else 0
    capabilities = take_identity(user, order["capabilities"], kept=kept)
    syscalls.make_undumpable()  # Becoming a user has undone this, and what comes next.
    syscalls.die_with_parent(_SIGKILL)
    path = find_program(order["argv"][0], variables["PATH"])
    return Program(path, variables, capabilities, order)


def execute(program: Program, report_fd: int) -> "Never":
    """Reports success, loads the seccomp filter, and executes the program.

    The filter is loaded at the last moment, so that it need not allow what comes before. That takes CAP_SYS_ADMIN or
    no_new_privs; the capability ends with the execution, for it is not in the bounding set.

    Raises:
        Refusal: the kernel did not execute it.
    """
    os.write(report_fd, READY)
    become(program)


def become(program: Program) -> "Never":
    """Loads the seccomp filter, and executes a program.

    Raises:
        Refusal: the kernel did not execute it.
    """
    load_filter(program)
    try:
        os.execve(program.path, program.argv, program.variables)  # noqa: S606 - our whole purpose
    except OSError as error:
        raise exec_refusal(program.argv[0], error) from error


def load_filter(program: Program) -> None:
    """Loads the seccomp filter; nothing but ``execve`` may follow."""
    if program.needs_admin:
        kept = program.capabilities | CAP_SYS_ADMIN
        syscalls.set_capabilities(effective=kept, permitted=kept, inheritable=0)
    if program.seccomp:
        syscalls.load_filter(program.seccomp)


def confine_self(program: Program) -> None:
    """Confines this process like the program: the init process of ``--init``."""
    if program.apparmor:
        enter_now(PROFILE_FD, program.apparmor)
        os.close(PROFILE_FD)
    allowed = program.capabilities
    syscalls.set_capabilities(effective=allowed, permitted=allowed, inheritable=0)
    if program.seccomp:
        syscalls.set_no_new_privileges()  # It executes nothing.
        syscalls.load_filter(program.seccomp)


def needs_admin(order: "ProcessOrder") -> bool:
    """Whether loading the seccomp filter needs CAP_SYS_ADMIN."""
    return bool(order["seccomp"]) and not order["no_new_privileges"]


def find_user(order: "ProcessOrder") -> User:
    """Resolves the user; the container's file system is the root."""
    passwd = read_image_file("/etc/passwd", PASSWD_MAX_BYTES)
    group = read_image_file("/etc/group", PASSWD_MAX_BYTES)
    return resolve_user(order["user"], order["groups"], passwd, group)


def take_identity(user: User, capabilities: int, *, kept: int = 0) -> int:
    """Changes user and capabilities; a user other than root has none, as in Docker.

    Those of ``kept`` stay at hand, though not in force, until a program is executed. Gives what is in force.
    """
    allowed = syscalls.limit_bounding_set(capabilities)
    for fd in (0, 1, 2):
        give_away(fd, user.uid)
    os.setgroups(user.groups)
    os.setresgid(user.gid, user.gid, user.gid)
    if kept:
        syscalls.keep_capabilities_over_setuid()
    os.setresuid(user.uid, user.uid, user.uid)
    in_force = allowed if user.uid == 0 else 0
    syscalls.set_capabilities(effective=in_force, permitted=in_force | kept, inheritable=0)
    return in_force


def _take_own_null() -> None:
    """Replaces standard streams on the supervisor's /dev/null by the container's, if it has one."""
    ours = [fd for fd in (0, 1, 2) if _is_null(fd)]
    if not ours:
        return
    try:
        fd = os.open("/dev/null", os.O_RDWR | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_NOCTTY)
    except OSError:
        return  # What it has is read-only as a node, and as good.
    if _is_null(fd):
        os.set_blocking(fd, True)
        for number in ours:
            os.dup2(fd, number)
    os.close(fd)


def _is_null(fd: int) -> bool:
    status = os.fstat(fd)
    return stat.S_ISCHR(status.st_mode) and status.st_rdev == _NULL


def give_away(fd: int, uid: int, gid: int = -1) -> None:
    """Changes the owner of pipes and terminals, so that an unprivileged program can open /dev/stdout.

    A terminal stays its group's.
    """
    if stat.S_ISFIFO(os.fstat(fd).st_mode):
        os.fchown(fd, uid, gid)
    elif os.isatty(fd):
        os.fchown(fd, uid, -1)


def set_limits(order: "ProcessOrder") -> None:
    """Sets resource limits; setting the same limits again needs no privilege."""
    for number, soft, hard in order["ulimits"]:
        _set_limit(number, soft, hard)


def _set_limit(number: int, soft: int, hard: int) -> None:
    try:
        resource.setrlimit(number, (soft, hard))
    except (OSError, ValueError) as error:
        message = f"error setting rlimit {number} to {soft}:{hard}: {error}"
        raise Refusal(SYSTEM, message) from error


def _go_to(directory: str) -> None:
    try:
        os.chdir(directory)
        here = os.getcwd()
    except OSError as error:
        reason = os.strerror(error.errno or 0)
        raise Refusal(INVALID, f"working directory {directory}: {reason}") from error
    if not here.startswith("/"):
        raise Refusal(INVALID, f"working directory {directory} is outside the container")


def read_image_file(path: str, max_bytes: int) -> str:
    """A text file of the image, such as /etc/passwd; "" when there is none.

    It may be a link, a pipe, a device or endless: only a regular file within ``max_bytes`` is read.

    Raises:
        Refusal: it is something else.
    """
    try:
        fd = syscalls.openat2(
            syscalls.AT_FDCWD,
            path,
            os.O_RDONLY | os.O_NONBLOCK | os.O_NOCTTY,
            RESOLVE_NO_MAGICLINKS,
        )
    except OSError as error:
        if error.errno in (errno.ENOENT, errno.ENOTDIR):
            return ""
        raise Refusal(INVALID, f"{path} in the image: {os.strerror(error.errno or 0)}") from error
    try:
        if not stat.S_ISREG(os.fstat(fd).st_mode):
            raise Refusal(INVALID, f"{path} in the image is not a regular file")
        content = b""
        while piece := os.read(fd, max_bytes + 1 - len(content)):
            content += piece
            if len(content) > max_bytes:
                raise Refusal(INVALID, f"{path} in the image is larger than {max_bytes} bytes")
    finally:
        os.close(fd)
    return content.decode(errors="surrogateescape")
