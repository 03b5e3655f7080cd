#!/usr/bin/env python3
"""Follows docs/operate/production.md, and sends hooks through restarts and a replacement from copied files.

`drills/packages/install production` runs it in a container's network, which has only loopback. The argument
is the process ID of the container's systemd.
"""

import asyncio
import hmac
import os
import re
import socket
import ssl
import subprocess
import sys
import time
from asyncio import StreamReader, StreamWriter
from collections import defaultdict
from collections.abc import Awaitable, Callable
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from threading import Event, Thread

DOMAIN = "hooks.example.com"
SECRET = 'whsec_0123456789$"\\abcdef'
ANSWERS = {"NOTIFY_URL": "http://127.0.0.1:8080/chat", "AWS_ACCESS_KEY_ID": "drill"}
SERVERS = " --endpoint http://127.0.0.1:9000 --acme-directory https://127.0.0.1:14000/dir --acme-ca ca.pem"
ENVIRONMENT = {"PATH": "/usr/sbin:/usr/bin", "TERM": "dumb", "LANG": "C.UTF-8", "PAGER": "cat"}
RATE = 100
CURL = "curl -fsS --retry 60 --retry-delay 1 --retry-all-errors"

received: set[bytes] = set()
acknowledged: set[bytes] = set()
idle: defaultdict[str, list[tuple[StreamReader, StreamWriter]]] = defaultdict(list)
loop = asyncio.new_event_loop()
tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)


async def read_message(reader: StreamReader) -> tuple[bytes, bytes]:
    head = (await reader.readuntil(b"\r\n\r\n")).lower()
    return head, await reader.readexactly(int(re.findall(rb"\ncontent-length: (\d+)", head)[0]))


async def consume(reader: StreamReader, writer: StreamWriter) -> None:
    with closing(writer), suppress(EOFError, ConnectionError):
        while True:
            received.add((await read_message(reader))[1])
            writer.write(b"HTTP/1.1 204 No Content\r\n\r\n")


def run(command: str, *expected: str, code: int = 0, host: str = sys.argv[1]) -> str:
    """Runs a command on a terminal in the container, and answers its prompts."""
    print("$", command, flush=True)
    terminal, device = os.openpty()
    shell = ["nsenter", "--target", host, "--all", "timeout", "600", "sh", "-ec", f"cd /root; {command}"]
    child = subprocess.Popen(shell, stdin=device, stdout=device, stderr=device, env=ENVIRONMENT, start_new_session=True)
    os.close(device)
    output = ""
    # Reading fails when the command has closed the terminal.
    with suppress(OSError):
        while chunk := os.read(terminal, 4096):
            output += chunk.decode(errors="replace")
            if prompt := re.search(r"Enter (\w+).*: \Z", output):
                os.write(terminal, f"{ANSWERS.get(prompt[1], SECRET)}\n".encode())
            elif output.endswith("[y/N] "):
                os.write(terminal, b"y\n")
    os.close(terminal)
    print(output, end="", flush=True)
    assert child.wait() == code and SECRET not in output
    assert all(part in output for part in expected), expected
    return output


def line_pattern(shown: str) -> str:
    """The pattern for a line that a page shows. `…` matches any text, a number any number, and a space any spacing."""
    parts = re.split(r"(…|\d+|\s+)", shown.strip())
    return "".join(".*" if part == "…" else r"\d+" if part.isdigit() else r"\s+" if part.isspace() else re.escape(part) for part in parts)


def check_output(shown: list[str], output: str) -> None:
    lines = [line.strip() for line in re.sub(r"\x1b\[[\d;]*[a-zA-Z]", "", output).splitlines()]
    missing = [line for line in shown if line and not any(re.fullmatch(line_pattern(line), actual) for actual in lines)]
    assert not missing, f"the page shows lines that the command did not print: {missing}"


def wait_for(what: str, holds: Callable[[], bool]) -> None:
    deadline = time.monotonic() + 180
    while not holds():
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(0.2)


def code_blocks(page: str, language: str = "sh", section: str | None = None) -> list[list[str]]:
    text = (Path(__file__).parents[2] / "docs/operate" / page).read_text()
    if section:
        _, rest = text.split(f"\n## {section}\n")
        text = rest.split("\n## ")[0]
    return [block.splitlines() for block in re.findall(rf"```{language}\n(.*?)```", text.replace("\\\n", ""), re.DOTALL)]


def start_servers(
    stack: ExitStack,
    address: str = "127.0.0.1",
    node: str = "127.0.0.1",
    consumer: Callable[[StreamReader, StreamWriter], Awaitable[None]] = consume,
) -> subprocess.Popen[bytes]:
    """Starts the servers on `address`, and points the domain to `node`. Returns the CA."""
    new = "openssl req -x509 -newkey rsa:2048 -noenc -subj /CN=pebble -keyout ca.key -out ca.pem 2>/dev/null"
    run(f"{new} -addext subjectAltName=IP:{address} -addext basicConstraints=CA:FALSE")
    Path("pebble.json").write_text("""{"pebble": {"listenAddress": "127.0.0.1:14000", "tlsPort": 443,
        "managementListenAddress": "127.0.0.1:15000", "certificate": "root/root/ca.pem", "privateKey": "root/root/ca.key"}}""".replace("127.0.0.1", address))
    os.makedirs("minio/hooks")
    os.environ.update(MINIO_ROOT_USER="drill", MINIO_ROOT_PASSWORD=SECRET, MINIO_UPDATE="off", PEBBLE_VA_NOSLEEP="1")
    for line in [
        f"minio server --quiet --address {address}:9000 --certs-dir certs minio",
        "pebble-challtestsrv -defaultIPv4= -defaultIPv6=",
        "pebble -config pebble.json -dnsserver 127.0.0.1:8053",
    ]:
        server = subprocess.Popen(line.split(), stdout=subprocess.DEVNULL)
        stack.callback(server.kill)
    run(f"""{CURL} {address}:8055/add-a -d '{{"host": "{DOMAIN}", "addresses": ["{node}"]}}'""")
    run(f"{CURL} {address}:9000/minio/health/cluster")
    run(f"{CURL} --cacert ca.pem https://{address}:15000/roots/0 -o issuer.pem")
    tls.load_verify_locations("root/root/issuer.pem")
    loop.run_until_complete(asyncio.start_server(consumer, address, 8080, backlog=1024))
    thread = Thread(target=loop.run_forever, daemon=True)
    thread.start()
    # After a restart, this one thread must finish the handshakes of all waiting requests within the node's timeout.
    assert thread.native_id is not None
    os.setpriority(os.PRIO_PROCESS, thread.native_id, -20)
    return server


async def connect(reuses: bool, address: str, domain: str) -> tuple[StreamReader, StreamWriter]:
    """Like any connection pool, skips the connections that the server has closed."""
    while reuses and idle[domain]:
        reader, writer = idle[domain].pop()
        if not reader.at_eof() and not writer.is_closing():
            return reader, writer
    return await asyncio.open_connection(address, 443, ssl=tls, server_hostname=domain)


async def request(source: str, headers: str, body: bytes, reuses: bool, address: str, domain: str = DOMAIN) -> bytes:
    """Posts once, and returns the response."""
    reader, writer = await connect(reuses, address, domain)
    writer.write(f"POST /webhooks/{source} HTTP/1.1\r\nhost: {domain}\r\n{headers}\r\ncontent-length: {len(body)}\r\n\r\n".encode() + body)
    head, text = await read_message(reader)
    if reuses and b"connection: close" not in head:
        idle[domain].append((reader, writer))
    else:
        writer.close()
    return head + text


async def post(reuses: bool, address: str = "127.0.0.1") -> float:
    """Sends a new hook once, and returns the response time."""
    start = time.time()
    body = b'{"id":"evt_%s"}' % os.urandom(8).hex().encode()
    signature = hmac.new(SECRET.encode(), b"%d.%s" % (start, body), "sha256").hexdigest()
    response = await request("payments", f"stripe-signature: t={int(start)},v1={signature}", body, reuses, address)
    assert response.startswith(b"http/1.1 201"), response
    acknowledged.add(body)
    return time.time() - start


def run_with_traffic(command: str) -> None:
    """Sends at a fixed rate, whatever the response time. Every other hook has a new connection."""
    delays: list[float] = []
    has_ended = Event()

    async def send() -> list[float | BaseException]:
        posts: list[asyncio.Task[float]] = []
        start = loop.time()
        while not has_ended.is_set():
            delays.append(loop.time() - start - len(posts) / RATE)
            while len(posts) < (loop.time() - start) * RATE:
                posts.append(loop.create_task(asyncio.wait_for(post(len(posts) % 2 == 0), 30)))
            await asyncio.sleep(1 / RATE)
        return await asyncio.gather(*posts, return_exceptions=True)

    sending = asyncio.run_coroutine_threadsafe(send(), loop)
    try:
        run(f"sleep 3; {command}; sleep 2")
    finally:
        has_ended.set()
    results = sending.result()
    refused = [(number, result) for number, result in enumerate(results) if not isinstance(result, float)]
    print(f"the sender was up to {max(delays):.1f} s behind its schedule")
    assert not refused, f"{len(refused)} of {len(results)} hooks were refused: {refused[:20]}"
    print(f"ok: {len(results)} hooks accepted within {max(r for r in results if isinstance(r, float)):.1f} s each")


def check_mistakes(init: str) -> str:
    """Returns the output of the attempt that stores the secrets. A later one does not prompt for them."""
    with socket.create_server(("127.0.0.1", 443)):
        run(init, "port 443", "ss -ltnp", code=1)
    run("umask 077; openssl rand -base64 32 >/etc/ankusa/ankusa.signing-key")
    run(init, "signing-key: Permission denied", "chgrp ankusa", code=1)
    run("rm /etc/ankusa/ankusa.signing-key")
    run(init.replace("s3://hooks", "s3://absent"), "nothing was changed", "absent", code=1)
    assert run("dpkg --verify ankusa; diff /usr/share/ankusa/ankusa.yml /etc/ankusa; ls /etc/ankusa").split() == ["ankusa.env", "ankusa.yml"]
    run("ANKUSA_HTTP_TLS_CERT=/root/ca.pem ANKUSA_HTTP_TLS_KEY=/root/ca.key ankusa check-config", "chmod 640", "https://", code=78)
    output = run(init.replace(DOMAIN, "typo.example.com"), "no certificate for typo.example.com", "point to this host", code=1)
    run("echo '# edited' >>/etc/ankusa/ankusa.yml")
    run(init, "is edited", code=1)
    run("sed -i '$d' /etc/ankusa/ankusa.yml")
    return output


def follow_page() -> None:
    (install, init, send, _), (add, edit, reload, read_log), *_ = code_blocks("production.md")
    (init_output,) = code_blocks("production.md", "text")
    run(install)
    prompts = check_mistakes(init + SERVERS)
    check_output(init_output, prompts + run(init + SERVERS, "terms", "off this host", f"https://{DOMAIN}/webhooks/payments"))
    run(send)
    wait_for("the test hook and alert", lambda: all(text in b"".join(received) for text in [b"ankusa.test", b"Next step"]))
    run(init + SERVERS, "source add", code=1)
    run("sudo ankusa status; sudo ankusa check-config --strict; sudo ankusa doctor")

    for command in 5 * ["sudo systemctl restart ankusa"] + [f"{install} --reinstall", add]:
        node = run("systemctl show --property MainPID ankusa")
        run_with_traffic(command)
        assert (run("systemctl show --property MainPID ankusa") == node) == (command == add)
    wait_for("every hook", lambda: acknowledged <= received)
    run(f"SUDO_EDITOR='sed -i /concurrency:/s/auto/33/' {edit}; {reload}", "dispatch.concurrency")
    run(read_log, "configuration reloaded")

    run_with_traffic("tar -czf files.tgz -C /etc ankusa; sudo ankusa sink pause --source payments --sink app")
    # The replacement has another host name and other user and group IDs.
    run("systemctl mask --runtime ankusa; systemctl kill --signal KILL ankusa; systemctl stop ankusa; dpkg --purge ankusa")
    run("rm -r /etc/ankusa /var/lib/ankusa /run/ankusa-init.yml; userdel ankusa; useradd --system other; hostname other")
    run("systemctl unmask --runtime ankusa")
    waiting = len(acknowledged - received)
    assert waiting > RATE
    run(f"{install}; tar -xzf files.tgz -C /etc; systemctl enable --now ankusa")
    run(f"{CURL} --cacert issuer.pem --resolve {DOMAIN}:443:127.0.0.1 https://{DOMAIN}/ready")
    run_with_traffic("sudo ankusa sink resume --source payments --sink app; sudo ankusa send --source code --data '[1]'")
    wait_for("the recovered hooks", lambda: acknowledged | {b"[1]"} <= received)
    print(f"ok: all {len(acknowledged)} hooks arrived, {waiting} of them from the replacement")


if __name__ == "__main__":
    with ExitStack() as servers:
        start_servers(servers)
        follow_page()
