"""Follows the README and "Qualify a server" on the brokers of drills/kafka, which must be up."""

import json
import os
import subprocess
import unittest
from pathlib import Path

from reader import blocks, require_free
from terminal import BINARY, REPOSITORY, scratch_directory

KAFKA = REPOSITORY / "drills/kafka"
BROKER = "127.0.0.1:19091"
SECURE_BROKER = "127.0.0.1:19291"
BRIEFLY = "--quick --rounds 1 --duration 500ms --connections 8 --cores 1 --connections-per-core 8"


def kafka(words: str) -> str:
    return subprocess.check_output([KAFKA, *words.split()], text=True, timeout=90)


def topics() -> set[str]:
    listed = kafka(f"java org.apache.kafka.tools.TopicCommand --bootstrap-server {BROKER} --list --exclude-internal")
    return set(listed.split())


def report(directory: Path, options: str, password: str = "secret") -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [BINARY.with_name("ankusa-bench"), *f"report --out . {options}".split()],
        cwd=directory,
        env={"PATH": os.environ["PATH"], "KAFKA_PASSWORD": password},
        capture_output=True,
        text=True,
        timeout=300,
        check=False,
    )


class OnKafka(unittest.TestCase):
    def test_the_readme_loses_a_host(self) -> None:
        _, page = (REPOSITORY / "README.md").read_text().split("\n## Lose the host\n")
        loss, result, *_ = blocks(page)
        _, section = (REPOSITORY / "drills/README.md").read_text().split("\n## Lose a host on Kafka\n")
        preparation, *_ = blocks(section)
        build, *commands = preparation.text.splitlines()
        self.assertEqual(build, "cargo build")
        self.assertLessEqual(len(commands), 2)
        count = f'drills/kafka java org.apache.kafka.tools.GetOffsetShell --bootstrap-server {BROKER} --topic "$ANKUSA_INTAKE_TOPIC"'
        require_free(4000)
        before = topics()
        with scratch_directory() as clone:
            (clone / "target/debug").mkdir(parents=True)
            (clone / "target/debug/ankusa").symlink_to(BINARY)
            for name in ("docs", "drills"):
                (clone / name).symlink_to(REPOSITORY / name)
            environment = {"PATH": os.environ["PATH"], "ANKUSA_KAFKA_DIR": str(Path(kafka("where").strip()).parent)}
            output = subprocess.check_output(
                ["timeout", "120", "bash", "-ec", "\n".join(commands)], input=loss.text + count, cwd=clone, env=environment, text=True
            )
        self.assertIn(result.text, output)
        self.assertRegex(output, r"ankusa-demo-\d+:0:2\d\n")
        self.assertEqual(topics(), before)

    def test_the_report_deletes_its_own_topics(self) -> None:
        before = topics()
        with scratch_directory() as directory:
            result = report(directory, f"{BRIEFLY} --kafka {BROKER}")
            self.assertEqual(result.returncode, 0, result.stderr)
            page = (directory / "index.html").read_text()
        self.assertRegex(page, r"(?s)No target.*<svg.*<td>Kafka<td>1<.*<td>disk<td>1<.*each replica stored [\d,]+ bytes")
        self.assertEqual(topics(), before)

    def test_a_hold_without_a_backup_recommends_nothing(self) -> None:
        with scratch_directory() as directory:
            result = report(directory, f"--rate 50 --p99 10s --hold 5s --kafka {BROKER}")
            self.assertEqual(result.returncode, 3, result.stdout + result.stderr)
            sizing = json.loads((directory / "report.json").read_text())["more"]["sizing"]
        self.assertEqual((sizing["verdict"], sizing["cores"]), ("unknown", None))
        self.assertGreater(sizing["trials"][0]["samples"][-1]["waits"]["intake_log_s"], 0)

    def test_the_report_logs_in_and_takes_only_an_empty_topic(self) -> None:
        name = f"qualify-{os.getpid()}"
        kafka(f"topic create {name} 2")
        self.addCleanup(kafka, f"topic delete {name}")
        login = (
            f"{BRIEFLY} --kafka {SECURE_BROKER} --ssl-ca tls/ca.crt --ssl-cert tls/client.crt --ssl-key tls/client.key "
            "--sasl scram_sha_512 --sasl-username ankusa --rates 50"
        )
        with scratch_directory() as directory:
            (directory / "tls").symlink_to(Path(kafka("where").strip()) / "tls")
            self.assertIn("password", report(directory, login, password="wrong").stderr)
            self.assertIn("add --topic", report(directory, login).stderr)
            result = report(directory, f"{login} --topic {name}")
            self.assertEqual(result.returncode, 0, result.stderr)
            self.assertIn("is not empty", report(directory, f"{login} --topic {name}").stderr)
        self.assertIn(name, topics())


if __name__ == "__main__":
    unittest.main()
