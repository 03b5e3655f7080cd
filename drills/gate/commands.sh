#!/usr/bin/env bash
# usage: commands.sh BACKEND IS_FULL COMMAND [PART]
# Runs the command of a part. The functions are the commands that take more than a line.
set -uo pipefail

backend=$1
full=$2
part=${4:-}
sudo=()
[ "$(id -u)" = 0 ] || sudo=(sudo -n)
drills=target/debug/ankusa-drills
node=(--binary target/debug/ankusa)
logs=target/check

# installing COMMAND...: a step that --no-install leaves out.
installing() { $ANKUSA_NO_INSTALL || "$@"; }

# on_backend COMMAND...: for epoll, the command runs under a seccomp filter that refuses io_uring.
on_backend() { target/debug/io-backend "$backend" "$@"; }

fail() { echo "$1" && false; }

as_root() { "${sudo[@]}" "$@"; }

# drill NAME ARGUMENTS...: runs a drill on the debug binary.
drill() { "$drills" "$1" "${node[@]}" "${@:2}"; }

# optimized COMMAND...: the drills and `simulate` use optimized programs.
optimized() {
  drills=target/optimized/ankusa-drills
  node=(--binary target/optimized/ankusa)
  drills/cargo build --profile optimized --bin ankusa --bin ankusa-drills && "$@"
}

# with_optimized_engine COMMAND...: `run_tests` uses the engine's optimized unit tests. The mutations share this build.
with_optimized_engine() {
  drills/cargo --engine test --profile optimized --no-default-features --lib --no-run \
    --message-format json-render-diagnostics >$logs/optimized.json && GATE_PROGRAMS=optimized.json "$@"
}

# simulate ARGUMENTS...: runs a command of ankusa-drills that needs no node.
simulate() { "$drills" "$@"; }

backend_drill() { on_backend "$drills" "$@" "${node[@]}"; }

root_drill() { as_root target/debug/io-backend "$backend" "$drills" "$@" "${node[@]}"; }

strangers() { as_root target/debug/io-backend "$backend" target/python/bin/python -Bu drills/strangers/run.py "$@"; }

# run_tests PREFIX...: runs the Rust tests that the part declares.
run_tests() { python3 -B drills/gate/rust_tests.py run "$part" "$full" "$@" "$PWD/target/debug/io-backend" "$backend"; }

run_tests_as_root() { run_tests "${sudo[@]}"; }

# The emulator has AVX2 and the SHA instructions, but not AVX-512.
emulated_kernels() {
  EXPECTED_SHA256_KERNELS='AVX2,SHA instructions' CARGO_TARGET_X86_64_UNKNOWN_LINUX_GNU_RUNNER='qemu-x86_64 -cpu max' \
    some_tests cargo test --locked --package ankusa-sha256 --lib
}

# rust_lint COMMAND...: each Rust release adds lints, so only the pinned one can fail the gate.
rust_lint() {
  "$@" || { ! $ANKUSA_CLIPPY && echo "== $part: findings ignored, because this is not the Rust version in Cargo.toml" >>$logs/summary; }
}

lint_go() {
  local changes
  { changes=$(git ls-files -z '*.go' | xargs -0 gofmt -s -d) && [ -z "$changes" ]; } || fail "$changes"
}

# Lints every shell, Python and Lua file. The clients of untyped libraries need no annotations.
lint_scripts() {
  local file status=0
  while IFS= read -r file; do
    case $file in
      # Reading the types of Stripe's library takes mypy half a minute.
      docs/examples/stripe_handler.py | */provider_libraries/*.py)
        { ruff check --no-cache "$file" && mypy --strict --no-site-packages --ignore-missing-imports --cache-dir target/mypy-providers "$file"; } || status=1
        ;;
      */comparison/*_app.py)
        { ruff check --no-cache "$file" && mypy --check-untyped-defs --no-site-packages --ignore-missing-imports --cache-dir target/mypy-providers "$file"; } || status=1
        ;;
      */tests/*.py | drills/faults/read-topic.py)
        { ruff check --no-cache "$file" && mypy --check-untyped-defs --ignore-missing-imports --cache-dir target/mypy-tests "$file"; } || status=1
        ;;
      *.py) { ruff check --no-cache "$file" && mypy --strict --cache-dir target/mypy "$file"; } || status=1 ;;
      *.lua) luacheck --quiet --std lua51 --read-globals redis KEYS ARGV -- "$file" || status=1 ;;
      *) shellcheck --external-sources "$file" || status=1 ;;
    esac
  done < <(git ls-files '*.py' '*.sh' '*.lua' && git grep -lIE '^#!.*\b(ba)?sh$' -- ':!*.md' ':!*.rs')
  return $status
}

# It compiles a module's dependencies, which is too slow for the default gate.
vet() { (cd "$1" && CGO_ENABLED=0 go vet .); }

# Under root, the tests run PostgreSQL as nobody, who may have no access to this clone.
with_postgres() (
  copy=""
  if [ "$(id -u)" = 0 ] && [ -d target/servers/debian-postgresql/wrappers ]; then
    copy=$(mktemp -d) && trap 'rm -rf "$copy"' EXIT
    cp -a target/servers/debian-postgresql/. "$copy" && chmod -R a+rX "$copy" || exit
  fi
  PATH=${copy:+$copy/wrappers:}$PATH "$@"
)

install_provider_libraries() {
  { [ -x target/providers/bin/pip ] || python3 -m venv target/providers; } &&
    target/providers/bin/pip install --quiet --disable-pip-version-check --no-compile -r engine/tests/provider_libraries/requirements.txt
}

provider_tests() {
  installing install_provider_libraries &&
    some_tests target/providers/bin/python -B -m unittest discover --verbose --start-directory engine/tests/provider_libraries
}

# with_release COMMIT COMMAND...: builds a release from the git history.
with_release() {
  local old
  old=$(drills/releases/build-release "$1") && ANKUSA_OLD_BINARY=$old "${@:2}"
}

compare_with_release() { drill operator --against "$ANKUSA_OLD_BINARY" "$@"; }

# The packages that building $1 compiles, each with its features. Cargo marks a repeated one with (*).
compiled_for() {
  cargo tree --locked --edges "normal,build" --prefix none --format '{p} {f}' --package "$1" | sed 's/ (\*)$//' | sort -u
}

# Cargo compiles a dependency again if another package asks for other features of it.
one_release_build() {
  local node other
  node=$(compiled_for ankusa-engine) &&
    other=$(comm -23 - <(compiled_for ankusa-bench) <<<"$node") &&
    { [ -z "$other" ] || fail "building ankusa-bench would compile these again, with other features:"$'\n'"$other"; } &&
    { ! grep -w mutations <<<"$node" || fail "the release build has the deliberate bugs"; }
}

# The fleet drill at 1,000 hooks per second. Debug nodes cannot keep up with that on two cores.
full_fleet() {
  cargo build --release --locked && "$drills" fleet --binary target/release/ankusa "$@"
}

# The warm-up takes millions of hooks.
full_soak() {
  cargo build --release --locked --package=ankusa-{engine,drills} &&
    target/release/ankusa-drills soak --binary target/release/ankusa --rate 5000
}

count_instructions() {
  cargo build --release --locked --package=ankusa-{engine,bench} &&
    EXPECTED_IO_BACKEND=epoll target/release/ankusa-bench dev pipeline --parts instructions --data target/bench-data --out $logs/instructions
}

quick_build() {
  cargo build --locked --profile quick --no-default-features &&
    ANKUSA_BINARY=target/quick/ankusa some_tests on_backend python3 -B -m unittest discover --verbose --start-directory drills/manual
}

release_files() { engine/packaging/release "$(target/debug/ankusa version | cut -d ' ' -f 2)" target/debug/ankusa; }

install_python() {
  [ $# != 0 ] || return 0
  { [ -x target/python/bin/pip ] || python3 -m venv target/python; } &&
    target/python/bin/pip install --quiet --disable-pip-version-check --no-compile "$@"
}

lint_deployment() {
  local lint=(helm lint --strict engine/packaging/chart --set-file config=docs/examples/kubernetes.yml)
  "${lint[@]}" && "${lint[@]}" --set-literal 'seccomp.profile={"syscalls":[{}]}' && actionlint
}

build_programs() { drills/cargo build --bins --test node --message-format json-render-diagnostics >$logs/programs.json; }

# The unit tests of the engine and of the WAL need no feature, so they are shared with the README's test command.
# Its other targets would replace target/debug/ankusa.
compile_tests() {
  drills/cargo --readme test --lib --no-run "$@" &&
    drills/cargo build --lib --bins --tests --exclude=ankusa-{wal,engine,bucket,limits,runtime,syntax,commit,config,routing,delivery,cores} \
      --exclude=ankusa-{storage,problems,fleet-dedupe,backup,jobs,quarantine,events,health,host-loss,fleet,api,operations,admin,cli} "$@" &&
    drills/cargo build --test '*' "$@"
}

build_tests() { compile_tests --message-format json-render-diagnostics >$logs/tests.partial && mv $logs/tests.{partial,json}; }

# some_tests COMMAND...: a run of Cargo's or Python's tests, which must have at least one.
some_tests() {
  local count
  { count=$("$@" 2>&1 | tee >(cat >&5) | grep -cE '^(test result: ok\.|Ran) [1-9]') && return; } 5>&1
  [ "$count" != 0 ] || echo "no test has passed"
  return 1
}

# drills/cargo compiles with clippy. Cargo repeats the warnings of what it has compiled earlier.
clippy_warnings() {
  local warnings
  warnings=$(compile_tests --quiet --message-format json | jq -r '.message.rendered // empty') &&
    { [ -z "$warnings" ] || fail "$warnings"; }
}

# The I/O path of kernels before 6.0.
without_ring() { ANKUSA_IO_RING=off "$@"; }

# With the engine alone, the binary has no mutations.
default_features() {
  some_tests on_backend cargo test --workspace --locked &&
    some_tests on_backend cargo test --package ankusa-engine --test node --locked
}

eval "$3"
