#!/usr/bin/env python3
"""Follows the manual from one host to two, loses the active one, and replaces it while the CA is down.

`drills/packages/install hosts` runs it in an empty network namespace, which it connects to three containers. The
arguments are the process IDs of their systemd. Ten hooks a second go to a floating address, each only once.
"""

import asyncio
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from threading import Event

from production import ANSWERS, CURL, DOMAIN, SERVERS, acknowledged, code_blocks, loop, post, received, run, start_servers, wait_for

FIRST, SECOND, SPARE = sys.argv[1:]
OUTSIDE = "10.0.0.254"
FLOATING = "10.0.0.100"
ENDPOINT = f" --endpoint http://{OUTSIDE}:9000"
RATE = 10
MISSED_SECONDS_MAX = 5


def shell(command: str) -> None:
    subprocess.run(["sh", "-ec", command], check=True)


def connect_hosts() -> None:
    shell(f"ip link set lo up; ip link add lan up type bridge; ip address add {OUTSIDE}/24 dev lan")
    for number, host in enumerate([FIRST, SECOND, SPARE], 1):
        shell(f"ip link add host{number} up master lan type veth peer name eth0 netns {host}")
        run(f"hostname hooks-{number}; echo 127.0.1.1 hooks-{number} >>/etc/hosts", host=host)
        run(f"ip link set eth0 up; ip address add 10.0.0.{number}/24 dev eth0", host=host)


def start_keepalived(host: str) -> None:
    (lines,) = code_blocks("fleet.md", "text")
    Path(f"/proc/{host}/root/etc/keepalived/keepalived.conf").write_text("\n".join(lines) + "\n")
    run("systemctl restart keepalived", host=host)


@contextmanager
def traffic(what: str, missed_max: int) -> Iterator[None]:
    """Sends hooks during the block, with a provider's timeout of ten seconds."""
    is_done = Event()

    async def send() -> list[float | BaseException]:
        posts: list[asyncio.Task[float]] = []
        start = loop.time()
        while not is_done.is_set():
            posts.append(loop.create_task(asyncio.wait_for(post(False, FLOATING), 10)))
            await asyncio.sleep(start + len(posts) / RATE - loop.time())
        return await asyncio.gather(*posts, return_exceptions=True)

    sending = asyncio.run_coroutine_threadsafe(send(), loop)
    yield
    is_done.set()
    results = sending.result()
    missed = [(number, result) for number, result in enumerate(results) if not isinstance(result, float)]
    assert len(missed) <= missed_max, f"{what}: {len(missed)} hooks were missed: {missed[:20]}"
    print(f"ok: {what}: {len(missed)} of {len(results)} hooks were missed", flush=True)


def wait_for_hooks(count: int) -> None:
    target = len(acknowledged) + count
    wait_for("more hooks", lambda: len(acknowledged) >= target)


def wait_for_problem(host: str, code: str, is_present: bool) -> None:
    loop_word = "until" if is_present else "while"
    run(f"{loop_word} ankusa status --node 2>&1 | grep -q {code}; do sleep 2; done; ankusa status --node || true", host=host)


def check_mistakes(replace: str, join: str) -> None:
    run(replace.replace("hooks/prod", "hooks/other"), "Check the bucket and the prefix", code=1, host=SPARE)
    run(replace.replace("sudo", "SIGNING_KEY=another-key-of-some-length"), "signing key is wrong", code=1, host=SPARE)
    run(join, "ankusa config share", code=1, host=SPARE)
    run(join + " --node-id hooks-1", "already has a node hooks-1", code=1, host=SPARE)
    assert run("diff /usr/share/ankusa/ankusa.yml /etc/ankusa; ls /etc/ankusa", host=SPARE).split() == ["ankusa.env", "ankusa.yml"]


def follow_manual(ca: subprocess.Popen[bytes]) -> None:
    (install, init, _, show_key), (add, *_) = code_blocks("production.md")
    (_, replace), (rehearse,) = code_blocks("host-loss.md")
    (share,), (_, join), (pull,), *_ = code_blocks("fleet.md")
    replace += ENDPOINT + " --node-id hooks-1"
    start_keepalived(FIRST)
    for host in [FIRST, SECOND, SPARE]:
        run(install, host=host)
    run((init + SERVERS).replace("127.0.0.1", OUTSIDE), "can unlock them")
    ANSWERS["SIGNING_KEY"] = run(show_key).split()[-1]
    check_mistakes(replace, join + ENDPOINT)
    ca.kill()

    with traffic("a second host, a change and a rehearsal", 0):
        run(share)
        run(join + ENDPOINT, "delivered twice", host=SECOND)
        start_keepalived(SECOND)
        run(add)
        wait_for_problem(SECOND, "configuration_outdated", True)
        run(pull, "code/app delivers on loopback", host=SECOND)
        wait_for_problem(SECOND, "configuration_outdated", False)
        run("sudo ankusa sink pause --source payments --sink app")
        run(rehearse + ENDPOINT + " --node-id hooks-1", "would recover", host=SPARE)
        run(replace, "owner_running", "ankusa take-over", code=1, host=SPARE)
        wait_for_hooks(20 * RATE)
        run("systemctl stop ankusa; test ! -e /var/lib/ankusa/store.json; dpkg --purge ankusa; rm -r /etc/ankusa", host=SPARE)

    with traffic("the loss of the active host", MISSED_SECONDS_MAX * RATE):
        wait_for_hooks(RATE)
        run("ip address show eth0", FLOATING)
        shell("ip link set host1 nomaster")
        os.kill(int(FIRST), signal.SIGKILL)
        wait_for_hooks(10 * RATE)

    with traffic("a replacement without the CA", 0):
        wait_for_problem(SECOND, "peer_missing", True)
        run(install, host=SPARE)
        run(replace, "becomes node hooks-1", host=SPARE)
        shell(f"{CURL} --cacert root/root/issuer.pem --resolve {DOMAIN}:443:10.0.0.3 https://{DOMAIN}/ready")
        wait_for_problem(SECOND, "peer_missing", False)
        run("sudo ankusa source show --source code; sudo ankusa sink resume --source payments --sink app", host=SPARE)
    wait_for("every acknowledged hook", lambda: acknowledged <= received)
    assert "configuration_" not in run("sudo ankusa status", host=SPARE)
    run("systemctl stop ankusa; sudo ankusa take-over; sudo ankusa backup now", "service has started", host=SPARE)
    print(f"ok: all {len(acknowledged)} acknowledged hooks arrived")


if __name__ == "__main__":
    connect_hosts()
    ANSWERS["NOTIFY_URL"] = f"http://{OUTSIDE}:8080/chat"
    with ExitStack() as servers:
        follow_manual(start_servers(servers, OUTSIDE, FLOATING))
