#!/usr/bin/env -S python3 -B
"""Records the dedupe key that each preset gives a fixed request, or checks that those keys still match.

Usage: keys.py check BIN_DIR
       keys.py record BIN_DIR VERSION

Each line of recorded/keys.txt is a release, a preset and its key. `check` stores a hook under that key,
switches the source to the preset, and requires that the same event is then a duplicate.
"""

import json
import re
import sys
import time
from pathlib import Path
from urllib.request import Request

from names import TIMEOUT_S, Json, Node, fetch, preset_names, run, running_node

RECORDED = Path(__file__).parent / "recorded" / "keys.txt"
# The recorded keys depend on these bytes. A new preset that reads other fields needs a body in OWN_EVENTS.
EVENT = (
    '{"id":"id","event_id":"event_id","event_type":"event_type","eventId":"eventId","MessageId":"MessageId",'
    '"resourceId":"resourceId","sg_event_id":"sg_event_id","subscription":"subscription",'
    '"subscription_id":"subscription_id","webhookEventId":"webhookEventId","attemptNumber":0,"retryCount":0,'
    '"entropy":"entropy","data":{"id":"data.id"},"event":{"id":"event.id","type":"event.type"},'
    '"message":{"messageId":"message.messageId"},"signature":{"token":"signature.token"},'
    '"events":[{"deliveryContext":{"isRedelivery":false}}]}'
)
ADYEN_EVENT = (
    '{"notificationItems":[{"NotificationRequestItem":{"pspReference":"P","originalReference":"O","merchantAccountCode":"A",'
    '"merchantReference":"R","amount":{"value":1,"currency":"EUR"},"eventCode":"CAPTURE","success":"true"}}]}'
)
OWN_EVENTS = {
    "adyen": ADYEN_EVENT,
    "launchdarkly": '{"_id":"_id"}',
    "okta-split": '{"uuid":"uuid"}',
    "segment": '{"messageId":"messageId"}',
    "telegram": '{"update_id":1}',
    "trello": '{"action":{"id":"action.id"}}',
}
# The value of each header is its name.
HEADERS = [
    "i-twilio-idempotency-token", "idempotency-key", "request-id", "svix-id", "twitch-eventsub-message-id", "webhook-id",
    "webhook-signature", "x-atlassian-webhook-identifier", "x-github-delivery", "x-github-hook-id", "x-hub-signature-256",
    "x-netlify-event", "x-razorpay-event-id", "x-request-uuid", "x-shopify-event-id", "x-shopify-topic", "x-shopify-webhook-id",
    "x-signature-ed25519", "x-wc-webhook-delivery-id", "recurly-notification-id", "x-contentful-idempotency-key",
    "x-gitea-delivery", "x-zendesk-webhook-invocation-id",
]
# The presets with `split: true`, and their batch of one event.
BATCHES = {
    **{f"{name}-split": "[%s]" for name in ("azure_event_grid", "hubspot", "sendgrid")},
    **{f"{name}-split": '{"events":[%s]}' for name in ("gocardless", "line", "xero")},
    **{f"{name}-split": '{"entry":[{"messaging":[%s]}]}' for name in ("meta", "whatsapp")},
    "okta-split": '{"data":{"events":[%s]}}',
}
KEYLESS = {"dropbox", "hubspot", "microsoft_graph", "paystack", "plaid", "webflow"}


def event(preset: str) -> str:
    return OWN_EVENTS.get(preset, EVENT)


def preset_source(preset: str) -> Json:
    return {"provider": preset.removesuffix("-split"), "split": preset in BATCHES}


def set_sources(binaries: Path, node: Node, sources: dict[str, Json]) -> None:
    file = node.directory / "ankusa.yml"
    common = {"verify": {"type": "none"}, "handshakes": [], "sinks": [{"type": "file", "path": "out.ndjson"}]}
    text = json.dumps({name: source | common for name, source in sources.items()})
    file.write_text(f"{file.read_text().partition('sources:')[0]}sources: {text}\n")
    result = run(binaries, ["ankusa", "reload", "--config", str(file)])
    if result.returncode != 0:
        sys.exit(result.stdout + result.stderr)


def send(node: Node, source: str, body: str, key: str = "") -> None:
    headers = {name: name for name in HEADERS} | {"content-type": "application/json", "x-key": key}
    fetch(Request(f"{node.ingest}/webhooks/{source}", body.encode(), headers))


def send_to_presets(binaries: Path, node: Node, presets: dict[str, str]) -> None:
    """`presets` has the preset of each source."""
    set_sources(binaries, node, {source: preset_source(preset) for source, preset in presets.items()})
    for source, preset in presets.items():
        send(node, source, BATCHES.get(preset, "%s") % event(preset))


def recorded() -> list[list[str]]:
    return [line.split() for line in RECORDED.read_text().splitlines() if not line.startswith("#")]


def record(binaries: Path, version: str) -> None:
    presets = (preset_names(binaries) - KEYLESS) | set(BATCHES)
    with running_node(binaries) as node:
        send_to_presets(binaries, node, {preset: preset for preset in presets})
        out, deadline = node.directory / "out.ndjson", time.monotonic() + TIMEOUT_S
        while not out.exists() or out.read_text().count("\n") < len(presets):
            if time.monotonic() > deadline:
                sys.exit("the node did not deliver every hook")
            time.sleep(0.1)
        keys = {hook["source_id"]: hook.get("dedupe_key") for hook in map(json.loads, out.read_text().splitlines())}
    if missing := [preset for preset, key in keys.items() if not key]:
        sys.exit(f"the request has no key for {missing}; extend it, or KEYLESS")
    new = sorted(keys.items() - {(preset, key) for _, preset, key in recorded()})
    with RECORDED.open("a") as file:
        file.writelines(f"{version} {preset} {key}\n" for preset, key in new)


def check(binaries: Path) -> None:
    rows = {f"row{number}": row for number, row in enumerate(recorded())}
    with running_node(binaries) as node:
        set_sources(binaries, node, {source: {"dedupe": {"header": "x-key"}} for source in rows})
        for source, (_, preset, key) in rows.items():
            # With keep_envelope, the batch is the body of its element. Another body would be a mismatch.
            keeps_envelope = preset in ("meta-split", "whatsapp-split")
            send(node, source, BATCHES[preset] % event(preset) if keeps_envelope else event(preset), key)
        send_to_presets(binaries, node, {source: row[1] for source, row in rows.items()})
        pattern = r'ankusa_ingest_requests_total{source_id="(\w+)",outcome="duplicate"} 1\n'
        matched = re.findall(pattern, fetch(f"{node.admin}/metrics"))
    if lost := [f"no longer matches: {' '.join(row)}" for source, row in rows.items() if source not in matched]:
        sys.exit("\n".join([*lost, "An event that is retried across the upgrade would be delivered twice."]))
    print(f"all {len(rows)} released dedupe keys match")


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["check", bin_dir]:
            check(Path(bin_dir).resolve())
        case ["record", bin_dir, release]:
            record(Path(bin_dir).resolve(), release)
        case _:
            sys.exit(__doc__)
