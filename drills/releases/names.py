#!/usr/bin/env python3
"""Records or checks the commands, flags, configuration keys and defaults, admin routes, metrics and alerts of a build.

Usage: names.py check BIN_DIR
       names.py record BIN_DIR VERSION
       names.py record-defaults BIN_DIR

BIN_DIR holds ankusa, ankusa-bench and ankusa-drills. Each line of recorded/names.txt is a subject
and words that belong to it, such as a command and its flags. `check` fails if the build lacks any
of them. `record` appends those that are new.

Each line of recorded/defaults.txt is a setting and its default. `check` fails if the build has
another. `record` appends the new settings, and `record-defaults` does only that.
"""

import json
import os
import re
import socket
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple

Json = Any
Names = defaultdict[str, set[str]]

RECORDED = Path(__file__).parent / "recorded" / "names.txt"
RECORDED_DEFAULTS = RECORDED.with_name("defaults.txt")
ALERT_RULES = Path(__file__).resolve().parents[2] / "docs" / "ops"
PROGRAMS = ["ankusa", "ankusa-bench", "ankusa-drills"]
# Commands that are offered to users, but not listed by --help.
HIDDEN_COMMANDS = ["ankusa man"]
# The schema of 0.1.0 lists these keys, but that release refused them as not implemented.
NEVER_ACCEPTED = {"keys $": {"storage"}, "keys $.sources.*.sinks[]": {"inline_max_bytes", "server"}}
TIMEOUT_S = 120
ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith("ANKUSA_")}
# Dual mode, because some metrics exist only with an intake log.
NODE_CONFIG = """
node: {{ data_dir: ./data, cores: 1 }}
http: {{ ip: 127.0.0.1, port: {ingest_port} }}
admin: {{ ip: 127.0.0.1, port: {admin_port} }}
wal: {{ type: dual, segment_bytes: 16MiB }}
intake: {{ type: memory, node_id: names }}
backup: {{ enabled: true, max_age_ms: 1h, store: {{ type: local, root: ./backup }}, signing_key: only-for-listing-names }}
sources:
  demo: {{ verify: {{ type: none }}, sinks: [ {{ name: file, type: file, path: ./out.ndjson }} ] }}
"""
# The values of these labels depend on the node or on the histogram's buckets.
VARIABLE_LABELS = {"core", "shard", "source_id", "sink", "le", "version"}
# The parameters of the presets that take more or less than a secret. The secret is valid as hex and as base64.
SECRET = {"secret": "0123456789abcdef" * 4}
ED25519_KEY = {"public_key": "a6ecce7e9c8f91ecaf093419ce8200b48c2f91a4ec3e03a97260387c0fff3d96"}
PRESET_PARAMETERS = {
    "chargebee": SECRET | {"username": "user"},
    "discord": ED25519_KEY,
    "discord_interactions": ED25519_KEY,
    "google_pubsub": {"audience": "audience", "service_account": "push@example.com"},
    "meta": SECRET | {"verify_token": "only-for-listing-defaults"},
    "microsoft_bot": {"audience": "app"},
    "paypal": {"webhook_id": "id"},
    "plaid": {"jwks": json.dumps({"kty": "EC", "crv": "P-256", "x": "A" * 43, "y": "A" * 43})},
    "postmark": SECRET | {"username": "user"},
    "sendgrid": {
        "public_key": "MFkwEwYHKoZIzj0CAQYIKoZIzj0DAQcDQgAE4BjEIUkloG/si/ylA4LB4MPRTbqf"
        "75iI98gkEJLmZiHyn1weWN9zeyWz1TgiorBI0rdZbjR1CFTUwx/wBT/7xA=="
    },
    "sns": {"topic_arn": "arn:aws:sns:us-east-1:123456789012:topic"},
    "telnyx": {"public_key": "g2RF1dMhMu3ajin8a54g+keDjaaIZ39OmsXWelyXJpc="},
    "whatsapp": SECRET | {"verify_token": "only-for-listing-defaults"},
}
# What is recorded of a preset besides its dedupe key.
PRESET_KEYS = ["dedupe.on_mismatch", "verify.tolerance_seconds", "response.status"]


def run(binaries: Path, words: list[str]) -> subprocess.CompletedProcess[str]:
    command = [str(binaries / words[0]), *words[1:]]
    return subprocess.run(command, capture_output=True, text=True, env=ENVIRONMENT, timeout=TIMEOUT_S, check=False)


def add_command(names: Names, binaries: Path, command: str) -> None:
    """Adds the flags and their values of a command that exists, and its subcommands."""
    result = run(binaries, [*command.split(), "-h"])
    if result.returncode != 0:
        return
    words = names[f"command {command}"]
    # An entry starts in the first columns. Its description may continue on deeper lines.
    for entry in re.split(r"\n(?= {2}[-<\[]| {6}--|\S)", result.stdout):
        if not (head := re.match(r" +(?:(-\w)(?:, )?)?(--[\w-]+|[<\[]\w+)?", entry)):
            continue
        words.update(flag for flag in head.groups() if flag and flag.startswith("-"))
        if values := re.search(r"\[possible values: (.*?)\]", " ".join(entry.split())):
            flag = head[2] if head[2].startswith("-") else ""
            words.update(f"{flag}={value}" for value in values[1].split(", "))
    words -= {"-h", "--help"}
    # Subcommands can be grouped under several headings.
    for listing in re.findall(r"^(?!Example)[A-Z][a-z ]*:\n(.*?)\n\n", result.stdout, re.MULTILINE | re.DOTALL):
        for name in re.findall(r"^  ([a-z][\w-]*)(?:  |$)", listing, re.MULTILINE):
            if name != "help":
                add_command(names, binaries, f"{command} {name}")


def is_alias(binaries: Path, command: str, flag: str) -> bool:
    """Whether a command accepts a flag that its help does not list."""
    # The flag may take the first -h as its value. The second keeps the command from running.
    result = run(binaries, [*command.split(), flag, "-h", "-h"])
    return f"unexpected argument '{flag}'" not in result.stderr


def add_keys(names: Names, schema: Json, path: str) -> None:
    """Adds the keys of a JSON Schema, and the values of its enumerations."""
    for choice in schema.get("anyOf", []):
        add_keys(names, choice, path)
    parent, _, name = path.rpartition(".")
    for value in schema.get("enum", []):
        names[f"keys {parent}"].add(f"{name}={value}")
    for name, child in schema.get("properties", {}).items():
        names[f"keys {path}"].add(name)
        add_keys(names, child, f"{path}.{name}")
    for member, suffix in (("additionalProperties", ".*"), ("items", "[]")):
        if isinstance(schema.get(member), dict):
            add_keys(names, schema[member], path + suffix)


def add_routes(names: Names, openapi: Json) -> None:
    """Adds each route with its query parameters and the members of its request body."""

    def resolved(value: Json) -> Json:
        if "$ref" not in value:
            return value
        _, _, section, name = value["$ref"].split("/")
        return resolved(openapi["components"][section][name])

    def members(schema: Json) -> Iterator[str]:
        schema = resolved(schema)
        yield from schema.get("properties", {})
        for choice in (c for kind in ("allOf", "anyOf", "oneOf") for c in schema.get(kind, [])):
            yield from members(choice)

    for path, methods in openapi["paths"].items():
        shared = methods.pop("parameters", [])
        for method, operation in methods.items():
            words = names[f"route {method.upper()} {re.sub(r'{[^}]*}', '*', path)}"]
            parameters = map(resolved, shared + operation.get("parameters", []))
            words.update(f"?{p['name']}" for p in parameters if p["in"] == "query")
            for content in operation.get("requestBody", {}).get("content", {}).values():
                words.update(members(content["schema"]))


def add_metrics(names: Names, exposition: str) -> None:
    """Adds each metric with its type, its labels and their fixed values."""
    words: set[str] = set()
    for line in exposition.splitlines():
        if line.startswith("# TYPE "):
            _, _, name, kind = line.split()
            words = names[f"metric {name}"]
            words.add(kind)
        elif not line.startswith("#"):
            for label, value in re.findall(r'(\w+)="([^"]*)"', line):
                words.add(f"{label}=*" if label in VARIABLE_LABELS else f"{label}={value}")


class Node(NamedTuple):
    ingest: str
    admin: str
    directory: Path


def fetch(url: str | urllib.request.Request) -> str:
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(url, timeout=TIMEOUT_S) as response:
        return str(response.read().decode())


@contextmanager
def running_node(binaries: Path) -> Iterator[Node]:
    """Runs a node in a temporary directory."""
    with socket.create_server(("127.0.0.1", 0)) as ingest, socket.create_server(("127.0.0.1", 0)) as admin:
        ports = {"ingest_port": ingest.getsockname()[1], "admin_port": admin.getsockname()[1]}
    url = f"http://127.0.0.1:{ports['admin_port']}"
    with tempfile.TemporaryDirectory(prefix="ankusa-names-") as directory:
        log = Path(directory, "log")
        Path(directory, "ankusa.yml").write_text(NODE_CONFIG.format(**ports))
        with log.open("w") as output:
            command = [str(binaries / "ankusa"), "serve", "--config", "ankusa.yml"]
            node = subprocess.Popen(command, cwd=directory, env=ENVIRONMENT, stdout=output, stderr=output)
        try:
            deadline = time.monotonic() + TIMEOUT_S
            while True:
                try:
                    fetch(f"{url}/ready")
                    break
                except OSError:
                    if node.poll() is not None or time.monotonic() > deadline:
                        sys.exit(f"the node did not become ready:\n{log.read_text()}")
                    time.sleep(0.1)
            yield Node(f"http://127.0.0.1:{ports['ingest_port']}", url, Path(directory))
        finally:
            node.kill()
            node.wait()


def offered(binaries: Path) -> Names:
    names: Names = defaultdict(set)
    for command in PROGRAMS + HIDDEN_COMMANDS:
        add_command(names, binaries, command)
    add_keys(names, json.loads(run(binaries, ["ankusa", "config-schema"]).stdout), "$")
    for rules in ALERT_RULES.glob("alerts*.yml"):
        names["alerts"].update(re.findall(r"- alert: (\w+)", rules.read_text()))
    with running_node(binaries) as node:
        add_routes(names, json.loads(fetch(f"{node.admin}/openapi.json")))
        add_metrics(names, fetch(f"{node.admin}/metrics"))
    return names


def key_defaults(binaries: Path) -> dict[str, str]:
    """The default of each key in the reference. Unlike the schema, it also describes computed defaults."""
    reference = run(binaries, ["ankusa", "config-reference"]).stdout
    defaults = {}
    for key, cell in re.findall(r"^\| `([^` ]+)` \| (.*?) \| .* \| .* \|$", reference, re.MULTILINE):
        # A number can be followed by a shorter form in parentheses.
        literal = re.fullmatch(r"`(.*)`(?: \(.*\))?", cell)
        description = "unset" if cell == "–" else cell.replace("\\<", "<")
        defaults[key] = literal[1] if literal else f"({description})"
    return defaults


def preset_defaults(binaries: Path, presets: set[str]) -> dict[str, str]:
    """The dedupe key and the PRESET_KEYS that each preset gives a source."""
    sources = {
        name: {"provider": name, **PRESET_PARAMETERS.get(name, SECRET), "sinks": [{"type": "log"}]} for name in presets
    }
    with tempfile.TemporaryDirectory(prefix="ankusa-names-") as directory:
        file = Path(directory, "ankusa.yml")
        file.write_text(json.dumps({"sources": sources}, indent=1))
        result = run(binaries, ["ankusa", "print-config", "--json", "--config", str(file)])
    if result.returncode != 0:
        sys.exit(f"a preset refuses its PRESET_PARAMETERS:\n{result.stdout}{result.stderr}")
    values = {key: item["value"] for key, item in json.loads(result.stdout)["keys"].items() if item["value"] is not None}
    defaults = {}
    for name in sorted(presets):
        pattern = re.compile(rf"sources\.{name}\.dedupe\.(?:parts\[\d+\]\.)?(preset|header|json|form|body)")
        parts = [f"{kind[1]} {value}" for key, value in values.items() if (kind := pattern.fullmatch(key))]
        defaults[f"provider {name} dedupe"] = " + ".join(parts) or "(unset)"
        for key in PRESET_KEYS:
            defaults[f"provider {name} {key}"] = str(values.get(f"sources.{name}.{key}", "(unset)"))
    return defaults


def recorded_defaults() -> dict[str, str]:
    lines = (line for line in RECORDED_DEFAULTS.read_text().splitlines() if line and not line.startswith("#"))
    return {setting: value for setting, _, value in (line.partition(" = ") for line in lines)}


def preset_names(binaries: Path) -> set[str]:
    names: Names = defaultdict(set)
    add_keys(names, json.loads(run(binaries, ["ankusa", "config-schema"]).stdout), "$")
    return {word.removeprefix("provider=") for word in names["keys $.sources.*"] if word.startswith("provider=")}


def record_defaults(binaries: Path) -> None:
    presets = preset_names(binaries)
    known, current = recorded_defaults(), key_defaults(binaries) | preset_defaults(binaries, presets)
    # A required key can gain a default without changing any working configuration.
    new = {setting: value for setting, value in current.items() if setting not in known and value != "(required)"}
    with RECORDED_DEFAULTS.open("a") as file:
        file.writelines(f"{setting} = {value}\n" for setting, value in new.items())


def changed_defaults(binaries: Path, released: dict[str, str]) -> Iterator[str]:
    presets = {setting.split()[1] for setting in released if setting.startswith("provider ")}
    current = key_defaults(binaries) | preset_defaults(binaries, presets)
    for setting, value in released.items():
        if current.get(setting) != value:
            yield f"changed default of {setting}: released {value}, now {current.get(setting, '(no such key)')}"


def recorded() -> Names:
    names: Names = defaultdict(set)
    for line in RECORDED.read_text().splitlines():
        if line and not line.startswith("#"):
            subject, _, words = line.partition(":")
            names[subject].update(words.split())
    return names


def record(binaries: Path, version: str) -> None:
    known = recorded()
    for subject, refused in NEVER_ACCEPTED.items() if version == "0.1.0" else ():
        known[subject] |= refused
    lines = [
        " ".join([f"{subject}:", *sorted(words - known.get(subject, set()))]) + "\n"
        for subject, words in sorted(offered(binaries).items())
        if subject not in known or words - known[subject]
    ]
    if lines:
        with RECORDED.open("a") as file:
            file.writelines([f"\n# Since {version}\n", *lines])


def missing(binaries: Path, released: Names) -> Iterator[str]:
    current = offered(binaries)
    for subject, words in released.items():
        kind, _, command = subject.partition(" ")
        if kind == "command" and subject not in current:
            # A command that was renamed or hidden still counts if it works.
            add_command(current, binaries, command)
        if subject not in current:
            yield subject
            continue
        for word in sorted(words - current[subject]):
            if not (kind == "command" and "=" not in word and is_alias(binaries, command, word)):
                yield f"{subject}: {word}"


def check(binaries: Path) -> None:
    released = recorded()
    if lost := list(missing(binaries, released)):
        sys.exit("\n".join(f"released, but missing from this build: {name}" for name in lost))
    print(f"all {sum(1 + len(words) for words in released.values())} released names exist")
    defaults = recorded_defaults()
    if changed := list(changed_defaults(binaries, defaults)):
        advice = (
            "If a change is deliberate, edit its line in drills/releases/recorded/defaults.txt, "
            "and describe it in docs/operate/upgrading.md."
        )
        sys.exit("\n".join([*changed, advice]))
    print(f"all {len(defaults)} released defaults are unchanged")


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["check", bin_dir]:
            check(Path(bin_dir).resolve())
        case ["record", bin_dir, release]:
            record(Path(bin_dir).resolve(), release)
            record_defaults(Path(bin_dir).resolve())
        case ["record-defaults", bin_dir]:
            record_defaults(Path(bin_dir).resolve())
        case _:
            sys.exit(__doc__)
