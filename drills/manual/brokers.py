"""Follows docs/operate/kafka.md to brokers that need TLS and SASL, with a running node and then with a new one.

`drills/packages/install kafka` runs it in a container's network, which has only loopback. The argument is the process ID of the
container's systemd.
"""

import re
import subprocess
import textwrap
from contextlib import ExitStack
from pathlib import Path

from production import ANSWERS, SERVERS, acknowledged, code_blocks, received, run, run_with_traffic, start_servers, wait_for

BROKERS = "127.0.0.1:19291,127.0.0.1:19292,127.0.0.1:19293"
TOPIC = "ankusa.intake.default"
FILE = Path("root/etc/ankusa/ankusa.yml")
SINK = "--source payments --sink app"


def kafka(*arguments: str) -> None:
    subprocess.run([Path(__file__).parent.with_name("kafka"), *arguments], check=True)


def page_block(language: str, word: str) -> str:
    (block,) = (text for text in map("\n".join, code_blocks("kafka.md", language)) if word in text)
    return textwrap.dedent(block).strip()


def edit_intake() -> None:
    run("install -m 640 -g ankusa ca.crt client.crt client.key kafka-password /etc/ankusa")
    settings = page_block("yaml", "sasl:").replace("b1:9092,b2:9092,b3:9092", BROKERS)
    text, count = re.subn(r"^intake:.*\n  type:.*(\n  kafka:.*)?", settings, FILE.read_text(), flags=re.MULTILINE)
    assert count == 1, text
    FILE.write_text(text)


def move_running_node() -> None:
    edit_intake()
    printed = run("sudo ankusa doctor --json", f"--create --topic {TOPIC} --partitions 16", code=1)
    kafka("topic", "create", TOPIC, "16", *re.findall(r"--config ([\w.]+=[\w-]+)", printed))
    # The paused sink leaves hooks that the node must publish to the new log.
    run_with_traffic(f"sudo ankusa sink pause {SINK}; {page_block('sh', 'systemctl restart')}")
    run("sudo ankusa status", f"up, {TOPIC}")


def check_permissions(rehearse: str) -> None:
    run("sudo ankusa backup now")
    kafka("acl", "deny", TOPIC, "Read")
    run("sudo ankusa doctor --json", "cannot read", code=1)
    run(rehearse, "cannot access the intake log", code=1)
    kafka("acl", "allow", TOPIC, "Read")
    kafka("acl", "deny", TOPIC, "Write")
    run("sudo ankusa doctor --json", "cannot write to", code=1)
    kafka("acl", "allow", TOPIC, "Write")
    run_with_traffic(f"sudo ankusa doctor; {rehearse.replace('sudo', 'SIGNING_KEY=' + ANSWERS['SIGNING_KEY'])}")
    assert "another node" not in run("journalctl --unit ankusa --output cat | grep -v INFO || true")


def lose_host(install: str) -> None:
    run("systemctl mask --runtime ankusa; systemctl kill --signal KILL ankusa; systemctl stop ankusa; dpkg --purge ankusa")
    run(f"rm -rf /etc/ankusa /var/lib/ankusa /run/ankusa-init.yml; systemctl unmask --runtime ankusa; {install}")


def set_up_new_node(init: str) -> None:
    # The second run replaces the files of the first.
    for _ in range(2):
        run(f"{init.replace('hooks/prod', 'hooks/new')} --node-id new --kafka {BROKERS}", "files are written", "intake.kafka.sasl", code=1)
    run("systemctl is-active ankusa", code=3)
    edit_intake()
    run(page_block("sh", "systemctl restart"))
    run("sudo ankusa send --source payments --data '[1]'")
    wait_for("the new node's hook", lambda: b"[1]" in received)


def follow_page() -> None:
    (install, init, _, show_key), *_ = code_blocks("production.md")
    (_, replace), (rehearse,) = code_blocks("host-loss.md")
    endpoint = " --endpoint http://127.0.0.1:9000"
    kafka("certificate", "client", str(Path("root/root").absolute()))
    run(f"echo secret >kafka-password; {install}")
    assert "warning: restore" not in run(init + SERVERS, "init --system --from")
    ANSWERS["SIGNING_KEY"] = run(show_key).split()[-1]
    move_running_node()
    check_permissions(rehearse + endpoint)
    lose_host(install)
    run(replace + endpoint)
    run(f"sudo ankusa sink resume {SINK}")
    wait_for("every hook", lambda: acknowledged <= received)
    lose_host(install)
    set_up_new_node(init + SERVERS)
    kafka("kill", "2")
    kafka("kill", "3")
    run("until ankusa status 2>&1 | grep intake_replicas_missing; do sleep 2; done")
    print(f"ok: no hook was refused, and all {len(acknowledged)} arrived after the move and a host loss")


if __name__ == "__main__":
    with ExitStack() as servers:
        servers.callback(kafka, "down")
        kafka("up", "separate")
        start_servers(servers)
        follow_page()
