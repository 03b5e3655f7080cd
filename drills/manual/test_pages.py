"""Follows the README and the tutorial literally."""

import socket
import unittest
from contextlib import closing

from reader import Reader, require_free
from terminal import REPOSITORY, scratch_directory


def follow(page: str) -> list[str]:
    """Returns the commands that ran."""
    with scratch_directory() as clone, closing(Reader(clone)) as reader:
        reader.follow(page)
        return reader.commands


def tutorial() -> str:
    # The rest of the page needs a Stripe account.
    page, _ = (REPOSITORY / "docs/tutorial.md").read_text().split("\n## Receive real hooks on a laptop\n")
    return page


class Pages(unittest.TestCase):
    def assert_ends_with_a_hook(self, commands: list[str]) -> None:
        for query in ("status", "hook find "):
            self.assertRegex("\n".join(commands), rf"(?s)\nankusa send .*\nankusa {query}")

    def test_readme(self) -> None:
        commands = follow((REPOSITORY / "README.md").read_text())
        self.assertRegex("\n".join(commands), r"(?s)^cargo run .*\ncurl -i .*\ncargo test .*\nkill -9 .*\nwc -l [^\n]*$")
        self.assertEqual(sum(command.startswith("cargo test ") for command in commands), 1)

    def test_rust_that_the_example_lacks_fails_the_test(self) -> None:
        with self.assertRaisesRegex(AssertionError, "lacks this line"):
            follow("```rust\nstorage.undo(id).await?;\n```\n")

    def test_the_first_hook_of_the_readme_keeps_its_body_and_can_be_resent(self) -> None:
        start, _ = (REPOSITORY / "README.md").read_text().split("\n## Lose the host\n")
        lines = [
            'export PATH="$PWD/target/debug:$PATH"',
            "until ankusa status --json | grep -Eq '\"hooks\": ?0,'; do sleep 0.1; done",
            "ankusa hook resend --where \"body.hello == 'world'\" --yes --wait",
            "until [ $(wc -l < delivered.ndjson) = 2 ]; do sleep 0.1; done",
        ]
        commands = follow("\n".join([start, "```sh", *lines, "```", ""]))
        self.assertEqual(commands[-1], lines[-1])

    def test_tutorial(self) -> None:
        self.assert_ends_with_a_hook(follow(tutorial()))

    def test_the_example_consumers_accept_the_default_signature(self) -> None:
        page, _ = tutorial().replace(" --sign-as provider", "").split("\n## 5.")
        page = page.replace("processed invoice.paid ", "processed default:payments:")
        for consumer in ["python3 ../docs/examples/consumer.py", "node ../docs/examples/consumer.mjs"]:
            start = f'export SINK_WHSEC="$(cat ankusa.sink-secret)"\n{consumer}'
            self.assertIn(consumer, follow(page.replace("python3 ../docs/examples/stripe_handler.py", start)))

    def test_a_port_in_use_fails_the_test_and_gets_no_connection(self) -> None:
        require_free(4000)
        with socket.create_server(("127.0.0.1", 4000)) as listener:
            with self.assertRaisesRegex(AssertionError, "another process uses port 4000"):
                follow("```sh\ncurl -m 1 http://127.0.0.1:4000/\n```\n")
            listener.setblocking(False)
            self.assertRaises(BlockingIOError, listener.accept)
