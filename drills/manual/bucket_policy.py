#!/usr/bin/env python3
"""Runs a node on MinIO with only the S3 policy of docs/operate/dual-mode.md. Needs `minio` in PATH."""

import json
import re
import shlex
import socket
import unittest
from contextlib import ExitStack, closing

from terminal import BINARY, REPOSITORY, Terminal, scratch_directory

USER, PASSWORD = "manual", "a-password-for-this-test"
CURL = f"curl -sS --fail-with-body --user {USER}:{PASSWORD}"
STORE = "s3://hooks/prod --region us-east-1"


def documented_policy() -> str:
    page = (REPOSITORY / "docs/operate/dual-mode.md").read_text()
    return json.dumps(json.loads(page.split("```json\n")[1].split("```")[0]))


def free_ports(count: int) -> list[int]:
    with ExitStack() as stack:
        return [stack.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for _ in range(count)]


class BucketPolicy(unittest.TestCase):
    def setUp(self) -> None:
        stack = ExitStack()
        self.addCleanup(stack.close)
        directory = stack.enter_context(scratch_directory())
        minio, self.node, self.client = (stack.enter_context(closing(Terminal(directory))) for _ in range(3))
        port, console, ingest, admin = free_ports(4)
        self.endpoint = f"http://127.0.0.1:{port}"
        (directory / "minio/hooks").mkdir(parents=True)
        minio.start(
            f"MINIO_ROOT_USER={USER} MINIO_ROOT_PASSWORD={PASSWORD} MINIO_UPDATE=off minio server --quiet"
            f" --address 127.0.0.1:{port} --console-address 127.0.0.1:{console} --certs-dir certs minio"
        )
        self.client.run(f"until curl -fs {self.endpoint}/minio/health/cluster; do sleep 0.2; done")
        self.export(f"PATH={shlex.quote(str(BINARY.parent))}:$PATH STRIPE_SECRET=whsec_0123456789abcdef")
        self.export(f"ANKUSA_HTTP_PORT={ingest} ANKUSA_ADMIN_PORT={admin} ANKUSA_ARCHIVE_ROLL_MS=100")

    def export(self, variables: str) -> None:
        for terminal in (self.node, self.client):
            terminal.run(f"export {variables}")

    def assume(self, policy: str) -> None:
        """Uses temporary keys that have only the rights of `policy`."""
        response = self.client.run(
            f"{CURL} --aws-sigv4 aws:amz:us-east-1:sts {self.endpoint}/"
            f" -d Action=AssumeRole -d Version=2011-06-15 --data-urlencode Policy={shlex.quote(policy)}"
        )
        values = dict(re.findall(r"<(\w+)>([^<]+)</", response))
        self.export(
            f"AWS_ACCESS_KEY_ID={values['AccessKeyId']} AWS_SECRET_ACCESS_KEY={values['SecretAccessKey']}"
            f" AWS_SESSION_TOKEN={values['SessionToken']}"
        )

    def init(self) -> None:
        self.client.run(f"ankusa init --provider stripe --source payments --dual {STORE} --endpoint {self.endpoint} --node-id a")

    def test_a_node_backs_up_archives_and_is_restored(self) -> None:
        self.assume(documented_policy())
        self.init()
        self.client.run("ankusa doctor")
        self.node.serve("ankusa serve")
        self.client.run("until ankusa status --only ready; do sleep 0.2; done")
        self.assertRegex(self.client.run("ankusa send --source payments --key evt_1"), r"Status: +201")
        self.client.run("until ls minio/hooks/prod/archive/date=*/*/*.zst; do sleep 0.2; done")
        self.client.run("ankusa backup now && ankusa backup verify")
        self.node.interrupt()
        self.assertNotIn("AccessDenied", self.node.output())

        self.client.run("rm -r data")
        self.node.serve("ankusa serve")
        self.client.run("until ankusa status --only ready; do sleep 0.2; done")
        self.assertIn("evt_1", self.client.run("ankusa hook list --where \"body.id == 'evt_1'\""))
        self.assertNotIn("AccessDenied", self.node.output())

    def test_doctor_fails_without_the_right_to_delete(self) -> None:
        self.assume(documented_policy().replace('"s3:DeleteObject", ', ""))
        self.init()
        self.assertIn("cannot delete", self.client.run("! ankusa doctor"))


if __name__ == "__main__":
    unittest.main()
