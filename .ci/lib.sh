# shellcheck shell=bash
# The step runner and helpers shared by .ci/run and .ci/full.
#
# A script defines a function `step_NAME` for each step and a function `schedule` that
# orders them, then calls `main "$@"`. A failed step does not stop the later ones.
set -euo pipefail
exec 2>&1
SCRIPT=$(realpath "$0")
cd "$(dirname "$SCRIPT")/.."

export CARGO_TERM_COLOR=never CARGO_NET_RETRY=5 DEBIAN_FRONTEND=noninteractive
# Debian installs servers such as mosquitto and named here.
export PATH="$PATH:/usr/sbin:/sbin"
# These would replace the flags in .cargo/config.toml that make the simulator deterministic.
unset RUSTFLAGS CARGO_ENCODED_RUSTFLAGS

# Absolute paths, because tests run in their package's directory.
TARGET_DIR=$(realpath -m "${CARGO_TARGET_DIR:-target}")
TOOLS=$(realpath -m "${CI_TOOLS:-$TARGET_DIR/ci-tools}")
DEBUG_DIR=$TARGET_DIR/debug
RELEASE_BINARY=$TARGET_DIR/release/quorate
# A step sets these Cargo options to make `integration_tests` test another copy of the workspace.
workspace_options=()

fail() {
    echo "error: $*" >&2
    exit 1
}

# need COMMAND:PACKAGE...: installs the Debian package of each missing command.
need() {
    local pair missing=()
    for pair; do
        command -v "${pair%%:*}" >/dev/null || missing+=("${pair#*:}")
    done
    ((${#missing[@]} == 0)) || install_packages "${missing[@]}"
}

install_packages() {
    ((EUID == 0)) || fail "install these packages, or run as root: $*"
    # Concurrent steps take turns, because apt fails if its lock is held.
    flock .ci/lib.sh bash -c 'apt-get update -qq && apt-get install -qq -y "$@"' apt "$@"
}

# install_venv DIR REQUIREMENTS: creates a Python environment with pinned packages.
install_venv() {
    python3 -c 'import ensurepip, venv' || install_packages python3-venv
    python3 -m venv "$1"
    "$1/bin/pip" install --quiet --disable-pip-version-check --require-hashes --requirement "$2"
}

# install_node_modules DIR SOURCE: installs the locked dependencies of the npm package in SOURCE.
install_node_modules() {
    need node:nodejs npm:npm
    mkdir -p "$1"
    cp "$2"/package{,-lock}.json "$1"
    npm ci --prefix "$1" --ignore-scripts --prefer-offline --no-audit --no-fund
}

# Builds the tests and the debug binaries. Test commands always use --workspace: selecting
# fewer packages enables fewer features, which makes Cargo rebuild most dependencies.
build() {
    cargo test --quiet --locked --workspace --no-run
}

build_release() {
    cargo build --quiet --locked --release
}

# integration_tests OPTION... FILTER...: runs integration tests. Each filter contains `::`
# and must match a test, so that renaming a module cannot silently disable a check.
integration_tests() {
    local command=(cargo test "${workspace_options[@]}" --locked --workspace --no-fail-fast)
    local listed argument
    command+=(--test it)
    listed=$("${command[@]}" --quiet -- --list "$@")
    for argument; do
        if [[ $argument == *::* ]]; then
            grep --quiet "$argument.*: test$" <<<"$listed" || fail "no test matches $argument"
        fi
    done
    "${command[@]}" -- "$@"
}

simulate() {
    echo "quorate-sim $*"
    "$DEBUG_DIR/quorate-sim" --jobs 2 "$@"
}

# harness BINARY ARGUMENT...: runs jepsen. The results are kept unless the run is valid.
harness() {
    local out
    mkdir -p "$TARGET_DIR/ci-results"
    out=$(mktemp -d -p "$TARGET_DIR/ci-results")
    "$DEBUG_DIR/jepsen" "${@:2}" --binary "$1" --out "$out" && rm -r "$out"
}

step_tools() {
    need cc:build-essential
    cargo fetch --locked
}

step_build() {
    build
}

step_release() {
    build_release
}

# step NAME LIMIT: runs a step in its own process group, which is terminated when the time
# limit expires or the caller exits.
step() {
    local name=$1 limit=$2 start=$SECONDS status=0 result
    ((${#selected[@]} == 0)) || [[ " ${selected[*]} " == *" $name "* ]] || return 0
    # A background group must not start another step after the script was killed.
    kill -0 $$ 2>/dev/null || exit 1
    echo "==> $name (limit $limit)"
    setpriv --pdeathsig TERM timeout --kill-after=10s "$limit" \
        "$SCRIPT" --call "step_${name//-/_}" </dev/null &
    wait $! || status=$?
    case $status in
    0) result=ok ;;
    124) result="FAILED: timed out after $limit" ;;
    *) result="FAILED: exit $status" ;;
    esac
    printf '%-23s %7s  %s\n' "$name" $((SECONDS - start)) "$result" >>"$logs/summary"
    echo "<== $name: $result, $((SECONDS - start))s"
}

# start_group FUNCTION [NICENESS]: runs the steps in FUNCTION in the background. Steps that
# were selected on the command line run in the foreground instead.
start_group() {
    if ((${#selected[@]})); then
        "$1"
        return
    fi
    (
        (($# < 2)) || renice -n "$2" -p $BASHPID >/dev/null
        "$1"
    ) >"$logs/$1" 2>&1 &
    groups[$1]=$!
}

# wait_group FUNCTION: waits for a background group and prints its output.
wait_group() {
    [[ -v groups[$1] ]] || return 0
    wait "${groups[$1]}" || echo "group $1 FAILED: exit $?" >>"$logs/summary"
    unset "groups[$1]"
    cat "$logs/$1"
}

clean_up() {
    local name
    for name in "${!groups[@]}"; do
        kill "${groups[$name]}" 2>/dev/null || true
        cat "$logs/$name"
    done
    rm -r "$logs"
}

main() {
    # Internal: lets programs such as timeout and unshare run a function of the script.
    if [[ ${1-} == --call ]]; then
        "${@:2}"
        return
    fi
    local name known
    known=$(compgen -A function step_ | cut -d_ -f2- | tr '_\n' '- ')
    for name; do
        [[ " $known" == *" $name "* ]] || fail "unknown step $name; the steps are: $known"
    done
    selected=("$@")
    declare -gA groups=()
    logs=$(mktemp -d)
    trap clean_up EXIT
    schedule
    printf '\n%-23s %7s  %s\n' STEP SECONDS RESULT
    cat "$logs/summary"
    printf '%-23s %7s\n' total "$SECONDS"
    ! grep --quiet FAILED "$logs/summary"
}
