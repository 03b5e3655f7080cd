"""Runs the command of docs/operate/install.md that extends a seccomp profile."""

import json
import subprocess
import unittest

from terminal import REPOSITORY


class Profile(unittest.TestCase):
    def test_it_allows_io_uring_and_no_namespaces_or_mounts(self) -> None:
        names = ["read", "unshare", "mount", "keyctl", "clone", "clone3"]
        default = {"defaultAction": "SCMP_ACT_ERRNO", "syscalls": [{"names": names, "action": "SCMP_ACT_ALLOW"}]}
        command = [str(REPOSITORY / "engine/packaging/seccomp.py"), "/dev/stdin"]
        profile = json.loads(subprocess.check_output(command, input=json.dumps(default), text=True))
        rules = [rule for rule in profile["syscalls"] if rule["action"] == "SCMP_ACT_ALLOW" and "args" not in rule]
        allowed = sorted(name for rule in rules for name in rule["names"])
        self.assertEqual(allowed, ["io_uring_enter", "io_uring_register", "io_uring_setup", "read"])
