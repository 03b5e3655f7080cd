"""Follows "A fleet on Kafka" in docs/operate/kafka.md, on brokers that need TLS and SCRAM, and loses a host with waiting hooks.

`drills/packages/install kafka-fleet` runs it like hosts.py. It replaces only the addresses of the brokers, the bucket and the CA.
"""

import os
import re
import signal
import subprocess
from contextlib import ExitStack
from pathlib import Path

from brokers import BROKERS, kafka
from hosts import ENDPOINT, FIRST, FLOATING, OUTSIDE, RATE, SECOND, SPARE, connect_hosts, shell, traffic, wait_for_hooks
from production import ANSWERS, SERVERS, acknowledged, code_blocks, run, start_servers, wait_for

TOOLS = {
    "kafka-topics.sh": "org.apache.kafka.tools.TopicCommand",
    "kafka-acls.sh": "org.apache.kafka.tools.AclCommand",
    "kafka-configs.sh": "kafka.admin.ConfigCommand",
    "kafka-console-consumer.sh": "org.apache.kafka.tools.consumer.ConsoleConsumer",
}
SINK = "--source payments --sink app"
# HAProxy notices a lost host after three checks.
MISSED_SECONDS_MAX = 15


def as_administrator(script: str) -> str:
    """Runs Kafka's tools. The broker's jars come without their scripts."""
    launcher = Path(__file__).parent.with_name("kafka")
    functions = "".join(f'{name}() {{ {launcher} java {main} "$@"; }}\n' for name, main in TOOLS.items())
    # The launcher changes the directory.
    script = script.replace("client.properties", str(Path("client.properties").absolute()))
    print("$", script, flush=True)
    return subprocess.check_output(["bash", "-ec", f"{functions}BROKERS={BROKERS}\n{script}"], text=True)


def prepare_cluster() -> None:
    """Adds an administrator, and leaves the node's user only what the page grants."""
    server = "--bootstrap-server 127.0.0.1:19091"
    as_administrator(f"""kafka-configs.sh {server} --alter --user admin --add-config 'SCRAM-SHA-512=[password=another]'
        kafka-acls.sh {server} --remove --force --topic '*'
        kafka-acls.sh {server} --add --allow-principal User:admin --operation All --cluster --topic '*' --group '*'""")
    home = Path("root/root").absolute()
    kafka("certificate", "client", str(home))
    shell(f"cat {home}/client.key {home}/client.crt >admin.pem")
    Path("client.properties").write_text(f"""security.protocol=SASL_SSL
        ssl.truststore.type=PEM
        ssl.truststore.location={home}/ca.crt
        ssl.keystore.type=PEM
        ssl.keystore.location={Path.cwd()}/admin.pem
        sasl.mechanism=SCRAM-SHA-512
        sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required username="admin" password="another";
        """)


def start_haproxy(stack: ExitStack, name: str, settings: str, host: str = str(os.getpid())) -> None:
    Path(f"{name}.cfg").write_text(f"global\nmaxconn 1000\n{settings}\n")
    stack.callback(subprocess.Popen(["nsenter", "--target", host, "--net", "haproxy", "-q", "-db", "-f", f"{name}.cfg"]).kill)


def relay_brokers(stack: ExitStack) -> None:
    """The brokers advertise loopback addresses, so each host needs them on its own."""

    def relay(source: str, target: str) -> str:
        return f"listen brokers\nmode tcp\nbind {source}:19291-19293\nserver next {target}"

    start_haproxy(stack, "relay", relay(OUTSIDE, "127.0.0.1"))
    for host in [FIRST, SECOND, SPARE]:
        start_haproxy(stack, f"relay-{host}", relay("127.0.0.1", OUTSIDE), host)


def steps() -> list[list[str]]:
    def with_addresses(line: str) -> str:
        if "--domain" in line:
            return line + SERVERS.replace("127.0.0.1", OUTSIDE)
        return line + ENDPOINT if "ankusa init" in line else line.replace("b1:9093,b2:9093,b3:9093", BROKERS)

    return [[with_addresses(line) for line in block] for block in code_blocks("kafka.md", section="A fleet on Kafka")]


def check_mistakes(init: str) -> None:
    ANSWERS["KAFKA_PASSWORD"] = "mistyped"
    run(init, "password", "nothing was changed", code=1)
    ANSWERS["KAFKA_PASSWORD"] = "secret"
    other = init.replace("--topic ankusa.intake", "--topic other")
    for tool in ["kafka-acls.sh", "kafka-topics.sh"]:
        printed = run(f"stty cols 60 rows 24; {other}", code=1)
        (command,) = re.findall(rf"^ +({tool} .*?)\r?$", printed, re.MULTILINE)
        as_administrator(command)
    assert run("ls /etc/ankusa").split() == ["ankusa.env", "ankusa.yml"]


def follow_page(stack: ExitStack) -> None:
    topics, first, second, consume, replace = steps()
    as_administrator("\n".join(topics))
    (balancer,) = code_blocks("fleet.md", "haproxy")
    start_haproxy(stack, "balancer", "\n".join(balancer))
    check_mistakes("\n".join(first[:3]))
    ANSWERS["SIGNING_KEY"] = run("\n".join(first), "The service is running").split()[-1]
    run("\n".join(second), "without a search of the intake log", host=SECOND)
    run("sudo test ! -e /var/lib/ankusa/new-node", host=SECOND)
    assert re.search("ankusa_idempotency_key:.*evt_1", as_administrator("\n".join(consume)))
    run("sudo ankusa doctor", "PASSED", host=SECOND)
    run("sudo ankusa check-config --strict", host=SECOND)

    run(f"sudo ankusa sink pause {SINK}")
    with traffic("two hosts", 0):
        wait_for_hooks(10 * RATE)
    with traffic("the loss of a host", MISSED_SECONDS_MAX * RATE):
        wait_for_hooks(RATE)
        shell("ip link set host1 nomaster")
        os.kill(int(FIRST), signal.SIGKILL)
        wait_for_hooks(MISSED_SECONDS_MAX * RATE)
    run("ip address flush dev eth0; ip address add 10.0.0.1/24 dev eth0", host=SPARE)
    with traffic("the replacement", 0):
        run("\n".join(replace), "becomes node hooks-1", host=SPARE)
        run(f"sudo ankusa sink resume {SINK}", host=SPARE)

    read_all = "\n".join(consume).replace("--max-messages 1", "--timeout-ms 15000")
    wait_for("every hook", lambda: acknowledged <= set(re.findall(rb'\{"id":"evt_\w+"\}', as_administrator(read_all).encode())))
    print(f"ok: all {len(acknowledged)} acknowledged hooks are in the topic")


if __name__ == "__main__":
    connect_hosts()
    shell(f"ip address add {FLOATING}/24 dev lan")
    with ExitStack() as servers:
        servers.callback(kafka, "down")
        kafka("up")
        prepare_cluster()
        relay_brokers(servers)
        start_servers(servers, OUTSIDE, FLOATING)
        follow_page(servers)
