# shellcheck shell=bash
# Shared by .ci/run and .ci/nightly: runs commands as named stages, and reports where the time went.

export CARGO_TERM_COLOR=never
# One codegen unit per crate takes the least CPU time. Local runs keep using their existing builds.
if [ -n "${CI:-}" ]; then export CARGO_PROFILE_DEV_CODEGEN_UNITS=1; fi

readonly REPORT=target/ci
rm -rf "$REPORT"
mkdir -p "$REPORT"
touch "$REPORT/stages" "$REPORT/tests"

# Arguments: the stage's name, followed by its command.
stage() {
    local TIMEFORMAT="%0R %0U %0S $1"
    printf '\n=== %s (after %d s) ===\n' "$1" "$SECONDS"
    { time "${@:2}" 2>&1; } 2>>"$REPORT/stages"
}

slow_tests() { cargo xtask slow "$@" 2>&1 | tee -a "$REPORT/tests"; }

report() {
    printf '\n=== the 20 slowest tests of the slow tier ===\n'
    # cargo-nextest prints a line such as "PASS [  12.345s] ( 7/90) package::target name" for each test.
    sed -nE 's#^ +(PASS|LEAK|FAIL|TIMEOUT) \[ *([0-9.]+)s\] (\([ 0-9/]+\) )?#\2 s  #p' "$REPORT/tests" |
        sort -rn | uniq | sed -n 1,20p
    printf '\n=== stages ===\n%7s %7s\n' elapsed CPU
    while read -r elapsed user system name; do
        printf '%5d s %5d s  %s\n' "$elapsed" "$((user + system))" "$name"
    done <"$REPORT/stages"
    printf '%5d s %7s  total\n' "$SECONDS" ''
}
trap report EXIT
