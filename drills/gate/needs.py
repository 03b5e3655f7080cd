"""Where each need of a part comes from. drills/servers/tools installs the needs that are not listed here."""

import shutil
from collections.abc import Sequence

# For a part that uses the build. The tests also call some of these.
BUILD_PACKAGES = ["gcc", "g++", "make", "pkg-config", "libssl-dev", "openssl", "curl", "git", "ca-certificates", "procps"]
# Debian packages that a part names directly.
PACKAGES = {"debootstrap", "dpkg-dev", "e2fsprogs", "iproute2", "mount", "python3-venv", "runc", "systemd-container", "tzdata", "xfsprogs"}
# Programs whose Debian package is installed unless they are on PATH.
PACKAGE_OF_PROGRAM = {
    "java": "default-jre-headless",
    "luacheck": "lua-check",
    "mvn": "maven",
    "node": "nodejs",
    "tinyproxy": "tinyproxy-bin",
    **{name: name for name in ("chromium", "faketime", "jq", "lintian", "npm", "podman", "shellcheck", "strace", "valgrind", "zstd")},
}
# These go to target/python.
PYTHON_LIBRARIES = {
    "django": "6.1.4", "fastapi": "0.172.0", "h2": "4.4.1", "httpcore": "1.0.9", "kafka-python": "3.0.13", "matplotlib": "3.11.2",
    "nats-py": "2.17.0", "stripe": "17.2.0", "twilio": "9.14.1", "uvicorn": "0.59.1",
}
PYTHON_VERSIONS = {**PYTHON_LIBRARIES, "gunicorn": "27.0.1", "mypy": "2.5.0", "ruff": "0.17.9"}
IMPLIED = {"kafka": ["java", "mvn"], "postgres": ["tzdata"], **{name: ["python3-venv"] for name in PYTHON_VERSIONS}}


def is_program(need: str) -> bool:
    return need not in {*PACKAGES, *PYTHON_LIBRARIES}


def debian_packages(needs: Sequence[str]) -> list[str]:
    wanted = {*needs, *(implied for need in needs for implied in IMPLIED.get(need, []))}
    of_programs = {package for program, package in PACKAGE_OF_PROGRAM.items() if program in wanted and not shutil.which(program)}
    return sorted(of_programs | (wanted & PACKAGES))


def python_requirements(needs: Sequence[str]) -> list[str]:
    return [f"{need}=={PYTHON_VERSIONS[need]}" for need in needs if need in PYTHON_VERSIONS]


def servers(needs: Sequence[str]) -> list[str]:
    return [need for need in needs if need not in {"sudo", "kafka", *PACKAGES, *PACKAGE_OF_PROGRAM, *PYTHON_VERSIONS}]
