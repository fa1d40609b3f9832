# Skips the test if the fixture alpine-repository cannot be created.
needs_alpine() {
    command -v openssl >/dev/null || skip "openssl is not installed"
    [ -e "$VAGGA_FIXTURES/apk-tools.tar" ] || skip "apk is not downloaded yet; run bats/run once with network access"
}
