"""The user's handlers, which verify the provider's signature, and the chat. All share one port."""

import re
from asyncio import StreamReader, StreamWriter
from collections import defaultdict
from contextlib import closing, suppress

from production import SECRET, read_message, wait_for

from .signatures import is_signed

APP = "127.0.0.1:8080/hooks"
MOVED_APP = "app.internal:8080/hooks"
BILLING = "billing.internal:8080/hooks"
CODE = "127.0.0.1:8080/github"
CHAT = "127.0.0.1:8080/chat"


class Handlers:
    def __init__(self) -> None:
        self.secrets = {"payments": SECRET, "code": SECRET}
        self.app = APP
        self.processed: defaultdict[str, set[bytes]] = defaultdict(set)
        self.chat: list[bytes] = []
        self.unverified: list[str] = []
        # With its fault, the application responds with a success and drops the event.
        self.has_fault = False
        self.dropped: set[bytes] = set()

    async def serve(self, reader: StreamReader, writer: StreamWriter) -> None:
        with closing(writer), suppress(EOFError, ConnectionError):
            while True:
                head, body = await read_message(reader)
                writer.write(b"HTTP/1.1 %s\r\ncontent-length: 0\r\n\r\n" % self.handle(head.decode(), body))

    def handle(self, head: str, body: bytes) -> bytes:
        url = re.findall(r"\nhost: (\S+)", head)[0] + head.split()[1]
        source = "code" if url == CODE else "payments"
        if url == CHAT:
            self.chat.append(body)
        elif not is_signed(source, self.secrets[source], head, body):
            self.unverified.append(head)
            return b"400 Bad Request"
        elif self.has_fault and url == self.app:
            self.dropped.add(body)
        else:
            self.processed[url].add(body)
        return b"200 OK"

    def wait_for(self, bodies: set[bytes], *urls: str) -> None:
        """Waits until each hook has been processed at one of the URLs."""
        assert bodies
        wait_for(f"{len(bodies)} hooks at {urls}", lambda: not bodies.difference(*(self.processed[url].copy() for url in urls)))
