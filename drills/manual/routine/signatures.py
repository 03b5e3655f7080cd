"""The signature schemes of the two sources: Stripe for `payments`, and GitHub for `code`."""

import hmac
import re
import time


def digest(secret: str, text: bytes) -> str:
    return hmac.new(secret.encode(), text, "sha256").hexdigest()


def sign(source: str, secret: str, body: bytes) -> str:
    """Returns the header."""
    if source == "code":
        return f"x-hub-signature-256: sha256={digest(secret, body)}"
    now = int(time.time())
    return f"stripe-signature: t={now},v1={digest(secret, b'%d.%s' % (now, body))}"


def is_signed(source: str, secret: str, head: str, body: bytes) -> bool:
    if source == "code":
        return sign(source, secret, body) in head
    header = re.search(r"\nstripe-signature: t=(\d+),(.*)\r", head)
    return header is not None and f"v1={digest(secret, header[1].encode() + b'.' + body)}" in header[2].split(",")
