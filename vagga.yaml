# The project builds, tests and documents itself with its own vagga:
#   vagga build · vagga test · vagga doc
minimum-vagga: v0.16.0

containers:

  # The compiler and, already fetched, the crates of Cargo.lock: commands need no network.
  rust:
    setup:
    # Debian's compilers are older than the minimum version in Cargo.toml.
    - !FromImage rust:1.100-slim-trixie
    - !Install [make, git]
    # Only the manifests are copied, so that an edit of the source does not rebuild the container.
    - !Copy { source: /work, path: /tmp/crates, rules: [/Cargo.lock, /Cargo.toml, "/src/**/Cargo.toml"] }
    - !Sh |
        cd /tmp/crates
        mkdir -p src/bin
        for bin in $(sed -n '/^\[\[bin\]\]/,/^$/s/^name = "\(.*\)"/\1/p' Cargo.toml); do
          : > "src/bin/$bin.rs"
        done
        : > src/lib.rs
        cargo fetch --locked
    environ:
      CARGO_NET_OFFLINE: "true"
      CARGO_TARGET_DIR: /work/target/vagga
      HOME: /tmp
    volumes:
      # Tests write files of some hundred megabytes.
      /tmp: !Tmpfs { size: 2Gi, mode: 0o1777 }

commands:

  build: !Command
    description: Build the binaries (release, static)
    container: rust
    run: make build

  test: !Command
    description: Run the unit, property and corpus tests
    container: rust
    accepts-arguments: true
    run: exec cargo test --locked "$@"

  doc: !Command
    description: Make the documentation of the crates
    container: rust
    run: make doc
