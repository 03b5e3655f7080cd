"""What this host provides and allows."""

import os
import platform
import shutil
import subprocess
import tempfile
import threading
import time
from pathlib import Path

from model import Permit
from needs import is_program

LOGS = Path("target/check")
# A directory of its own, so that brokers which the user started are not stopped.
KAFKA_DIR = Path("target/kafka-check").absolute()
SUDO_RENEWAL_S = 30
# A shell condition, for versions 1 and 2.
HAS_MEMORY_CGROUPS = "cd /sys/fs/cgroup && { [ -w memory ] || { [ -w . ] && grep -qw memory cgroup.subtree_control; }; }"


def output(*command: str) -> str:
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout.strip()


def succeeds(*command: str) -> bool:
    return bool(shutil.which(command[0])) and subprocess.run(command, capture_output=True, check=False).returncode == 0


def renew_sudo() -> None:
    while True:
        time.sleep(SUDO_RENEWAL_S)
        succeeds("sudo", "-n", "-v")


class Host:
    def __init__(self, may_install: bool) -> None:
        self.may_install = may_install
        self.sudo = [] if output("id", "-u") == "0" else ["sudo", "-n"]
        self.has_root = True
        # The I/O back end of the tests and drills, which fail if a node uses another.
        self.backend = "io_uring"

    def lacks_sudo(self) -> bool:
        return bool(self.sudo) and not shutil.which("sudo")

    def ask_for_sudo(self, purpose: str, may_prompt: bool) -> None:
        """The only prompt for a password. The permission is renewed until the gate ends."""
        if not self.sudo:
            return
        self.has_root = succeeds("sudo", "-n", "true")
        if self.lacks_sudo() or not (self.has_root or may_prompt):
            return
        print(f"drills/check: sudo is needed to {purpose}")
        self.has_root = self.has_root or subprocess.run(["sudo", "-v"], check=False).returncode == 0
        if self.has_root:
            threading.Thread(target=renew_sudo, daemon=True).start()

    def why_missing(self, need: str) -> str | None:
        if need == "sudo":
            is_granted = self.has_root and succeeds(*self.sudo, "true")
            return None if is_granted else "sudo was refused or needs a password (run sudo -v first)"
        if need == "kafka":
            return None if any(KAFKA_DIR.glob("artefacts/done-*")) else "Kafka is missing"
        return None if shutil.which(need) or not is_program(need) else f"{need} is missing"

    def why_forbidden(self, permit: Permit) -> str | None:
        match permit:
            case Permit.IO_URING if self.backend != "io_uring":
                return "this host forbids io_uring"
            case Permit.PTRACE if self.sudo and succeeds("grep", "-vx", "0", "/proc/sys/kernel/yama/ptrace_scope"):
                return "this host forbids attaching to a process (kernel.yama.ptrace_scope)"
            case Permit.MOUNTS if not self.can_mount():
                return "this host has no permission to mount (CAP_SYS_ADMIN)"
            case Permit.DEVICES:
                succeeds(*self.sudo, "modprobe", "-aq", "loop", "fuse")
                for name, device in (("loop devices", "/dev/loop-control"), ("FUSE", "/dev/fuse")):
                    if not os.path.exists(device):
                        return f"this host has no {name} ({device})"
            case Permit.CGROUPS if not succeeds(*self.sudo, "sh", "-c", HAS_MEMORY_CGROUPS):
                return "this host has no permission to create a memory cgroup"
            case Permit.DEVICE_MAPPER if not succeeds(*self.sudo, "modprobe", "-aq", "dm-flakey", "dm-log-writes"):
                return "this host has no dm-flakey or dm-log-writes"
            case Permit.DEBIAN_AMD64 if (platform.freedesktop_os_release()["ID"], platform.machine()) != ("debian", "x86_64"):
                return "its guest needs Debian on x86-64"
            case Permit.INSTALLING if not self.may_install:
                return "it would install software"
        return None

    def can_mount(self) -> bool:
        with tempfile.TemporaryDirectory() as directory:
            is_mounted = succeeds(*self.sudo, "mount", "-t", "tmpfs", "none", directory)
            if is_mounted:
                output(*self.sudo, "umount", directory)
            return is_mounted
