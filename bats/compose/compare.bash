# compare NAME: runs scenario-NAME.bash with all three tools. `play` defines the commands of a scenario.
compare() {
    local fixtures=$VAGGA_FIXTURES/compose here=$BATS_TEST_DIRNAME
    [ -e "$fixtures/images/version" ] || skip "needs Docker's packages from a Debian mirror"
    "$here/with-docker" "$fixtures/docker" "$here/compare" "$fixtures" "$here/scenario-$1.bash" 3>&-
}
