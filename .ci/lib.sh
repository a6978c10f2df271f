# shellcheck shell=bash
# The build cache, the step runner and the helpers shared by .ci/run and .ci/full.
#
# A script defines a function `step_NAME` for each step and a function `schedule` that
# orders them, then calls `main "$@"`. A failed step does not stop the later ones.
set -euo pipefail
exec 2>&1
SCRIPT=$(realpath "$0")
cd "$(dirname "$SCRIPT")/.."

export LC_NUMERIC=C CARGO_TERM_COLOR=never CARGO_NET_RETRY=5 DEBIAN_FRONTEND=noninteractive
# Debian installs servers such as mosquitto and named here.
export PATH="$PATH:/usr/sbin:/sbin"
# These would replace the flags in .cargo/config.toml that make the simulator deterministic.
unset RUSTFLAGS CARGO_ENCODED_RUSTFLAGS

# The steps run in a copy of the checkout below this directory. If it is empty, they run in place.
CACHE=${CI_CACHE-${XDG_CACHE_HOME:-${HOME:-/var/tmp}/.cache}/quorate-ci}
readonly MAX_CACHE_GB=30

# Absolute paths, because tests run in their package's directory.
TARGET_DIR=$(realpath -m "${CARGO_TARGET_DIR:-target}")
TOOLS=$(realpath -m "${CI_TOOLS:-$TARGET_DIR/ci-tools}")
DEBUG_DIR=$TARGET_DIR/debug
# A step sets these Cargo options to make `integration_tests` test another copy of the workspace.
workspace_options=()

fail() {
    echo "error: $*" >&2
    exit 1
}

# write_cpu_seconds FILE: writes the CPU time of this shell's finished descendants. `times` reports
# nothing in a subshell, so the result cannot be printed.
write_cpu_seconds() {
    times >"$1.times"
    awk -F '[ms ]' 'NR == 2 { printf "%.0f\n", 60 * ($1 + $4) + $2 + $5 }' "$1.times" >"$1"
}

host_target() {
    rustc -vV | sed -n 's/^host: //p'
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

# What the `kafka` feature needs besides a C compiler.
need_kafka_build_tools() {
    need make:make g++:g++ pkg-config:pkg-config
    pkg-config --exists openssl || install_packages libssl-dev
}

# Debian's Python, Node.js, Java, Maven and Go are too old, so the scripts do not install them.
need_python() {
    python3 -c 'import ensurepip, sys; sys.exit(sys.version_info < (3, 15))' ||
        fail "install Python 3.15 or later, with venv, as python3"
}

# install_venv DIR REQUIREMENTS: creates a Python environment with pinned packages.
install_venv() {
    need_python
    python3 -m venv "$1"
    "$1/bin/pip" install --quiet --disable-pip-version-check --require-hashes --requirement "$2"
}

# install_node_modules DIR SOURCE: installs the locked dependencies of the npm package in SOURCE.
install_node_modules() {
    command -v npm >/dev/null || fail "install Node.js 26 or later"
    mkdir -p "$1"
    cp "$2"/package{,-lock}.json "$1"
    npm ci --prefix "$1" --engine-strict --ignore-scripts --prefer-offline --no-audit --no-fund
}

# Builds the tests and the debug binaries. Test commands always use --workspace: selecting
# fewer packages enables fewer features, which makes Cargo rebuild most dependencies.
build() {
    cargo test --quiet --locked --workspace --no-run
}

# run_tests: runs the README's test command through .ci/test-runner, which selects tests by
# TEST_PACKAGES and TEST_IGNORED_FOR. Prints the CPU time of each test executable and the slowest
# tests, and leaves the total CPU time in `test_cpu_seconds`.
run_tests() {
    local report=$TARGET_DIR/ci-test-times runner status=0
    runner=CARGO_TARGET_$(host_target | tr a-z- A-Z_)_RUNNER
    rm -rf "$report"
    mkdir -p "$report"
    env "$runner=$PWD/.ci/test-runner" TEST_TIMES="$report/executables" \
        cargo test --locked --workspace --no-fail-fast 2>&1 | tee "$report/output" || status=$?
    printf '\n%7s %7s  %s\n' SECONDS CPU EXECUTABLE
    sort -rn "$report/executables" |
        awk '$1 >= 1 { printf "%7.0f %7.0f  %s %s\n", $1, $2 + $3, $4, $5 }'
    printf '\n%7s  %s\n' SECONDS 'SLOWEST TESTS, including their wait for other tests'
    sed -nE 's/^test (.+) \.\.\. .* <([0-9.]+)s>$/\2 \1/p' "$report/output" | sort -rn |
        awk 'NR <= 15 { printf "%7.0f  %s\n", $1, $2 }'
    test_cpu_seconds=$(awk '{ sum += $2 + $3 } END { printf "%.0f", sum }' "$report/executables")
    return $status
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

# Like harness, for a debug build or a load that saturates a small machine. Such a run cannot confirm
# the availability table, so it may be inconclusive for that reason alone. Any violation fails it.
saturating_harness() {
    local out
    need jq:jq
    mkdir -p "$TARGET_DIR/ci-results"
    out=$(mktemp -d -p "$TARGET_DIR/ci-results")
    "$DEBUG_DIR/jepsen" "${@:2}" --binary "$1" --out "$out" ||
        jq --exit-status '.validity == "unknown" and all(.reasons[]; contains("was starved"))' \
            "$out"/*/verdict.json >/dev/null || return
    rm -r "$out"
}

step_tools() {
    need cc:build-essential
    cargo fetch --locked
}

step_build() {
    build
}

# step NAME LIMIT: runs a step, unless the command line names only others.
step() {
    if is_selected "$1"; then
        run_step "$@"
    fi
}

# run_step NAME LIMIT: runs a step in its own process group, which is terminated when the time
# limit expires or the caller exits.
run_step() {
    local name=$1 limit=$2 start=$SECONDS status=0 result cpu
    # A background group must not start another step after the script was killed.
    kill -0 $$ 2>/dev/null || exit 1
    echo "==> $name (limit $limit)"
    setpriv --pdeathsig TERM timeout --kill-after=10s "$limit" \
        "$SCRIPT" --call measured "$logs/$name.cpu" "step_${name//-/_}" </dev/null &
    wait $! || status=$?
    case $status in
    0) result=ok ;;
    124) result="FAILED: timed out after $limit" ;;
    *) result="FAILED: exit $status" ;;
    esac
    cpu=$(cat "$logs/$name.cpu" 2>/dev/null || echo -)
    summary_row "$name" $((SECONDS - start)) "$cpu" "$result" >>"$logs/summary"
    echo "<== $name: $result, $((SECONDS - start))s"
}

summary_row() {
    printf '%-23s %7s %7s  %s\n' "$@"
}

is_selected() {
    ((${#selected[@]} == 0)) || [[ " ${selected[*]} " == *" $1 "* ]]
}

# measured FILE FUNCTION: calls FUNCTION, and writes the CPU seconds of all its processes to FILE.
measured() {
    cpu_file=$1
    trap 'write_cpu_seconds "$cpu_file"' EXIT
    "$2"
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

# Prints the ID of a Git tree, stored in the repository GIT_DIR, of the checkout's files. It
# includes uncommitted changes and untracked files.
snapshot_checkout() {
    local index=$1/checkout-index
    rm -f "$index"
    git ls-files -z --cached --others --exclude-standard |
        GIT_INDEX_FILE=$index git --git-dir="$1" --work-tree=. update-index --add --remove -z --stdin
    GIT_INDEX_FILE=$index git --git-dir="$1" write-tree
}

# Empties the cache if another compiler has filled it, or if it has grown too large.
expire_cache() {
    local copy=$CACHE/tree
    [[ -d $copy ]] || return 0
    if [[ $(cat "$CACHE/compiler" 2>/dev/null) != "$(rustc -vV)" ]]; then
        echo "emptying the cache, because the compiler has changed"
        rm -rf "$copy"
    elif (($(du -s --block-size=1G "$copy" | cut -f1) > MAX_CACHE_GB)); then
        echo "emptying the cache, because it exceeds $MAX_CACHE_GB GB"
        rm -rf "$copy"
    fi
}

# Runs the script in the cache's copy of the checkout. Only changed files are written to the copy,
# so the others keep their paths and times, and Cargo rebuilds as little for a fresh clone as for
# an edit. The caller holds the cache's lock.
run_in_cache() {
    local copy=$CACHE/tree tree
    expire_cache
    rustc -vV >"$CACHE/compiler"
    [[ -d $copy/.git ]] || git init --quiet "$copy"
    tree=$(snapshot_checkout "$copy/.git")
    git -C "$copy" read-tree --reset -u "$tree"
    git -C "$copy" clean --force -d --quiet
    echo "running in $copy"
    # The copy has no Git history; a step that needs it uses the checkout.
    export CI_CHECKOUT=$PWD CI_CACHE=
    exec "$copy/.ci/${SCRIPT##*/}" "$@"
}

list_steps() {
    compgen -A function step_ | cut -d_ -f2- | tr _ -
}

main() {
    # Internal: lets programs such as timeout and unshare run a function of the script.
    if [[ ${1-} == --call ]]; then
        "${@:2}"
        return
    fi
    local name known
    known=$(list_steps | tr '\n' ' ')
    for name; do
        [[ " $known" == *" $name "* ]] || fail "unknown step $name; the steps are: $known"
    done
    if [[ -n $CACHE ]]; then
        mkdir -p "$CACHE" || fail "set CI_CACHE to a writable directory, or to nothing for no cache"
        flock --nonblock "$CACHE/lock" true ||
            echo "waiting for another run that uses $CACHE; set CI_CACHE to use another cache"
        exec flock --close "$CACHE/lock" \
            setpriv --pdeathsig TERM "$SCRIPT" --call run_in_cache "$@"
    fi
    selected=("$@")
    declare -gA groups=()
    logs=$(mktemp -d)
    trap clean_up EXIT
    schedule
    echo
    summary_row STEP SECONDS CPU RESULT
    cat "$logs/summary"
    write_cpu_seconds "$logs/total.cpu"
    summary_row total "$SECONDS" "$(<"$logs/total.cpu")" ""
    ! grep --quiet FAILED "$logs/summary"
}
