# shellcheck shell=dash
#
# The third agent of clock-right.sh. Its clock is set while it runs.
. /test/harness.sh
. /test/cantal.sh
mount_all
card 10.77.0.3
agent 3 10.77.0.3 --interval 5000 --join 10.77.0.1:22682
pid=$!

move() { date -s "@$(($(date +%s) + $1))"; }

is_off() {
    after 120 grep 'node n2 is up' /tmp/3.log
    move -600
    after 100 says '^warning: clock-off: the clock is (9m5.s|10m|10m.s) behind the other nodes' 10.77.0.3
    if grep -e 'is unreachable' -e 'no response from' /tmp/3.log; then false; fi
}
it "a clock that is set back by ten minutes is an alert, and no machine seems silent" is_off

is_right() {
    # As somebody would do it by hand: the other machine tells the time.
    date -s "@$(get http://10.77.0.1:22682/metrics | awk '$1 == "node_time_seconds" { printf "%d", $2 + 1 }')"
    after 100 says '^CANTAL OK' 10.77.0.3
}
it "it ends when the clock is right again" is_right
kill $pid
wait $pid
finish
