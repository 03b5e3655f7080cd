"""Every part of the gate, in the order in which it runs. model.py describes the columns."""

import os

from model import Lane, Part, Permit, Tier

DEFAULT = Tier.DEFAULT
SECOND = Tier.SECOND
LONG = Tier.LONG

# The files that second-tier parts depend on.
EVERY_PART = r"Cargo\.(toml|lock)|drills/(check|gate/|tools|harness/)"
# For parts that are in the second tier only because the default gate must end within 30 minutes.
PRODUCT = "(engine|wal|net|intake|recovery)/|drills/(src|sim)/"
STORE = "wal/|recovery/|engine/src/(commit|shard|node|host_loss|operations)/"
INTAKE = "intake/|engine/src/config/(connection|areas/(broker_sinks|intake)|sink_types/(mod|kafka|jetstream))|engine/src/commit/(dual|log)/|engine/src/delivery/sinks/(broker|clients/mod)|engine/tests/node/(broker_sinks|dual)/"
SINKS = "net/|engine/src/config/areas/(sink_auth|sinks|delivery)|engine/src/delivery/|engine/tests/node/(consumers|sink_auth)/"
QUEUES = "engine/src/config/(connection|areas/(broker_sinks|sink_auth|sinks))|engine/src/(config/sink_types|delivery/sinks)/|engine/tests/node/broker_sinks/|drills/queues/"
ADMIN = "engine/src/admin/|engine/console/|drills/(browser/|console)"
OPERATOR = f"{STORE}|engine/src/(health|jobs|records|fleet)/|drills/src/fleet/"

FLEET = "minio valkey-server haproxy"
SMALL_HOST = [Permit.MOUNTS, Permit.DEVICES, Permit.CGROUPS]

SEED = int(os.environ.get("ANKUSA_SIM_SEED") or 1)
DRILLS = "target/debug/ankusa-drills"
BINARY = "--binary target/debug/ankusa"
FEW_CUTS = "--cuts 4 --acked 200 --history 0"
GUEST = f"{DRILLS} power-dm {BINARY} --guest --install --guest-timeout 2700"
FLEET_SEEDS = """built_tests '. == "ankusa_engine"' the_fleet_keeps"""
IO_TESTS = """built_tests '. == "live" or . == "node"'"""

# These run during the build.
LINTS = Lane([
    Part("format lints", DEFAULT, "cargo fmt --all -- --check"),
    Part("script lints", DEFAULT, "lint_scripts", needs="shellcheck luacheck ruff mypy"),
    Part("Go lints", DEFAULT, "lint_go", needs="gofmt"),
    Part("link lints", DEFAULT, "drills/links.py"),
    Part("console lints", DEFAULT, "drills/console lint"),
])

# These have no timeouts, so they use the CPU time that the nodes of the other parts leave.
BACKGROUND = Lane([
    # This also checks the released Rust API, by compiling drills/releases.
    Part("build tests", DEFAULT, "build_to tests --lib --bins --tests"),
    Part("clippy lints", DEFAULT, "clippy_warnings"),
    Part("chart and workflow lints", DEFAULT, "lint_deployment", needs="helm actionlint"),
    Part("gate", DEFAULT, "some_tests python3 -B drills/test_check.py"),
    Part("one release build", DEFAULT, "one_release_build"),
    Part("sim, tests", DEFAULT, """built_tests '. == "simulation"'"""),
    Part("sim, fleet, short", DEFAULT, f"ANKUSA_FLEET_SEEDS=40 {FLEET_SEEDS}"),
    Part("sim, fleet", SECOND, FLEET_SEEDS, paths=PRODUCT),
    # The tests of drills/sim run the first 60 and 40 of these 100 seeds.
    Part("sim", SECOND, f"{DRILLS} sim --from {SEED + 60} --seeds 40", paths=PRODUCT),
    Part("sim, dual", SECOND, f"{DRILLS} sim --dual --from {SEED + 40} --seeds 60", paths=PRODUCT),
], niceness=19)

# These do not call Cargo, so they can run while it compiles the tests.
NODES = Lane([
    Part("fleet", SECOND, "drill fleet --short", needs=f"{FLEET} kafka", stops_brokers=True, paths=f"{PRODUCT}|drills/(kafka|fleet)"),
    Part("cores", DEFAULT, "drill cores"),
    Part("kill", DEFAULT, "drill kill --kills 4 --acked 300", permits=[Permit.IO_URING]),
    Part("kill, epoll", DEFAULT, f"on_backend {DRILLS} kill {BINARY} --kills 4 --acked 300", on_epoll=True),
    Part("power-fuse, epoll", DEFAULT, f"root_drill power-fuse {FEW_CUTS} --fs ext4 --without-faults",
         needs="sudo", permits=[Permit.MOUNTS, Permit.DEVICES], on_epoll=True),
    Part("power-fuse", DEFAULT, f"root_drill power-fuse {FEW_CUTS} --fs ext4 --without-faults",
         needs="sudo", permits=[Permit.IO_URING, Permit.MOUNTS, Permit.DEVICES]),
    Part("strangers", DEFAULT, f"strangers --short {BINARY}", needs="sudo", permits=SMALL_HOST),
    Part("operator, shared", DEFAULT, "drill operator --only rescue", needs="minio valkey-server"),
    Part("released names", DEFAULT, "drills/releases/names.py check target/debug"),
    Part("released dedupe keys", DEFAULT, "drills/releases/keys.py check target/debug"),
    Part("manual", DEFAULT, "some_tests python3 -B -m unittest discover --verbose --start-directory drills/manual"),
    Part("tests, node", DEFAULT, "node_tests --skip broker_sinks::pull:: --skip at_limits::table:: --skip dual::mistakes::"),
    Part("tests, node, mistakes", SECOND, "node_tests dual::mistakes::", paths=PRODUCT),
    Part("system calls", DEFAULT, "node_tests --ignored io_path::", needs="strace", permits=[Permit.IO_URING, Permit.PTRACE]),
    Part("archive, standard tools", DEFAULT, "node_tests --ignored hooks_are_readable_with_standard_tools", needs="jq zstd"),
    Part("limits", DEFAULT, "node_tests at_limits::table::{free_space,dedupe_keys,tenant_hooks,quarantine_hooks}"),
    Part("delivery to a pull queue", DEFAULT, "node_tests broker_sinks::pull::"),
    Part("delivery to PostgreSQL", DEFAULT, "with_postgres node_tests --ignored with_postgres::two_nodes_leave_one_row",
         needs="postgres"),
])

TESTS = Lane([
    Part("tests", DEFAULT, "other_tests"),
    Part("tests without the ring", DEFAULT, f"without_ring {IO_TESTS} http1:: web:: port:: restart:: dead_letters_are_listed",
         permits=[Permit.IO_URING]),
    Part("tests without the ring, all", SECOND, f"without_ring {IO_TESTS}",
         permits=[Permit.IO_URING], paths="net/|wal/src/disk/|engine/src/platform/"),
    Part("tests on epoll", DEFAULT, f"{IO_TESTS} http1:: web:: port:: client:: dead_letters_are_listed", on_epoll=True),
    Part("tests on epoll, all", SECOND, IO_TESTS, on_epoll=True, paths="net/|wal/src/disk/|engine/src/platform/"),
])

SERVERS = Lane([
    Part("limits, all", SECOND, "node_tests at_limits::table::", paths="wal/|engine/src/|engine/tests/node/at_limits/"),
    Part("tests on MinIO", SECOND, "server_tests with_minio",
         needs="minio", paths=f"{STORE}|engine/src/config/(areas/backup|resolved/(stores|credentials))|engine/src/records/archive/|engine/src/commit/log/bucket/|.*with_minio"),
    Part("bucket policy", SECOND, "some_tests python3 -B drills/manual/bucket_policy.py --verbose",
         needs="minio", paths=f"{STORE}|docs/operate/stores|drills/manual/bucket_policy"),
    Part("tests on Valkey", SECOND, "server_tests with_valkey",
         needs="valkey-server", paths=f"{QUEUES}|engine/(src|tests/node)/dedupe/|engine/src/ingest/pipeline/|engine/src/host_loss/lost_periods|engine/src/(operations|admin)/duplicates|.*with_valkey"),
    Part("tests on NATS", SECOND, "server_tests with_nats", needs="nats-server", paths=f"{INTAKE}|.*with_nats|drills/fleet"),
    Part("tests on Azurite", SECOND, "azurite_tests",
         paths=f"{STORE}|engine/src/config/(areas/backup|resolved/(stores|credentials))|engine/src/commit/log/bucket/|drills/azurite/|engine/tests/node/backups/stores/"),
    Part("tests on Pebble", SECOND, "server_tests with_pebble",
         needs="pebble", paths="net/src/tls|engine/src/.*(acme|certificate)|.*with_pebble"),
    Part("tests with strace", SECOND, "server_tests with_strace", needs="strace", permits=[Permit.PTRACE], paths=STORE),
    Part("tests on gunicorn", SECOND, "server_tests with_gunicorn",
         needs="gunicorn", paths="engine/src/delivery/dispatch/|.*with_gunicorn"),
    Part("handlers of every preset", SECOND, "server_tests handler_of_every_preset",
         paths="engine/src/(config/providers|cli/init)|.*consumers/comparison"),
    Part("small volume", SECOND, "root_tests small_hosts::with_root --skip ::slow::",
         needs="sudo", permits=[Permit.MOUNTS, Permit.DEVICES], paths="engine/src/(config/fit|records/archive)|.*small_hosts"),
    Part("small memory", LONG, "root_tests small_hosts::with_root::slow", needs="sudo", permits=SMALL_HOST),
    Part("wrong clocks", SECOND, "server_tests with_faketime",
         needs="faketime", paths="engine/src/(records|platform)|.*with_faketime"),
    Part("tests on proxies", SECOND, "server_tests with_haproxy with_nginx with_tinyproxy",
         needs="haproxy nginx", paths=f"{SINKS}|engine/src/cli/init"),
    Part("tests on an OAuth2 server", SECOND, "oauth2_tests",
         paths=f"{SINKS}|engine/src/ingest/verify/|engine/tests/node/providers/jwt|drills/oauth2/"),
    Part("tests on PostgreSQL", SECOND, "with_postgres server_tests with_postgres",
         needs="postgres", paths=f"{QUEUES}|docs/(guides/queues|examples/inbox)"),
    Part("provider libraries", SECOND, "provider_tests",
         paths=f"{SINKS}|engine/src/(delivery/signing/|config/providers|cli/listen)|docs/examples/listen|engine/tests/provider_libraries/"),
    Part("HTTP sink conformance", SECOND, "server_tests with_http_consumer", paths=QUEUES),
    Part("tests on RabbitMQ", SECOND, "rabbitmq_tests", needs="rabbitmq-server", paths=QUEUES),
    Part("tests with AWS clients", SECOND, "aws_tests", paths=f"{QUEUES}|engine/src/(pull|delivery)/|.*with_aws_clients"),
    Part("tests on a Pub/Sub fake", SECOND, "pubsub_tests", needs="go", paths="engine/.*(pubsub|google)|drills/queues/"),
    Part("alert rules", SECOND, "drills/alerts", needs="promtool", paths="docs/ops/|drills/alerts"),
    Part("chart", SECOND, "drills/chart.py",
         needs="helm kube-apiserver", paths="engine/packaging/chart/|drills/chart|docs/.*/kubernetes"),
    Part("console", SECOND, f"drills/console test {BINARY}", needs="chromium", paths=ADMIN),
    Part("tests on Kafka", SECOND, "server_tests with_kafka --test-threads=1", needs="kafka", paths=f"{INTAKE}|drills/kafka"),
])

OPERATOR_DRILLS = Lane([
    Part("operator", SECOND, "drill operator --only store --random-only --seeds 2", paths=OPERATOR),
    Part("operator, traffic", SECOND, "drill operator --only traffic --seeds 0", paths=OPERATOR),
    Part("operator, features", SECOND, "drill operator --only features --seeds 1", paths=OPERATOR),
    Part("operator, shared, random", SECOND, "drill operator --only shared --random-only --seed 2 --seeds 1 --runs 3",
         needs="minio valkey-server nats-server", paths=OPERATOR),
    Part("kill, long", LONG, "drill kill --kills 20 --acked 2000", permits=[Permit.IO_URING]),
    Part("kill, long, epoll", LONG, f"on_backend {DRILLS} kill {BINARY} --kills 20 --acked 2000", on_epoll=True),
    Part("kill, 16 cores", LONG, "drill kill --cores 16 --other-cores 4 --kills 4 --acked 300 --without-control"),
    Part("kill, dual", LONG, "drill kill --dual --kills 12 --acked 400"),
    Part("operator, long", LONG, "drill operator --seeds 12"),
    Part("power-fuse, long", LONG, "root_drill power-fuse", needs="sudo", permits=[Permit.IO_URING, Permit.MOUNTS, Permit.DEVICES]),
    Part("power-fuse, long, epoll", LONG, "root_drill power-fuse",
         needs="sudo", permits=[Permit.MOUNTS, Permit.DEVICES], on_epoll=True),
])

FLEET_DRILLS = Lane([
    Part("host-loss", SECOND, "drill host-loss", needs="kafka", paths=f"{STORE}|{INTAKE}|drills/src/fleet/"),
    Part("host-loss, bucket", SECOND, "drill host-loss --intake bucket --rate 200 --hooks 300",
         needs="minio", paths=f"{STORE}|{INTAKE}|drills/src/fleet/"),
    Part("fleet, bucket", SECOND, "drill fleet --short --intake bucket",
         needs=FLEET, paths=f"{INTAKE}|engine/src/(host_loss|fleet)/|drills/src/fleet/"),
    Part("operator, real servers", LONG, "drill operator --real-servers --seeds 1", needs="minio valkey-server kafka"),
    Part("host-loss, disk", LONG, "drill host-loss --wal disk"),
    Part("host-loss, 16 cores", LONG, "drill host-loss --intake bucket --rate 100 --hooks 150 --cores 16,4,16", needs="minio"),
    Part("fleet, long", LONG, "full_fleet", needs=f"{FLEET} kafka"),
    Part("broker", LONG, "drill broker --short --reader drills/read-topic.py", needs="kafka"),
    Part("broker, secure", LONG, "drill broker --secure --short", needs="kafka", stops_brokers=True),
    Part("fleet, disk", LONG, "drill fleet --short --wal disk", needs=FLEET),
    Part("fleet, JetStream", LONG, "full_fleet --intake jetstream", needs=f"{FLEET} nats-server"),
    Part("tests on the OTLP receiver", LONG, "collector_tests", needs="go"),
    Part("rolling upgrade", LONG, "old_release_tests ce498686 with_old_release::nodes_of_both_releases", permits=[Permit.IO_URING]),
    Part("rolling upgrade, 0.3.0", LONG, "old_release_tests b1ef08a7 with_old_release", permits=[Permit.IO_URING]),
])

BUSY = Lane([
    Part("doc tests", LONG, "drills/cargo test --doc"),
    Part("sim, long", LONG, f"{DRILLS} sim --from {SEED} --seeds 2000"),
    Part("sim, dual, long", LONG, f"{DRILLS} sim --from {SEED} --dual --seeds 1000"),
    Part("sim, fleet, long", LONG, "some_tests env ANKUSA_FLEET_SEEDS=2000 drills/cargo test --lib the_fleet_keeps"),
    Part("sim, groups, every step", LONG, "some_tests env ANKUSA_SIM_STRIDE=1 drills/cargo test --lib simulation::groups"),
    Part("sim, enumerated", LONG, f"{DRILLS} sim --enumerate"),
    Part("sim, enumerated, dual", LONG, f"{DRILLS} sim --enumerate --dual"),
    Part("mutations", LONG, f"{DRILLS} mutations"),
    # The guest needs no mounts or devices of this host. On a busy host, one file system can take ten minutes.
    Part("power-dm, guest", LONG, f"as_root env EXPECTED_IO_BACKEND=io_uring {GUEST}",
         needs="sudo", permits=[Permit.INSTALLING, Permit.DEBIAN_AMD64]),
    Part("power-dm, guest, NVMe", LONG, f"as_root env EXPECTED_IO_BACKEND=io_uring {GUEST} --cores 4 --nvme --fs ext4",
         needs="sudo", permits=[Permit.INSTALLING, Permit.DEBIAN_AMD64]),
    Part("power-dm, guest, epoll", LONG, f"as_root env EXPECTED_IO_BACKEND=epoll {GUEST}",
         needs="sudo", permits=[Permit.INSTALLING, Permit.DEBIAN_AMD64]),
])

SOAK = Lane([Part("soak", LONG, "full_soak")])

LAST = Lane([
    Part("strangers, long", LONG, "cargo build --release --locked && strangers", needs="sudo", permits=[Permit.IO_URING, *SMALL_HOST]),
    Part("strangers, long, epoll", LONG, "cargo build --release --locked && strangers", needs="sudo", permits=SMALL_HOST, on_epoll=True),
    Part("power-fuse, dual, ext4", LONG, f"root_drill power-fuse --dual {FEW_CUTS} --fs ext4 --without-faults",
         needs="sudo", permits=[Permit.MOUNTS, Permit.DEVICES]),
    Part("power-fuse, dual, xfs", LONG, f"root_drill power-fuse --dual {FEW_CUTS} --fs xfs",
         needs="sudo", permits=[Permit.MOUNTS, Permit.DEVICES]),
    Part("power-shutdown", LONG, "root_drill power-shutdown", needs="sudo", permits=[Permit.MOUNTS, Permit.DEVICES]),
    Part("disk", LONG, "root_drill disk --fault-ms 2000", needs="sudo", permits=[Permit.MOUNTS, Permit.DEVICES]),
    Part("disk, dual, full", LONG, 'root_drill disk --dual --only "file system full" --fs xfs --without-control',
         needs="sudo", permits=[Permit.MOUNTS, Permit.DEVICES]),
    Part("power-dm", LONG, "root_drill power-dm $(installing echo --install)",
         needs="sudo", permits=[Permit.DEVICE_MAPPER, Permit.MOUNTS, Permit.DEVICES]),
    Part("install", LONG, "env CARGO_TARGET_DIR=target drills/install package cargo", needs="sudo", permits=[Permit.INSTALLING]),
    Part("install, systemd", LONG, f"drills/install systemd {BINARY}", needs="sudo", permits=[Permit.MOUNTS, Permit.INSTALLING]),
    Part("install, production", LONG, f"drills/install production {BINARY}",
         needs="sudo minio pebble", permits=[Permit.MOUNTS, Permit.INSTALLING]),
    Part("install, routine", LONG, f"drills/install routine {BINARY}",
         needs="sudo minio pebble", permits=[Permit.MOUNTS, Permit.INSTALLING]),
    Part("install, routine, from 0.6.0", LONG, f"drills/install upgraded --seed 2 {BINARY}",
         needs="sudo minio pebble", permits=[Permit.MOUNTS, Permit.INSTALLING]),
    Part("install, hosts", LONG, f"drills/install hosts {BINARY}",
         needs="sudo minio pebble", permits=[Permit.MOUNTS, Permit.INSTALLING]),
    Part("install, image", LONG, f"drills/install image {BINARY}", needs="sudo", permits=[Permit.MOUNTS, Permit.INSTALLING]),
    Part("release files", LONG, "release_files", needs="sudo helm", permits=[Permit.MOUNTS, Permit.INSTALLING]),
    # These analyze all dependencies again.
    Part("rustdoc", SECOND, 'env RUSTDOCFLAGS="-D warnings" cargo doc --locked --no-deps --lib --package=ankusa-{engine,wal,net,intake,recovery} --features ankusa-engine/mutations,ankusa-recovery/mutations',
         paths="(engine|wal|net|intake|recovery)/src/"),
    Part("clippy lints, all targets", SECOND, "drills/cargo clippy --all-targets -- -D warnings",
         paths=r"[^/]*/(examples|benches)/.*\.rs"),
    # These build with other features, and the second replaces the node binary, so they come last.
    Part("fuzzing", LONG, 'env ANKUSA_FUZZ_SEED="${ANKUSA_FUZZ_SEED:-1}" drills/fuzz'),
    Part("quick build", LONG, "readme_build", on_epoll=True),
    Part("default features", LONG, "some_tests on_backend cargo test --workspace --locked", on_epoll=True),
])

# The stages run one after the other, and the lanes of a stage side by side.
STAGES = [
    [BACKGROUND, NODES],
    [TESTS],
    [SERVERS, OPERATOR_DRILLS],
    [FLEET_DRILLS],
    [BUSY, SOAK],
    [LAST],
]
