name: Test
on:
  push:
    branches: [main]
  pull_request:
permissions:
  contents: read
jobs:
  make:
    strategy:
      fail-fast: false
      matrix:
        # `make test-system` needs packages that only Debian has.
        target: [test, check]
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
    - uses: actions/checkout@v7
      with:
        persist-credentials: false
    # Clippy's lints change with each Rust version.
    - run: rustup toolchain install --profile minimal --component clippy,rustfmt 1.100 && rustup default 1.100
    - uses: actions/setup-node@v7
      with:
        node-version: 26
    # sudo replaces PATH, so make would find the runner's older Node.js.
    - run: sudo ln -sf "$(command -v node)" "$(command -v npm)" /usr/local/bin/
    # The tests run vagga from the target directory, which no AppArmor profile covers.
    - run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
    # The test users must be able to reach the checkout.
    - run: chmod o+x "$HOME"
    - name: Install actionlint, which Ubuntu lacks
      if: matrix.target == 'check'
      run: |
        "$CONDA/bin/conda" create --yes --quiet --prefix "$RUNNER_TEMP/actionlint" --override-channels --channel conda-forge actionlint=1.7
        sudo ln -s "$RUNNER_TEMP/actionlint/bin/actionlint" /usr/local/bin/
    - run: sudo make ${{ matrix.target }}
