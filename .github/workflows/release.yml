# Attaches the archives, packages, Docker images and checksums of both architectures to the release of a tag such as v1.2.3.
name: Release
on:
  push:
    tags: ["v*"]
permissions:
  contents: read
jobs:
  build:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    steps:
    - uses: actions/checkout@v7
      with:
        persist-credentials: false
    - name: Check that the tag names this version
      run: grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
    - name: Install the minimum Rust version
      run: |
        version=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
        rustup toolchain install --profile minimal "$version"
        rustup default "$version"
    - run: make dist deb
    - name: Collect the files
      run: |
        mkdir release
        cp target/dist/orchestration-* target/orchestration_*.deb release/
        cd release
        for package in *.deb; do sha256sum "$package" >"$package.sha256"; done
    - name: Run the main path of each tool from the archive and the package
      # The test runs vagga from a temporary directory, which no AppArmor profile covers.
      run: |
        sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
        sudo packaging/test-release release/*.tar.gz release/*.deb
    - uses: actions/upload-artifact@v7
      with:
        name: ${{ matrix.runner }}
        path: release/
        if-no-files-found: error
  # Each image has the archives of both architectures, for the servers.
  image:
    needs: build
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 20
    steps:
    - uses: actions/checkout@v7
      with:
        persist-credentials: false
    - uses: actions/download-artifact@v8
      with:
        pattern: ubuntu-*
        path: archives
        merge-multiple: true
    - run: docker build -t orchestration -f packaging/image/Dockerfile --build-context archives=archives .
    - name: Run both tools through the launcher
      run: |
        docker run --rm orchestration | tar -xC "$RUNNER_TEMP"
        test "$("$RUNNER_TEMP/vagga" --version)" = "$GITHUB_REF_NAME"
        test "v$("$RUNNER_TEMP/verwalter" --version)" = "$GITHUB_REF_NAME"
    - name: Save the image
      shell: bash
      run: |
        mkdir release
        cd release
        image=orchestration-${GITHUB_REF_NAME#v}-$(uname -m)-docker.tar.gz
        docker save orchestration | gzip >"$image"
        sha256sum "$image" >"$image.sha256"
    - uses: actions/upload-artifact@v7
      with:
        name: image-${{ matrix.runner }}
        path: release/
        if-no-files-found: error
  publish:
    needs: [build, image]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
    - uses: actions/download-artifact@v8
      with:
        merge-multiple: true
    - run: sha256sum --check ./*.sha256
    - name: Attach the files to the tag
      env:
        GH_TOKEN: ${{ github.token }}
        GH_REPO: ${{ github.repository }}
      # Deployment workflows pin the checksums, so an existing file is never replaced.
      run: |
        gh release view "$GITHUB_REF_NAME" || gh release create "$GITHUB_REF_NAME" --verify-tag --notes "See CHANGELOG.md."
        gh release upload "$GITHUB_REF_NAME" ./orchestration*
