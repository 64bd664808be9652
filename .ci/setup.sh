# Sourced by .ci/run and .ci/nightly. It changes into a fresh clone of the current commit, so
# uncommitted changes are not tested.

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)

# Install the Debian packages of the programs that are missing. Each argument is PROGRAM=PACKAGE.
# Tests skip without their programs, so a failed installation is not fatal.
install_packages() {
    local missing=() sudo=() pair
    for pair in "$@"; do
        command -v "${pair%=*}" >/dev/null || missing+=("${pair#*=}")
    done
    [ "${#missing[@]}" -gt 0 ] || return 0
    [ "$(id -u)" = 0 ] || sudo=(sudo -n)
    {
        "${sudo[@]}" timeout 60 apt-get update -q &&
            "${sudo[@]}" timeout 300 env DEBIAN_FRONTEND=noninteractive \
                apt-get install -qy --no-install-recommends "${missing[@]}"
    } >/dev/null 2>&1 || echo "Could not install ${missing[*]}. The tests that need them will skip."
}
install_packages redis-server=redis-server redis-cli=redis-tools faketime=faketime strace=strace \
    curl=curl
# These packages are large, and only tests with real processes need them. Run `wait` before those.
install_packages prometheus=prometheus chromium=chromium &

# Build a Go program in the background, unless it is installed. Run `wait` before the tests that
# need it. The program stays in a cache folder, so only the first run pays for the build.
cached_programs="${XDG_CACHE_HOME:-$HOME/.cache}/dynakv/bin"
export PATH="$PATH:$cached_programs"
install_go_program() {
    local name=${1%@*}
    name=${name##*/}
    if command -v "$name" >/dev/null || ! command -v go >/dev/null; then return 0; fi
    {
        GOBIN="$cached_programs" timeout 480 nice go install "$1" >/dev/null 2>&1 ||
            echo "Could not install $name. The tests that need it will skip."
    } &
}

# Install programs from conda-forge in the background, unless they are installed or micromamba is
# not. Each argument is PROGRAM=PACKAGE. Run `wait` before the tests that need the programs. Each
# package has its own cached environment, and only the named programs are linked into PATH.
install_conda_programs() {
    command -v micromamba >/dev/null || return 0
    local pair name prefix
    mkdir -p "$cached_programs"
    for pair in "$@"; do
        name=${pair%=*} prefix="${cached_programs%/*}/conda/${pair#*=}"
        if command -v "$name" >/dev/null; then continue; fi
        if [ -x "$prefix/bin/$name" ] || timeout 480 nice micromamba create --yes --quiet \
            --override-channels --channel conda-forge --prefix "$prefix" "${pair#*=}" >/dev/null 2>&1; then
            ln -sf "$prefix/bin/$name" "$cached_programs/$name"
        else
            echo "Could not install $name. The tests that need it will skip."
        fi
    done &
}
install_conda_programs helm=kubernetes-helm docker-compose=docker-compose

# Other projects' test data is not in the repository (see CONTRIBUTING.md). Use the folders that
# the environment names, or else look for them in the directories next to the checkout.
for folder in "$root"/../*/raft-testdata; do
    [ ! -d "$folder" ] || export DYNAKV_RAFT_TESTDATA="${DYNAKV_RAFT_TESTDATA:-$folder}"
done
for folder in "$root"/../*/histories; do
    [ ! -f "$folder/verdicts.tsv" ] || export DYNAKV_HISTORIES="${DYNAKV_HISTORIES:-$folder}"
done

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
git clone --quiet "$root" "$work/dynakv"
cd "$work/dynakv" || exit

export PIP_CONSTRAINT="$PWD/.ci/constraints.txt"
# The tests start hundreds of processes. Without cached bytecode, each would compile DynaKV again.
unset PYTHONDONTWRITEBYTECODE

# Run one step and go on if it fails, so that a run reports every failure. Call `finish` at the end.
failed=()
step() {
    local started=$SECONDS
    echo "+ $*"
    "$@" || failed+=("$*")
    echo "  ($((SECONDS - started)) s)"
}

finish() {
    [ "${#failed[@]}" -gt 0 ] || { echo "All steps passed in $SECONDS s."; exit 0; }
    printf 'FAILED: %s\n' "${failed[@]}" >&2
    exit 1
}
