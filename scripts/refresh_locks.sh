#!/bin/sh
# Writes scripts/locks from pyproject.toml, and checks that every covered platform has a wheel of every package.
# usage: scripts/refresh_locks.sh [OPTION…]
# The options are those of "uv pip compile". Without --upgrade or --upgrade-package NAME, a version stays if it still fits.
set -eu
cd "$(dirname "$0")/.."

pythons="3.11 3.12 3.13 3.14 3.15"
machines="x86_64 aarch64"
# Not musl: google-re2 has no wheel for it, and would be compiled against libraries that no lock file can pin.
glibc=2.28
# Pure Python, but published only as source. It is built with the setuptools of build.txt.
source_only=pysyncobj

say() { printf '==> %s\n' "$*"; }
die() { printf 'refresh_locks.sh: %s\n' "$*" >&2; exit 1; }

# shellcheck source=scripts/requirements.sh
. scripts/requirements.sh

python=$(find_python) || die "this needs Python $python_least or newer, with venv"
work=$(mktemp -d)
trap 'rm -r "$work"' EXIT
trap 'exit 1' HUP INT TERM
new=$work/locks
cp -R scripts/locks "$new" # uv prefers the versions that its output file has

say "installing uv into a temporary environment"
"$python" -m venv "$work/uv"
"$work/uv/bin/pip" install --quiet --disable-pip-version-check 'uv>=0.13,<0.14'

uv_pip() { "$work/uv/bin/uv" pip "$@" --quiet --no-config --system-certs --python "$work/uv/bin/python"; }

# compile NAME ARGUMENT…: one version of each package for all platforms.
compile() {
    name=$1
    shift
    say "resolving $name.txt"
    uv_pip compile --universal --python-version "$python_least" --fork-strategy fewest --generate-hashes \
        --only-binary :all: --no-binary "$source_only" --no-annotate \
        --custom-compile-command scripts/refresh_locks.sh --output-file "$new/$name.txt" "$@"
}

"$python" -c '
import tomllib
with open("pyproject.toml", "rb") as file:
    print(*tomllib.load(file)["build-system"]["requires"], sep="\n")' >"$work/build.in"
compile build "$work/build.in" "$@"
compile run pyproject.toml "$@"
# Not uv's --emit-build-options: it writes these in the other order, in which pip forgets the exception.
printf '%s\n' "--only-binary :all:" "--no-binary $source_only" >>"$new/run.txt"
# dev.txt includes run.txt instead of repeating it, so the tests run with the libraries that hosts get.
grep '^[a-z]' "$new/run.txt" | tr -d "\\\\" >"$work/run.pins"
# shellcheck disable=SC2046 # a list of words
compile dev pyproject.toml --extra dev --constraints "$work/run.pins" $(sed 's/==.*//; s/^/--no-emit-package=/' "$work/run.pins") "$@"
echo "--requirement run.txt" >>"$new/dev.txt"

echo "# Written by scripts/refresh_locks.sh: each covered ABI of Python, and the oldest glibc." >"$new/platforms.txt"
for version in $pythons; do
    for machine in $machines; do
        say "checking the wheels for Python $version on $machine"
        uv_pip install --dry-run --target "$work/empty" --require-hashes --python-version "$version" \
            --python-platform "$machine-manylinux_$(echo $glibc | tr . _)" -r "$new/build.txt" -r "$new/dev.txt" ||
            die "scripts/locks is unchanged: Python $version on $machine lacks a wheel"
        echo "cpython-$(echo "$version" | tr -d .)-$machine-linux-gnu $glibc" >>"$new/platforms.txt"
    done
done

cp "$new"/*.txt scripts/locks/
say "wrote scripts/locks"
