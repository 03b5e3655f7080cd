"""A provider that sends at a fixed rate, whatever the response time, and never retries."""

import asyncio
import itertools
import json
import uuid
from concurrent.futures import Future

from production import DOMAIN, SECRET, loop, request, wait_for

from .signatures import sign

RATE = 20
TIMEOUT_SECONDS = 30


def new_event(customer: str = "cus_1") -> bytes:
    event = {"id": f"evt_{uuid.uuid4().hex}", "type": "invoice.paid", "data": {"object": {"customer": customer}}}
    return json.dumps(event).encode()


async def post(source: str, domain: str, secret: str, body: bytes, reuses: bool = False, address: str = "127.0.0.1") -> bytes:
    headers = f"content-type: application/json\r\n{sign(source, secret, body)}"
    if source == "code":
        headers += f"\r\nx-github-event: push\r\nx-github-delivery: {uuid.uuid4()}"
    return await asyncio.wait_for(request(source, headers, body, reuses, address, domain), TIMEOUT_SECONDS)


class Provider:
    """Uses each combination of its hosts, domains and secrets in turn, on a new and on a kept connection."""

    def __init__(self) -> None:
        self.domains = [DOMAIN]
        self.addresses = ["127.0.0.1"]
        self.secrets = {"payments": [SECRET]}
        self.sent: list[tuple[str, bytes]] = []
        self.refused: list[str] = []
        self.slowest_seconds = 0.0
        self.pending: set[asyncio.Task[None]] = set()
        self.is_sending = False
        self.sending: Future[None] | None = None

    def start(self) -> None:
        self.is_sending = True
        self.sending = asyncio.run_coroutine_threadsafe(self.send_until_stopped(), loop)

    def stop(self) -> None:
        assert self.sending
        self.is_sending = False
        self.sending.result()
        self.settle()

    async def send_until_stopped(self) -> None:
        start = loop.time()
        for number in itertools.count(1):
            if not self.is_sending:
                return
            sources = [(source, secret) for source, secrets in list(self.secrets.items()) for secret in secrets]
            choices = list(itertools.product(sources, self.domains, [False, True], self.addresses))
            (source, secret), domain, reuses, address = choices[number % len(choices)]
            task = loop.create_task(self.send(source, domain, secret, new_event(), reuses, address))
            self.pending.add(task)
            task.add_done_callback(self.pending.discard)
            await asyncio.sleep(start + number / RATE - loop.time())

    async def send(self, source: str, domain: str, secret: str, body: bytes, reuses: bool, address: str) -> None:
        self.sent.append((source, body))
        start = loop.time()
        try:
            response = await post(source, domain, secret, body, reuses, address)
        except (TimeoutError, OSError, EOFError) as error:
            response = repr(error).encode()
        self.slowest_seconds = max(self.slowest_seconds, loop.time() - start)
        if not response.startswith(b"http/1.1 201"):
            self.refused.append(f"{domain}/webhooks/{source} at {address}: {response!r}")

    def send_for(self, customer: str) -> bytes:
        body = new_event(customer)
        sending = self.send("payments", self.domains[0], self.secrets["payments"][0], body, False, self.addresses[-1])
        asyncio.run_coroutine_threadsafe(sending, loop).result()
        return body

    def probe(self, secret: str) -> bytes:
        """Returns the response to a hook that is not part of the traffic."""
        return asyncio.run_coroutine_threadsafe(post("payments", self.domains[0], secret, new_event()), loop).result()

    def settle(self) -> None:
        """Waits for the responses to the requests so far. Each must be an acknowledgement."""
        earlier = self.pending.copy()
        wait_for("the responses", lambda: all(task.done() for task in earlier))
        for task in earlier:
            task.result()
        assert not self.refused, f"{len(self.refused)} of {len(self.sent)} hooks were refused: {self.refused[:10]}"

    def send_more(self) -> None:
        """Waits until every combination has been used several times."""
        count = len(self.sent) + 2 * RATE
        wait_for("more hooks", lambda: len(self.sent) >= count)
        self.settle()

    def bodies(self, source: str, start: int = 0) -> set[bytes]:
        """The hooks that were sent to a source, from this position in `sent`."""
        return {body for own, body in self.sent[start:] if own == source}
