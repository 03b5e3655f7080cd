"""Joins a second container to the first, as docs/operate/fleet.md says."""

import subprocess

from production import code_blocks, run

from .page import FIRST, SECOND

ADDRESS = "10.0.0.2"
# The handlers, the bucket and the CA.
PORTS = [8080, 9000, 14000]


def connect() -> None:
    """Links the hosts, and gives the second the servers that are on the loopback of the first."""
    subprocess.run(["ip", "link", "add", "eth0", "type", "veth", "peer", "name", "eth0", "netns", SECOND], check=True)
    for host, own, listen, target in [(FIRST, "10.0.0.1", "10.0.0.1", "127.0.0.1"), (SECOND, ADDRESS, "127.0.0.1", "10.0.0.1")]:
        run(f"ip link set eth0 up; ip address add {own}/24 dev eth0", host=host)
        for port in PORTS:
            run(f"systemd-run --socket-property ListenStream={listen}:{port} /lib/systemd/systemd-socket-proxyd {target}:{port}", host=host)


def join() -> None:
    (share,), (install, init), *_ = code_blocks("fleet.md")
    connect()
    run(share)
    run(install, host=SECOND)
    run(init, host=SECOND)


def retire() -> None:
    """A retired host no longer counts for a rehearsal or a change."""
    run("sudo ankusa node retire web-2", host=SECOND)
    rehearse = "sudo ankusa rehearse --from s3://hooks/prod --region us-east-1"
    run(rehearse, "node web-1 would recover")
    run(f"{rehearse} --node-id web-2", "is retired", code=1)
    run("until ankusa node list --json | grep -q '\"retired\"'; do sleep 1; done")
    assert "config pull" not in run("sudo ankusa source add-sink payments --sink later --to pull")
