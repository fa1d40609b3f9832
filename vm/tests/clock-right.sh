# shellcheck shell=dash
#
# Two agents whose clock is left alone, on a cable to the machine of clock-wrong.sh.
. /test/harness.sh
. /test/cantal.sh
mount_all
card 10.77.0.1 10.77.0.2
agent 1 10.77.0.1 --interval 5000
agent 2 10.77.0.2 --interval 5000 --join 10.77.0.1:22682

has_none() {
    after 120 grep 'node n3 is up' /tmp/1.log
    after 280 grep 'node n3 .*left' /tmp/1.log
    if grep clock-off /tmp/1.log /tmp/2.log; then false; fi
}
it "the machines whose clocks are right have no alert" has_none
finish
