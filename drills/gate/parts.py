"""Every part of the gate, in the order in which it runs. model.py describes the columns."""

import os

from model import Lane, Mark, Part, Permit, Tests, Tier

DEFAULT = Tier.DEFAULT
SECOND = Tier.SECOND
LONG = Tier.LONG

# The files that second-tier parts depend on.
EVERY_PART = r"Cargo\.(toml|lock)|drills/(check|gate/|servers/tools|harness/)"
# For parts that are in the second tier only because the default gate must end within 30 minutes.
PRODUCT = "(engine|wal|net|intake|recovery)/|drills/(faults|sim)/"
STORE = "wal/|recovery/|engine/(commit/|storage/|cores/src/(log|shard)/|src/node/|backup/|host-loss/|operations/)"
INTAKE = "intake/|engine/config/src/(connection|areas/(broker_sinks|intake)|sink_types/(mod|kafka|jetstream))|engine/(commit/src/dual|cores/src/log)/|engine/delivery/src/sinks/(broker|clients/mod)|engine/tests/node/(broker_sinks|dual)/"
SINKS = "net/|engine/config/src/areas/(sink_auth|sinks|delivery)|engine/delivery/src/|engine/tests/node/(consumers|sink_auth)/"
QUEUES = "engine/config/src/(connection|areas/(broker_sinks|sink_auth|sinks))|engine/(config/src/sink_types|delivery/src/sinks)/|engine/tests/node/broker_sinks/|drills/servers/queues/"
ADMIN = "engine/admin/|engine/api/src/|engine/console/|drills/console/"
# The tests of a sink type also enter a sink in the console's form.
SINK_FORM = "engine/console/(sink-|secrets|source-change|pages/edit-source)|drills/console/(run|browser/(sink-form|steps))"
OPERATOR = f"{STORE}|engine/(api|events|fleet|fleet-dedupe|health|jobs|problems|quarantine)/|drills/faults/src/fleet/"

BROWSER = "chromium node npm"
FLEET = "minio valkey-server haproxy"
DISKS = "sudo e2fsprogs xfsprogs mount"
CONTAINERS = "dpkg-dev debootstrap systemd-container"
SMALL_HOST = [Permit.MOUNTS, Permit.DEVICES, Permit.CGROUPS]

SEED = int(os.environ.get("ANKUSA_SIM_SEED") or 1)
DRILLS = "target/debug/ankusa-drills"
BINARY = "--binary target/debug/ankusa"
FEW_CUTS = "--cuts 4 --acked 200 --history 0"
GUEST = f"{DRILLS} power-dm {BINARY} --guest --install"

NODE = "node"
WITHOUT_SERVERS = [Mark.NONE, Mark.SLOW, Mark.SECOND_TIER]
FLEET_SEEDS = Tests("ankusa_engine", "the_fleet_keeps")


def ignored(filters: str, programs: str = ".*", skip: str = "") -> Tests:
    """Tests that need a server, a program or root. Those in a module `slow` run only in the full gate."""
    return Tests(programs, filters, skip, [Mark.OTHER])


def io_tests(filters: str = "") -> Tests:
    return Tests("live|node", filters, marks=[Mark.NONE, Mark.SLOW] if filters else WITHOUT_SERVERS)


# These run during the build.
LINTS = Lane([
    Part("format lints", DEFAULT, "rust_lint cargo fmt --all -- --check", needs_build=False),
    Part("script lints", DEFAULT, "lint_scripts", needs="shellcheck luacheck ruff mypy httpcore kafka-python matplotlib nats-py", needs_build=False),
    Part("Go lints", DEFAULT, "lint_go", needs="gofmt", needs_build=False),
    Part("link lints", DEFAULT, "drills/manual/links.py", needs_build=False),
    Part("benchmarks page", DEFAULT, "some_tests python3 -B -m unittest discover --verbose --start-directory bench/publish",
         needs="matplotlib", needs_build=False),
    Part("console lints", DEFAULT, "drills/console/run lint", needs="node npm", needs_build=False),
])

# These have no timeouts, so they use the CPU time that the nodes of the other parts leave.
BACKGROUND = Lane([
    Part("build tests", DEFAULT, "build_tests"),
    Part("every test has a part", DEFAULT, "python3 -B drills/gate/rust_tests.py check"),
    Part("clippy lints", DEFAULT, "rust_lint clippy_warnings", needs="jq"),
    Part("chart and workflow lints", DEFAULT, "lint_deployment", needs="helm actionlint", needs_build=False),
    Part("gate", DEFAULT, "some_tests python3 -B drills/gate/test_check.py", needs_build=False),
    Part("one release build", DEFAULT, "one_release_build", needs_build=False),
    Part("sim, tests", DEFAULT, tests=Tests("simulation")),
    Part("tests, slow", DEFAULT, tests=Tests("ankusa_.*", marks=[Mark.SLOW])),
    Part("sim, fleet, short", DEFAULT, "ANKUSA_FLEET_SEEDS=40 run_tests", FLEET_SEEDS),
    Part("rustdoc", DEFAULT, 'rust_lint env RUSTDOCFLAGS="-D warnings" drills/cargo doc --no-deps --lib'),
    Part("sim, fleet", SECOND, "ANKUSA_FLEET_SEEDS=${ANKUSA_FLEET_SEEDS:-200} run_tests", FLEET_SEEDS, paths=PRODUCT),
    # The tests of drills/sim run the first 60 and 40 of these 100 seeds.
    Part("sim", SECOND, f"{DRILLS} sim --from {SEED + 60} --seeds 40", paths=PRODUCT),
    Part("sim, dual", SECOND, f"{DRILLS} sim --dual --from {SEED + 40} --seeds 60", paths=PRODUCT),
], niceness=19)

# These do not call Cargo, so they can run while it compiles the tests.
NODES = Lane([
    Part("fleet", SECOND, "drill fleet --short", needs=f"{FLEET} kafka", stops_brokers=True, paths=f"{PRODUCT}|drills/(kafka|servers/fleet)"),
    Part("cores", DEFAULT, "drill cores"),
    Part("kill", DEFAULT, "drill kill --kills 4 --acked 300", permits=[Permit.IO_URING]),
    Part("kill, epoll", DEFAULT, "backend_drill kill --kills 4 --acked 300", on_epoll=True),
    Part("power-fuse, epoll", DEFAULT, f"root_drill power-fuse {FEW_CUTS} --fs ext4 --without-faults",
         needs=DISKS, permits=[Permit.MOUNTS, Permit.DEVICES], on_epoll=True),
    Part("power-fuse", DEFAULT, f"root_drill power-fuse {FEW_CUTS} --fs ext4 --without-faults",
         needs=DISKS, permits=[Permit.IO_URING, Permit.MOUNTS, Permit.DEVICES]),
    Part("strangers", DEFAULT, f"strangers --short {BINARY}", needs=f"{DISKS} httpcore h2", permits=SMALL_HOST),
    Part("operator, shared", DEFAULT, "drill operator --only rescue", needs="minio valkey-server"),
    Part("operator, incidents, short", DEFAULT, "drill operator --incidents traffic,wrong-secret"),
    Part("operator, a month", DEFAULT, "drill operator --incidents month", needs="faketime"),
    Part("released names", DEFAULT, "drills/releases/names.py check target/debug"),
    Part("released dedupe keys", DEFAULT, "drills/releases/keys.py check target/debug"),
    Part("manual", DEFAULT, "some_tests python3 -B -m unittest discover --verbose --start-directory drills/manual", needs="node stripe"),
    Part("tests, node", DEFAULT, tests=Tests(NODE, marks=[Mark.NONE, Mark.SLOW])),
    Part("system calls", DEFAULT, tests=ignored("io_path::", NODE), needs="strace", permits=[Permit.IO_URING, Permit.PTRACE]),
    Part("archive, standard tools", DEFAULT, tests=ignored("hooks_are_readable_with_standard_tools", NODE), needs="jq zstd"),
    Part("delivery to PostgreSQL", DEFAULT, "with_postgres run_tests", ignored("with_postgres::two_nodes_leave_one_row", NODE),
         needs="postgres"),
])

TESTS = Lane([
    Part("tests", DEFAULT, tests=Tests("(?!simulation$|node$).*", is_like_cargo=True)),
    Part("tests of io_uring", DEFAULT, tests=ignored("with_io_uring", "ankusa_ring|ankusa_wal"), permits=[Permit.IO_URING]),
    Part("tests without the ring", DEFAULT, "without_ring run_tests", io_tests("http1:: web:: port:: restart:: dead_letters_are_listed"),
         permits=[Permit.IO_URING]),
    Part("tests without the ring, all", SECOND, "without_ring run_tests", io_tests(),
         permits=[Permit.IO_URING], paths="net/|wal/src/disk/|engine/runtime/src/"),
    Part("tests on epoll", DEFAULT, tests=io_tests("http1:: web:: port:: client:: dead_letters_are_listed"), on_epoll=True),
    Part("tests on epoll, all", SECOND, tests=io_tests(), on_epoll=True, paths="net/|wal/src/disk/|engine/runtime/src/"),
])

SERVERS = Lane([
    Part("tests, second tier", SECOND, tests=Tests(marks=[Mark.SECOND_TIER]), paths=PRODUCT),
    Part("SHA-256 kernels, emulated", SECOND, "emulated_kernels",
         needs="qemu-x86_64", paths="engine/sha256/", permits=[Permit.DEBIAN_AMD64]),
    Part("tests on MinIO", SECOND, tests=ignored("with_minio"),
         needs="minio", paths=f"{STORE}|engine/config/src/(areas/backup|resolved/(stores|credentials))|engine/events/src/archive/|engine/cores/src/log/bucket/|.*with_minio"),
    Part("bucket policy", SECOND, "some_tests python3 -B drills/manual/bucket_policy.py --verbose",
         needs="minio", paths=f"{STORE}|docs/operate/dual-mode|drills/manual/bucket_policy"),
    Part("tests on Valkey", SECOND, tests=ignored("with_valkey"),
         needs=f"valkey-server {BROWSER}", paths=f"{QUEUES}|{SINK_FORM}|engine/fleet-dedupe/|engine/.*/(dedupe|claims)/|engine/cores/src/ingest/pipeline/|engine/host-loss/src/lost_periods|engine/(operations|admin)/src/duplicates|.*with_valkey"),
    Part("tests on NATS", SECOND, tests=ignored("with_nats"),
         needs=f"nats-server nats-py {BROWSER}", paths=f"{INTAKE}|{SINK_FORM}|.*with_nats|drills/servers/fleet"),
    Part("tests on Azurite", SECOND,
         "installing drills/servers/azurite/install && run_tests && drill host-loss --intake bucket --azurite --rate 100 --hooks 150",
         ignored("with_azurite"),
         needs="node npm", paths=f"{STORE}|engine/config/src/(areas/backup|resolved/(stores|credentials))|engine/cores/src/log/bucket/|drills/servers/azurite/|engine/tests/node/backups/stores/"),
    Part("tests on Pebble", SECOND, tests=ignored("with_pebble"),
         needs="pebble", paths="net/src/tls|engine/.*src/.*(acme|certificate)|.*with_pebble"),
    Part("tests with strace", SECOND, tests=ignored("with_strace"), needs="strace", permits=[Permit.PTRACE], paths=STORE),
    Part("tests on gunicorn", SECOND, tests=ignored("with_gunicorn"),
         needs="gunicorn", paths="engine/delivery/src/dispatch/|.*with_gunicorn"),
    Part("handlers on Django and FastAPI", SECOND, tests=ignored("with_frameworks"),
         needs="nginx gunicorn django fastapi uvicorn stripe twilio",
         paths="engine/(delivery/|cli/src/init|operations/src/test_hook)|.*consumers/comparison|docs/guides/consumers"),
    Part("handlers of every preset", SECOND, tests=ignored("handler_of_every_preset"),
         paths="engine/(config/src/providers|cli/src/init)|.*consumers/comparison"),
    Part("small volume", SECOND, "run_tests_as_root", ignored("small_hosts::with_root", NODE, skip="::slow::"),
         needs=DISKS, permits=[Permit.MOUNTS, Permit.DEVICES], paths="engine/(config/src/fit|events/src/archive)|.*small_hosts"),
    Part("declared mounts", SECOND, "run_tests_as_root", ignored("with_mounts", NODE),
         permits=[Permit.MOUNTS], paths="engine/runtime/src/(directory_store|mounts)|.*stores/directory"),
    Part("local users", SECOND, "run_tests_as_root", ignored("local_users::with_root", NODE),
         needs="sudo curl", paths="engine/admin/src/(guard|access)|net/src/web/|.*local_users"),
    Part("small memory", LONG, "run_tests_as_root", ignored("small_hosts::with_root::slow", NODE), needs=DISKS, permits=SMALL_HOST),
    Part("power-dm, spare devices", SECOND, "run_tests_as_root", ignored("dm::spare::"),
         needs=DISKS, permits=[Permit.MOUNTS, Permit.DEVICES], paths="drills/faults/src/dm/"),
    Part("wrong clocks", SECOND, tests=ignored("with_faketime"),
         needs="faketime jq zstd", paths="engine/(events|health|quarantine|runtime)/|.*with_faketime"),
    Part("tests on proxies", SECOND, tests=ignored("with_haproxy with_nginx with_tinyproxy"),
         needs="haproxy nginx tinyproxy node", paths=f"{SINKS}|engine/cli/src/init|docs/operate/load-balancing"),
    Part("tests on Caddy", SECOND, tests=ignored("with_caddy"),
         needs="caddy curl", paths="net/src/server/|docs/operate/load-balancing|.*providers/senders"),
    Part("tests on Alertmanager", SECOND, tests=ignored("with_alertmanager"),
         needs="alertmanager", paths=f"{SINKS}|engine/cli/src/init|docs/guides/providers|.*providers/senders"),
    Part("tests on an OAuth2 server", SECOND, "installing drills/servers/oauth2/install && run_tests", ignored("with_oauth2"),
         needs="node npm", paths=f"{SINKS}|engine/cores/src/ingest/verify/|engine/tests/node/providers/jwt|drills/servers/oauth2/"),
    Part("tests on PostgreSQL", SECOND, "with_postgres run_tests", ignored("with_postgres"),
         needs=f"postgres {BROWSER}", paths=f"{QUEUES}|{SINK_FORM}|docs/(guides/queues|examples/inbox)"),
    Part("provider libraries", SECOND, "provider_tests",
         needs="python3-venv faketime", paths=f"{SINKS}|engine/(delivery/src/signing/|config/src/providers|cli/src/listen)|docs/examples/listen|engine/tests/provider_libraries/"),
    Part("HTTP sink conformance", SECOND, tests=ignored("with_http_consumer"), paths=QUEUES),
    Part("tests on RabbitMQ", SECOND, "installing drills/servers/queues/install clients && run_tests",
         ignored("with_rabbitmq"), needs=f"rabbitmq-server python3-venv {BROWSER}", paths=f"{QUEUES}|{SINK_FORM}"),
    Part("tests with AWS clients", SECOND, "installing drills/servers/queues/install clients elasticmq && run_tests",
         ignored("with_aws_clients"), needs=f"python3-venv java mvn {BROWSER}", paths=f"{QUEUES}|{SINK_FORM}|engine/(admin/src/pull|delivery)/|.*with_aws_clients"),
    Part("tests on a Pub/Sub fake", SECOND, "installing drills/servers/queues/install clients pubsub && vet drills/servers/queues/pubsub && run_tests",
         ignored("with_pubsub"), needs=f"go python3-venv {BROWSER}", paths=f"{SINK_FORM}|engine/.*(pubsub|google)|drills/servers/queues/"),
    Part("alert rules", SECOND, "drills/packages/alerts", needs="promtool", paths="docs/ops/|drills/packages/alerts", needs_build=False),
    Part("chart", SECOND, "drills/packages/chart.py",
         needs="helm kube-apiserver", paths="engine/packaging/chart/|drills/packages/chart|docs/examples/kubernetes|docs/operate/install"),
    Part("console", SECOND, f"drills/console/run test {BINARY}", needs=BROWSER, paths=ADMIN),
    Part("manual on Kafka", SECOND, "some_tests python3 -B drills/manual/on_kafka.py --verbose",
         needs="kafka nginx", paths=f"{INTAKE}|README|docs/examples/lose|drills/(README|kafka|manual/on_kafka)|bench/src/(sizing|pipeline/kafka)/"),
    Part("tests on Kafka", SECOND, "ANKUSA_KAFKA=$PWD/drills/kafka RUST_TEST_THREADS=1 run_tests", ignored("with_kafka"),
         needs=f"kafka kafka-python {BROWSER}", paths=f"{INTAKE}|{SINK_FORM}|drills/kafka|engine/(cli/src/init/topic|delivery/src/sinks/broker)|.*with_kafka"),
])

OPERATOR_DRILLS = Lane([
    Part("operator", SECOND, "drill operator --only store --random-only --seeds 2", paths=OPERATOR),
    Part("operator, traffic", SECOND, "drill operator --only traffic --seeds 0", paths=OPERATOR),
    Part("operator, incidents", SECOND, "drill operator --only incidents", needs="faketime minio", paths=f"{OPERATOR}|engine/(admin|cli|cores/src/ingest|runtime/src/gaps)/"),
    Part("operator, features", SECOND, "drill operator --only features --seeds 1", paths=OPERATOR),
    Part("operator, shared, random", SECOND, "drill operator --only shared --random-only --seed 2 --seeds 1 --runs 3",
         needs="minio valkey-server nats-server", paths=OPERATOR),
    Part("kill, long", LONG, "optimized drill kill --kills 20 --acked 2000", permits=[Permit.IO_URING]),
    Part("kill, long, epoll", LONG, "optimized backend_drill kill --kills 20 --acked 2000", on_epoll=True),
    Part("kill, 16 cores", LONG, "optimized drill kill --cores 16 --other-cores 4 --kills 4 --acked 300 --without-control"),
    Part("kill, dual", LONG, "optimized drill kill --dual --kills 12 --acked 400"),
    Part("operator, long", LONG, "optimized drill operator --seeds 12 --checks 20", needs="faketime", reads_manual=True),
    Part("power-fuse, long", LONG, "optimized root_drill power-fuse", needs=DISKS, permits=[Permit.IO_URING, Permit.MOUNTS, Permit.DEVICES]),
    Part("power-fuse, long, epoll", LONG, "optimized root_drill power-fuse",
         needs=DISKS, permits=[Permit.MOUNTS, Permit.DEVICES], on_epoll=True),
])

FLEET_DRILLS = Lane([
    Part("host-loss", SECOND, "drill host-loss", needs="kafka", paths=f"{STORE}|{INTAKE}|drills/faults/src/fleet/"),
    Part("host-loss, bucket", SECOND, "drill host-loss --intake bucket --rate 200 --hooks 300",
         needs="minio", paths=f"{STORE}|{INTAKE}|drills/faults/src/fleet/"),
    Part("fleet, bucket", SECOND, "drill fleet --short --intake bucket",
         needs=FLEET, paths=f"{INTAKE}|engine/(backup|fleet|fleet-dedupe|host-loss)/|drills/faults/src/fleet/"),
    Part("operator, real servers", LONG, "optimized drill operator --real-servers --seeds 1", needs="minio valkey-server kafka", reads_manual=True),
    Part("host-loss, disk", LONG, "optimized drill host-loss --wal disk"),
    Part("host-loss, 16 cores", LONG, "optimized drill host-loss --intake bucket --rate 100 --hooks 150 --cores 16,4,16", needs="minio"),
    Part("fleet, long", LONG, "full_fleet", needs=f"{FLEET} kafka"),
    Part("broker", LONG, "optimized drill broker --short --reader drills/faults/read-topic.py", needs="kafka kafka-python"),
    Part("broker, secure", LONG, "optimized drill broker --secure --short", needs="kafka", stops_brokers=True),
    Part("fleet, disk", LONG, "optimized drill fleet --short --wal disk", needs=FLEET),
    Part("fleet, JetStream", LONG, "full_fleet --intake jetstream", needs=f"{FLEET} nats-server"),
    Part("tests on the OTLP receiver", LONG, "installing drills/servers/collector/install && vet drills/servers/collector && run_tests",
         ignored("with_collector"), needs="go"),
    Part("comparison with 0.13.0", LONG, f"with_release 7c44eea3 compare_with_release --seed {SEED} --seeds 20", needs="nginx", reads_manual=True),
    Part("rolling upgrade, 0.13.0", LONG, "with_release 7c44eea3 run_tests", ignored("with_old_release"),
         needs="valkey-server"),
])

BUSY = Lane([
    Part("tests, long", LONG, tests=Tests(marks=[Mark.FULL_GATE]), reads_manual=True),
    Part("doc tests", LONG, "drills/cargo test --doc"),
    Part("sim, long", LONG, f"optimized simulate sim --from {SEED} --seeds 2000"),
    Part("sim, dual, long", LONG, f"optimized simulate sim --from {SEED} --dual --seeds 1000"),
    Part("sim, fleet, long", LONG, "ANKUSA_FLEET_SEEDS=2000 with_optimized_engine run_tests", FLEET_SEEDS),
    Part("sim, groups, every step", LONG, "ANKUSA_SIM_STRIDE=1 with_optimized_engine run_tests", Tests("ankusa_engine", "simulation::groups simulation::second_loss", marks=WITHOUT_SERVERS)),
    Part("sim, enumerated", LONG, "optimized simulate sim --enumerate"),
    Part("sim, enumerated, dual", LONG, "optimized simulate sim --enumerate --dual"),
    Part("mutations", LONG, "optimized simulate mutations"),
    # The guest needs no mounts or devices of this host. On a busy host, one file system can take ten minutes.
    Part("power-dm, guest", LONG, f"as_root env EXPECTED_IO_BACKEND=io_uring {GUEST}",
         needs="sudo", permits=[Permit.INSTALLING, Permit.DEBIAN_AMD64]),
    Part("power-dm, guest, NVMe", LONG, f"as_root env EXPECTED_IO_BACKEND=io_uring {GUEST} --cores 4 --nvme --fs ext4",
         needs="sudo", permits=[Permit.INSTALLING, Permit.DEBIAN_AMD64]),
    Part("power-dm, guest, NVMe, fdatasync", LONG, f"as_root env EXPECTED_IO_BACKEND=io_uring {GUEST} --nvme --sync fdatasync --fs ext4",
         needs="sudo", permits=[Permit.INSTALLING, Permit.DEBIAN_AMD64]),
    Part("power-dm, guest, epoll", LONG, f"as_root env EXPECTED_IO_BACKEND=epoll {GUEST}",
         needs="sudo", permits=[Permit.INSTALLING, Permit.DEBIAN_AMD64]),
])

SOAK = Lane([Part("soak", LONG, "full_soak")])

LAST = Lane([
    Part("stalls", SECOND, f'as_root env "PATH=$PATH" python3 -B drills/stalls/run.py {BINARY}',
         needs=f"{DISKS} kafka prometheus", permits=[Permit.MOUNTS, Permit.DEVICES, Permit.PTRACE], stops_brokers=True,
         paths="drills/stalls/|docs/(operate/troubleshooting|ops/dashboard)|engine/(runtime/src/metrics/|cores/src/ingest/waits)"),
    Part("instructions", LONG, "count_instructions", needs="valgrind nginx", permits=[Permit.PTRACE]),
    Part("strangers, long", LONG, "cargo build --release --locked && strangers", needs=f"{DISKS} httpcore h2", permits=[Permit.IO_URING, *SMALL_HOST]),
    Part("strangers, long, epoll", LONG, "cargo build --release --locked && strangers", needs=f"{DISKS} httpcore h2", permits=SMALL_HOST, on_epoll=True),
    Part("power-fuse, dual, ext4", LONG, f"optimized root_drill power-fuse --dual {FEW_CUTS} --fs ext4 --without-faults",
         needs=DISKS, permits=[Permit.MOUNTS, Permit.DEVICES]),
    Part("power-fuse, dual, xfs", LONG, f"optimized root_drill power-fuse --dual {FEW_CUTS} --fs xfs",
         needs=DISKS, permits=[Permit.MOUNTS, Permit.DEVICES]),
    Part("power-shutdown", LONG, "optimized root_drill power-shutdown", needs=DISKS, permits=[Permit.MOUNTS, Permit.DEVICES]),
    Part("disk", LONG, "optimized root_drill disk --fault-ms 2000", needs=DISKS, permits=[Permit.MOUNTS, Permit.DEVICES]),
    Part("disk, dual, full", LONG, 'optimized root_drill disk --dual --only "file system full" --fs xfs --without-control',
         needs=DISKS, permits=[Permit.MOUNTS, Permit.DEVICES]),
    Part("power-dm", LONG, "optimized root_drill power-dm $(installing echo --install)",
         needs=DISKS, permits=[Permit.DEVICE_MAPPER, Permit.MOUNTS, Permit.DEVICES]),
    Part("install", LONG, "env CARGO_TARGET_DIR=target drills/packages/install package cargo", needs="sudo dpkg-dev lintian", permits=[Permit.INSTALLING], reads_manual=True),
    Part("install, systemd", LONG, f"drills/packages/install systemd {BINARY}", needs=f"sudo {CONTAINERS}", permits=[Permit.MOUNTS, Permit.INSTALLING], reads_manual=True),
    Part("install, production", LONG, f"drills/packages/install production {BINARY}",
         needs=f"sudo minio pebble {CONTAINERS}", permits=[Permit.MOUNTS, Permit.INSTALLING], reads_manual=True),
    Part("install, routine", LONG, f"drills/packages/install routine {BINARY}",
         needs=f"sudo minio pebble {CONTAINERS}", permits=[Permit.MOUNTS, Permit.INSTALLING], reads_manual=True),
    Part("install, routine, from 0.13.0", LONG, f"drills/packages/install upgraded --seed 2 {BINARY}",
         needs=f"sudo minio pebble {CONTAINERS}", permits=[Permit.MOUNTS, Permit.INSTALLING], reads_manual=True),
    Part("install, routine, two hosts", LONG, f"drills/packages/install pair --seed 3 {BINARY}",
         needs=f"sudo minio pebble {CONTAINERS} iproute2", permits=[Permit.MOUNTS, Permit.INSTALLING], reads_manual=True),
    Part("install, Kafka", LONG, f"drills/packages/install kafka {BINARY}",
         needs=f"sudo minio pebble kafka {CONTAINERS}", permits=[Permit.MOUNTS, Permit.INSTALLING], reads_manual=True),
    Part("install, Kafka fleet", LONG, f"drills/packages/install kafka-fleet {BINARY}",
         needs=f"sudo minio pebble kafka haproxy {CONTAINERS} iproute2", permits=[Permit.MOUNTS, Permit.INSTALLING], reads_manual=True),
    Part("install, hosts", LONG, f"drills/packages/install hosts {BINARY}",
         needs=f"sudo minio pebble {CONTAINERS} iproute2", permits=[Permit.MOUNTS, Permit.INSTALLING], reads_manual=True),
    Part("install, image", LONG, f"drills/packages/install image {BINARY}", needs="sudo podman runc jq", permits=[Permit.MOUNTS, Permit.INSTALLING], reads_manual=True),
    Part("first use", LONG, "drills/manual/first-use --root target/first-use", is_due=["drills/manual/first-use", "--is-due"],
         needs="sudo debootstrap iproute2 mount", needs_build=False, permits=[Permit.MOUNTS, Permit.INSTALLING, Permit.DEBIAN_AMD64], reads_manual=True),
    Part("release files", LONG, "release_files", needs="sudo helm dpkg-dev podman runc", permits=[Permit.MOUNTS, Permit.INSTALLING], reads_manual=True),
    # These analyze all dependencies again.
    Part("clippy lints, all targets", SECOND, "rust_lint drills/cargo clippy --all-targets -- -D warnings",
         paths=r"[^/]*/(examples|benches)/.*\.rs"),
    Part("peers of the benchmarks", SECOND,
         "vet bench/small-handler && rust_lint bench/with-rocksdb cargo clippy --locked --package ankusa-bench --features engine-peers -- -D warnings",
         needs="go", permits=[Permit.INSTALLING], paths="bench/(src/engines|small-handler|with-rocksdb)|engine/storage/"),
    # These build with other features, and the second replaces the node binary, so they come last.
    Part("fuzzing", LONG, 'env ANKUSA_FUZZ_SEED="${ANKUSA_FUZZ_SEED:-1}" drills/fuzzing/fuzz'),
    Part("quick build", LONG, "quick_build", on_epoll=True, needs="node stripe", reads_manual=True),
    Part("default features", LONG, "default_features", on_epoll=True, reads_manual=True),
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
ALL_PARTS = [part for stage in [[LINTS], *STAGES] for lane in stage for part in lane.parts]
