"""For each section of the page: what happens outside the host between its commands, and what they must achieve.

At a `yield`, other tasks can run. An overlap of two secrets or domains can therefore include a restart.
"""

import json
import re
import shutil
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

from production import ANSWERS, CURL, SECRET, run, wait_for

from . import bucket_keys
from .handlers import APP, BILLING, CODE, MOVED_APP, Handlers
from .page import FIRST, HOSTS, SECOND, TWO_HOSTS, Section, root_of, sections
from .provider import RATE, Provider

NEW_DOMAIN = "events.example.com"
FIRST_KEY = ("first-key", SECRET)


@dataclass
class World:
    provider: Provider
    handlers: Handlers
    # The packages that are not installed yet, oldest first.
    packages: list[Path]

    def download_package(self) -> Path:
        package = self.packages.pop(0)
        for host in HOSTS:
            shutil.copy(package, root_of(host) / "root/ankusa_test.deb")
        return package

    def wait_for_payments(self) -> None:
        self.handlers.wait_for(self.provider.bodies("payments") - self.handlers.dropped, APP, MOVED_APP)


def read_log(section: Section, _: World) -> Iterator[None]:
    section.run(2)
    yield


def change_url(section: Section, world: World) -> Iterator[None]:
    section.run()
    world.handlers.app = MOVED_APP
    start = len(world.provider.sent)
    world.provider.send_more()
    world.handlers.wait_for(world.provider.bodies("payments", start), MOVED_APP)
    yield
    assert not world.provider.bodies("payments", start) & world.handlers.processed[APP]


def add_and_remove_sink(section: Section, world: World) -> Iterator[None]:
    section.run()
    start = len(world.provider.sent)
    yield
    expected = world.provider.bodies("payments", start)
    world.provider.settle()
    section.run()
    end = len(world.provider.sent)
    world.handlers.wait_for(expected, BILLING)
    yield
    assert not world.provider.bodies("payments", end) & world.handlers.processed[BILLING]


def add_and_remove_source(section: Section, world: World) -> Iterator[None]:
    ANSWERS["GITHUB_SECRET"] = world.handlers.secrets["code"] = "the-secret-of-the-code-source"
    section.run()
    world.provider.secrets["code"] = [world.handlers.secrets["code"]]
    yield
    del world.provider.secrets["code"]
    world.provider.send_more()
    section.run()
    world.handlers.wait_for(world.provider.bodies("code"), CODE)
    assert "code" not in run("sudo ankusa source list; ls /etc/ankusa")


def rotate_secret(section: Section, world: World) -> Iterator[None]:
    new = ANSWERS["NEW_SECRET"] = "whsec_the0new0secret0of0payments"
    assert new not in section.run()
    world.provider.secrets["payments"] = [SECRET, new]
    yield
    world.wait_for_payments()
    world.handlers.secrets["payments"] = new
    yield
    world.provider.secrets["payments"] = [new]
    world.provider.send_more()
    section.run()


def rotate_bucket_keys(section: Section, _: World) -> Iterator[None]:
    new = ("NEW_KEY_ID", "NEW_SECRET_KEY")
    bucket_keys.create(*new)
    assert ("every host has the new one" in section.run(2)) == bool(SECOND)
    if SECOND:
        sections()["Rotate the bucket's keys"].run(2, host=SECOND)
    ANSWERS["AWS_ACCESS_KEY_ID"], ANSWERS["AWS_SECRET_ACCESS_KEY"] = new
    # Another task must not come first, because its restart would also apply the new key.
    bucket_keys.revoke(*FIRST_KEY)
    yield
    run("sudo ankusa backup now")


def give_read_access(section: Section, _: World) -> Iterator[None]:
    section.run(3)
    run("useradd --create-home colleague; install -m 600 -o colleague /etc/ankusa/ankusa.support-token /home/colleague/token")
    if SECOND:
        section.steps = sections()[TWO_HOSTS].steps[2:]
        section.run(2)
    pause = section.steps[0].command.replace("status", "sink pause --source payments --sink app")
    section.run(user="colleague")
    yield
    run(f"runuser --login colleague --command '{pause}'", "read_only", code=1)


def change_domain(section: Section, world: World) -> Iterator[None]:
    run(f"""{CURL} 127.0.0.1:8055/add-a -d '{{"host": "{NEW_DOMAIN}", "addresses": ["127.0.0.1"]}}'""")
    section.run(3)
    world.provider.domains = [*world.provider.domains, NEW_DOMAIN]
    yield
    world.provider.domains = [NEW_DOMAIN]
    world.provider.send_more()
    section.run(2)
    names = f"openssl s_client -connect {NEW_DOMAIN}:443 </dev/null 2>/dev/null | openssl x509 -noout -ext subjectAltName"
    run(f"while {names} | grep hooks.example.com; do sleep 1; done; {names}", NEW_DOMAIN)


def resend(section: Section, world: World) -> Iterator[None]:
    handlers = world.handlers
    handlers.has_fault = True
    wait_for("dropped events", lambda: len(handlers.dropped) >= RATE)
    handlers.has_fault = False
    yield
    section.run()
    handlers.wait_for(handlers.dropped, APP, MOVED_APP)


def erase_customer(section: Section, world: World) -> Iterator[None]:
    """The customer has older hooks, which may be in the archive, and one that has just arrived."""
    erased = {world.provider.send_for("cus_42") for _ in range(2)}
    kept = world.provider.send_for("cus_421")
    world.handlers.wait_for(erased, APP, MOVED_APP)
    yield
    erased.add(world.provider.send_for("cus_42"))
    world.handlers.wait_for(erased, APP, MOVED_APP)
    assert "Erased 3 hooks" in section.run()
    listed = run("sudo ankusa hook list --source payments --text cus_42 --json")
    assert set(re.findall(r"evt_\w+", listed)) == {json.loads(kept)["id"]}


def rehearse(section: Section, _: World) -> Iterator[None]:
    section.run(2)
    yield


def upgrade(section: Section, world: World) -> Iterator[None]:
    files = "find /etc/ankusa -type f | sort | xargs sha256sum"
    process = "systemctl show --property MainPID ankusa"
    package = world.download_package()
    for host in HOSTS:
        steps = section if host == FIRST else sections()["Upgrade"]
        before, node = run(files, host=host), run(process, host=host)
        assert "Configuration file" not in steps.run(2, host=host)
        assert run(files, host=host) == before, f"{package.name} changed the configuration"
        assert run(process, host=host) != node, f"{package.name} did not restart the node"
        steps.run(host=host)
    yield


TASKS: dict[str, Callable[[Section, World], Iterator[None]]] = {
    "Check the node and read its log": read_log,
    "Change the handler's URL": change_url,
    "Add or remove a sink": add_and_remove_sink,
    "Add or remove a source": add_and_remove_source,
    "Rotate a provider's secret": rotate_secret,
    "Rotate the bucket's keys": rotate_bucket_keys,
    "Give a colleague read access": give_read_access,
    "Change the domain": change_domain,
    "Resend after a handler's fault": resend,
    "Erase a customer": erase_customer,
    "Rehearse a replacement": rehearse,
    "Upgrade": upgrade,
}
