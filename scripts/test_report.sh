# shellcheck shell=sh
# The report with which a run of test.sh ends. Its stages and pytest (tests/support/run_report.py) append to the files.

begin_report() {
    began=$(date +%s)
    report=$(mktemp -d)
    export SWARMD_TEST_REPORT="$report"
    touch "$report/cpu" "$report/left-out" "$report/not-applicable"
    trap 'end_report $?' EXIT
    other= # the background job of "together", which ignores Ctrl-C
    trap '[ -z "$other" ] || kill "$other" 2>/dev/null || true; exit 130' HUP INT TERM
}

# leave_out WHAT WHY
leave_out() {
    printf '%s: %s\n' "$1" "$2" >>"$report/left-out"
    [ "${CI:-}" != true ] || die "with CI=true, nothing may be left out"
}

# has_or_leave_out WHAT THING...
has_or_leave_out() {
    part=$1
    shift
    absent=$(missing_of "$@")
    [ -n "$absent" ] || return 0
    leave_out "$part" "missing on this host:$absent"
    return 1
}

# counted AREA COMMAND...: runs the command, and reports the CPU time of its processes.
counted() (
    area=$1
    shift
    "$@"
    times >"$report/times of $area" # in a pipeline it would give those of a new shell
    awk -F '[ms ]+' -v area="$area" '{ sum += ($1 + $3) * 60 + $2 + $4 } END { print sum, area }' "$report/times of $area" >>"$report/cpu"
)

print_list() {
    [ -s "$report/$1" ] || return 0
    say "$2"
    sed 's/^/    /' "$report/$1"
}

end_report() {
    wait
    if [ -s "$report/cpu" ]; then
        say "CPU seconds by area"
        awk '{ seconds = $1; $1 = ""; sum[$0] += seconds; sum[" total"] += seconds }
            END { for (area in sum) printf "%8.0f %s\n", sum[area], area }' "$report/cpu" | sort -rn
    fi
    print_list only-in-all "only in ./test.sh all:"
    print_list not-applicable "not applicable to this kernel or CPU:"
    print_list left-out "left out:"
    outcome=passed
    [ ! -s "$report/left-out" ] || outcome="passed, without what was left out,"
    [ "$1" -eq 0 ] || outcome=FAILED
    say "$outcome in $(($(date +%s) - began)) s"
    rm -r "$report"
}
