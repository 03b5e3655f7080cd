"""Performs docs/operate/routine.md in a seeded order. No hook may be refused or missing, and the chat must stay silent.

`drills/packages/install routine` runs it in a container's network, which has only loopback. The arguments are the process ID of
the container's systemd, the seed, and the packages. The first package sets the host up, and the page's upgrade installs
the last. Those between them are installed first, because the page needs the commands of the current release.
SECOND_HOST can name the systemd of another container, which joins the first and gets hooks too.
"""

import random
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

from production import ANSWERS, DOMAIN, ENVIRONMENT, SECRET, SERVERS, code_blocks, run, start_servers, wait_for

from . import bucket_keys, second_host
from .handlers import APP, MOVED_APP, Handlers
from .page import HOSTS, SECOND, TWO_HOSTS, root_of, sections
from .provider import Provider
from .tasks import FIRST_KEY, NEW_DOMAIN, TASKS, World

# Exceeds `lifecycle.problem_delay_ms`, so that a problem of the last task reaches the chat.
QUIET_SECONDS = 45


def prepare_host() -> None:
    """Makes the page's names, public CA and Amazon S3 refer to the drill's servers."""
    for number, host in enumerate(HOSTS, 1):
        names = f"localhost web-{number} {DOMAIN} {NEW_DOMAIN} app.internal billing.internal"
        run(f"hostname web-{number}; echo 127.0.0.1 {names} >/etc/hosts", host=host)
        (root_of(host) / "etc/sudoers.d/endpoint").write_text("Defaults env_keep += AWS_ENDPOINT_URL\n")
    ENVIRONMENT.update(CURL_CA_BUNDLE="/root/issuer.pem", AWS_ENDPOINT_URL=bucket_keys.ENDPOINT)


def take_test_alert(handlers: Handlers) -> None:
    wait_for("the test alert", lambda: len(handlers.chat) >= 2)
    raised, cleared = handlers.chat
    assert b"Next step" in raised and b"cleared" in cleared and b"test" in raised, handlers.chat
    handlers.chat.clear()


def set_up(world: World) -> None:
    (install, init, _, show_key), *_ = code_blocks("production.md")
    bucket_keys.create(*FIRST_KEY)
    ANSWERS["AWS_ACCESS_KEY_ID"] = FIRST_KEY[0]
    world.download_package()
    run(install)
    run(init + SERVERS)
    ANSWERS["SIGNING_KEY"] = run(show_key).split()[-1]
    take_test_alert(world.handlers)
    if SECOND:
        second_host.join()
        world.provider.addresses.append(second_host.ADDRESS)


def check(world: World) -> None:
    world.provider.send_more()
    assert not world.handlers.chat, f"false alarms: {world.handlers.chat}"
    assert not world.handlers.unverified, f"a handler could not verify these: {world.handlers.unverified[:5]}"


def perform(heading: str, world: World) -> Iterator[str]:
    section = sections()[heading]
    for _ in TASKS[heading](section, world):
        check(world)
        yield heading
    check(world)
    assert not section.steps, f"the drill did not run these commands: {section.steps}"


def perform_page(world: World, order: random.Random) -> None:
    assert sections().keys() == {*TASKS, TWO_HOSTS}, "the page and the drill have different tasks"
    while len(world.packages) > 1:
        list(perform("Upgrade", world))
    unfinished = {heading: perform(heading, world) for heading in TASKS}
    while unfinished:
        heading = order.choice(list(unfinished))
        print(f"## {heading}")
        if not next(unfinished[heading], None):
            del unfinished[heading]


def main() -> None:
    seed, *packages = sys.argv[2:]
    provider, handlers = Provider(), Handlers()
    world = World(provider, handlers, [Path(package) for package in packages])
    with ExitStack() as servers:
        start_servers(servers, consumer=handlers.serve)
        prepare_host()
        set_up(world)
        provider.start()
        check(world)
        perform_page(world, random.Random(int(seed)))
        time.sleep(QUIET_SECONDS)
        check(world)
        provider.stop()
        handlers.wait_for(provider.bodies("payments"), APP, MOVED_APP)
        run("sudo ankusa report --check --strict")
        # The silence counts only if an alert can still reach the chat.
        run("sudo ankusa status --test-notification")
        take_test_alert(handlers)
        # This comes last, because the report takes a request with the revoked secret for a missed event.
        assert provider.probe(SECRET).startswith(b"http/1.1 401")
        if SECOND:
            second_host.retire()
    print(
        f"ok: {len(TASKS)} tasks on {len(HOSTS)} host(s) with seed {seed}, starting from {Path(packages[0]).name}: {len(provider.sent)} hooks were "
        f"accepted within {provider.slowest_seconds:.1f} s each and delivered, without an alarm"
    )


main()
