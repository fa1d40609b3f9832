#!/usr/bin/env bats
# The cost and safety of rebuilds with auto-clean, and the sharing of layers between Dockerfile stages.
# bats file_tags=ranges
load project

teardown() {
    [ -z "${background:-}" ] || { kill "$background"; wait "$background"; } 2>/dev/null || true
    clean_project
}

# A container with $1 directories of ten files, whose last step runs the script `last`.
project_of_size() {
    write_project <<YAML
containers:
  c:
    auto-clean: true
    setup: &setup
    - !Tar { url: ./busybox.tar }
    - !Sh |
        set +x; mkdir /data; cd /data; mkdir \$(seq $1)
        for d in *; do for f in 0 1 2 3 4 5 6 7 8 9; do echo base > \$d/\$f; done; done
    - !Depends last
    - !Sh ". /work/last"
  fresh: { setup: *setup }
  reader: { setup: [ !Tar { url: ./busybox.tar }, !EnsureDir /c ], volumes: { /c: !Container c } }
YAML
}

edit() { echo "echo $1 > /version" > last; }
build() { RUST_LOG=info vagga _build "$@" 2>build.log || { cat build.log; false; }; }
build_versions() { for version; do edit "$version"; build c; done; }
count_images() { find .vagga/.roots/ -mindepth 2 -maxdepth 2 -name root | wc -l; }

# strace prevents newuidmap from gaining privileges.
# bats test_tags=root
@test "a rebuild makes no more system calls on an image ten times as large" {
    for size in 20 200; do
        project_of_size $size
        build_versions 1 2
        edit 3
        strace -qq -f -b execve -e trace=%file,getdents64 -o trace.$size vagga _build c
        [ "$(cat .vagga/c/version)" = 3 ]
        grep -q '^[0-9]* *linkat(.*"version"\|openat.*"version"' trace.$size
        vagga _clean --everything
    done
    small=$(grep -cv resumed trace.20) large=$(grep -cv resumed trace.200)
    echo "system calls: $small, $large"
    [ "$large" -le $((small + 50)) ]
}

# bats test_tags=root
@test "a rebuild hashes an unchanged source file once, and the first one copies no cached layer" {
    write_project <<'YAML'
containers:
  copy: { setup: [ !Dockerfile { path: Dockerfile, target: copy } ] }
  run: { setup: [ !Dockerfile Dockerfile ] }
YAML
    if cp --reflink=always busybox.tar reflink 2>/dev/null; then skip "the file system has reflinks"; fi
    mkdir -p src/dir
    touch src/dir/unchanged{1..100}
    cat > Dockerfile <<'END'
FROM scratch AS copy
COPY src /app
FROM scratch
ADD busybox.tar /
RUN mkdir /packages && cd /packages && touch $(seq 1000 | sed s/^/package/)
COPY src /app
RUN test "$(stat -c %h /packages/package1)" = 1 && cp /app/edited /result
END
    echo 0 > src/edited
    build copy run
    # The timestamps of a younger file prove nothing.
    sleep 3
    echo 1 > src/edited
    for container in copy run; do
        strace -qq -f -b execve -e trace=%file -o trace.$container vagga _build $container
    done
    [ "$(grep -c 'open.*"src/dir/unchanged50"' trace.run)" = 1 ]
    # This build also compares the file with the previous image.
    [ "$(grep -c 'open.*"src/dir/unchanged50"' trace.copy)" = 2 ]
    [ "$(cat .vagga/copy/app/edited .vagga/run/result)" = $'1\n1' ]
    [ "$(grep -c package500 trace.run)" = 0 ]
    [ "$(grep -c 'open.*"/app/dir"' trace.copy)" -le 20 ]
}

@test "an updated directory equals a new one" {
    project_of_size 3
    list() { (cd ".vagga/$1" && find . -printf '%p %y %m %U:%G %T@ %l\n' -type f -printf '%p %s\n' | sort); }
    build_versions 1 2
    while read -r script; do
        echo "cd /data; $script" > last
        spare=$(stat -c %i .vagga/.roots/.spare.c.*/root)
        build c
        lacks "$(cat build.log)" 'cannot reuse'
        [ "$(stat -c %i .vagga/c/)" = "$spare" ]
        build fresh
        diff <(list c) <(list fresh)
    done <<'SH'
rm -r 1 2/0; echo changed > 3/0; chmod 4755 3/1; chown 5:6 3; chmod 775 /
rm -r 1 2; mkdir 1; touch 1/new; ln -s 3 2; rm 3/0; mkdir -p 3/0/sub
rm -r 1; echo file > 1; mkfifo 2/pipe; touch -t 197501010000 2
touch 2/new
true
SH
}

# A project whose containers `c` and `fresh` copy the directory src with the step $1.
project_that_copies() {
    write_project <<YAML
containers:
  c: { auto-clean: true, setup: &setup [ !Tar { url: ./busybox.tar }, !Sh 'mkdir -p /app/old; ln -s old /app/via', $1 ] }
  fresh: { setup: *setup }
YAML
    mkdir -p src/old src/new
    for file in kept old/kept new/kept edited removed mode; do echo one > "src/$file"; done
}

# Edits src, and compares the rebuilt image with one that reuses nothing. The arguments are the files that must be newer.
check_copy() {
    list() { (cd ".vagga/$1" && find . -printf '%p %y %m %U:%G %T@ %l\n' -type f -exec md5sum {} + | sort); }
    build c
    exec 5<.vagga/c/app/kept 6<.vagga/c/app/old/kept 7<.vagga/c/app/edited
    echo two > src/edited
    rm src/removed
    chmod +x src/mode
    # A damaged file with the same size and time must not be reused.
    echo bad > .vagga/c/app/new/kept
    touch -r .vagga/c/app/kept .vagga/c/app/new/kept
    build c
    [ "$(cat <&7)" = one ]
    build --force fresh
    for file; do
        [ ".vagga/c/app/$file" -nt ".vagga/fresh/app/$file" ]
        touch -r ".vagga/c/app/$file" ".vagga/fresh/app/$file"
    done
    diff <(list c) <(list fresh)
}

links_unchanged_files() {
    if cp --reflink=always src/kept reflink 2>/dev/null; then skip "the file system has reflinks"; fi
    [ /dev/fd/5 -ef .vagga/c/app/kept ]
    [ /dev/fd/6 -ef .vagga/c/app/old/kept ]
}

@test "!Copy stores only the changed files again" {
    project_that_copies '!Copy { source: /work/src, path: /app }'
    check_copy
    links_unchanged_files
}

@test "COPY stores only the changed files again" {
    project_that_copies '!Env {}'
    printf '%s\n' 'FROM scratch' 'WORKDIR /app/partial' 'COPY --chown=0:6 src /app' 'CMD ["true"]' > Dockerfile
    # The filter selects only a file in this directory, which must still get the new group.
    printf '%s\n' src/partial '!src/partial/file' > .dockerignore
    mkdir src/partial
    touch src/partial/file
    echo 'containers: { c: { setup: &setup [ !Dockerfile Dockerfile ] }, fresh: { setup: *setup } }' > vagga.yaml
    check_copy edited new/kept
    links_unchanged_files
}

@test "a command after a repeated copy sees no hard links, and cannot change the previous image" {
    project_that_copies '!SubConfig { path: sub.yaml, container: sub }'
    for script in true 'test $(stat -c %h /app/edited) = 1; echo two >> /app/kept'; do
        [ "$script" = true ] || exec 5<.vagga/c/app/kept
        echo "containers: { sub: { setup: [ !Copy { source: /work/src, path: /app }, !Sh '$script' ] } }" > sub.yaml
        build c
    done
    [ "$(cat <&5)" = one ]
    [ "$(cat .vagga/c/app/kept)" = $'one\ntwo' ]
}

@test "a repeated copy follows a symlink in its destination" {
    project_that_copies '!Copy { source: /work/src, path: /app }'
    mkdir src/via
    echo one > src/via/file
    check_copy
    [ "$(cat .vagga/c/app/old/file)" = one ]
}

@test "a change that cannot be applied to an old directory gets a new one" {
    project_of_size 1
    build_versions 1 2
    deep=$(printf '/d%.0s' $(seq 110))
    echo "mkdir -p $deep" > last
    build c
    contains "$(cat build.log)" 'cannot reuse'
    [ -d ".vagga/c$deep" ]
    [ ! -e .vagga/c/version ]
}

@test "a running container keeps its image and its container volumes, and disk use stays bounded" {
    project_of_size 1
    mkfifo go
    for user in 'c /' 'reader /c'; do
        read -r container dir <<<"$user"
        build_versions "$container"
        vagga _run "$container" sh -c "touch $container.started; read line < go; cat $dir/version" > seen 3>&- &
        background=$!
        eventually test -e "$container.started"
        build --force c
        build_versions 1 2 3
        echo > go
        wait "$background"
        background=
        [ "$(cat seen)" = "$container" ]
    done
    build_versions 4 5 6 7
    # The current image, two spares and the reader.
    [ "$(count_images)" -le 4 ]
    [ "$(vagga _layers | grep -c '/work/last')" -le 5 ]
    vagga _clean --old
    [ "$(count_images)" = 2 ]
}

# bats test_tags=root
@test "a kill or a full disk during the update leaves the previous image usable" {
    project_of_size 1
    for fault in signal=KILL error=ENOSPC; do
        echo 'rm -r /data' > last
        build c
        build_versions old
        edit "$fault"
        run strace -f -qq -o trace -e trace=mkdirat -e "inject=mkdirat:$fault" -P "$(stored .roots/.tmp.c/root/data)" vagga _build c
        [ "$status" -eq 121 ]
        [ "$(vagga --no-version-check _run c cat /version /data/1/0)" = $'old\nbase' ]
        build c
        [ "$(cat .vagga/c/version .vagga/c/data/1/0)" = "$fault"$'\nbase' ]
    done
}

@test "commands and _clean work during a build that has selected an old directory" {
    project_of_size 1
    build_versions 1
    flock -s .vagga/.roots/c.*/last_use vagga _build --force c
    mkfifo go
    echo 'touch /work/started; cat /work/go > /version' > last
    vagga _build c 3>&- &
    background=$!
    eventually test -e started
    [ "$(timeout 20 vagga --no-version-check _run c cat /version)" = 1 ]
    vagga _clean --old
    echo 2 > go
    wait "$background"
    background=
    [ "$(cat .vagga/c/version)" = 2 ]
}

@test "manual edits of an image are undone by an export, and when its verification expires" {
    project_of_size 1
    for trigger in export expiry; do
        build_versions 1
        echo edited >> .vagga/c/data/1/0
        touch .vagga/c/bin/added
        build_versions 2
        edit 3
        case $trigger in
            export) build c; vagga _pack_image c -f image.tar ;;
            expiry) touch -d '1 hour ago' .vagga/.roots/.spare.c.*/verified; build c ;;
        esac
        [ "$(cat .vagga/c/data/1/0)" = base ]
        [ ! -e .vagga/c/bin/added ]
    done
}

@test "stages share their base image, and only the last one gets a directory tree" {
    write_project <<<'containers: { c: { setup: [ !Dockerfile Dockerfile ] } }'
    PYTHONPATH=$VAGGA_BATS/fixtures python3 -B -c 'from oci import *; Layout("img").image([layer([], base="busybox.tar")], tag="one")'
    python3 -B "$VAGGA_BATS/fixtures/oci.py" serve "$PWD/img" "$PWD/port" 3>&- &
    background=$!
    eventually test -s port
    cat > Dockerfile <<END
FROM 127.0.0.1:$(cat port)/app:one AS front
RUN mkdir /out && touch /out/kept /out/removed
RUN rm /out/removed
FROM 127.0.0.1:$(cat port)/app:one AS web
COPY --from=front /out /copied
RUN --mount=from=front,source=/out,target=/mounted ls /mounted > /listed
END
    check() {
        build "$@" c
        [ "$(grep -c 'FROM.* AS web' build.log)" = 0 ]
        [ "$(find .vagga/.layers/*/diff -name busybox | wc -l)" = 1 ]
        [ "$(ls .vagga/c/copied; cat .vagga/c/listed)" = $'kept\nkept' ]
        [ -z "$(ls .vagga/Dockerfile@front/)" ]
    }
    check
    check --force
    vagga _clean --layers --at-least 0s
    echo 'RUN true' >> Dockerfile
    check
    [ "$(vagga _run Dockerfile@front ls /out)" = kept ]
}

# Builds a container, and fails if all processes together have read or copied half of a large file.
build_without_large_reads() {
    local bytes
    bytes=$(bash -c 'vagga _build "$0" >&2 && sed -n "s/^rchar: //p" /proc/$$/io' "$1")
    echo "read: $bytes bytes"
    [ "$bytes" -lt 4000000 ]
}

# overwrite FILE TEXT: changes the first bytes, but neither the size nor the modification time.
overwrite() {
    touch -r "$1" "$BATS_TEST_TMPDIR/time"
    printf %s "$2" 1<>"$1"
    touch -r "$BATS_TEST_TMPDIR/time" "$1"
}

@test "a rebuild does not read unchanged large files, and notices every change" {
    write_project <<'YAML'
containers:
  c: { setup: [ !Dockerfile Dockerfile ] }
  archive: { setup: [ !Tar { url: ./large.tar }, !Depends src/small ] }
YAML
    mkdir src
    truncate -s 8M src/large single
    tar -cf large.tar single
    printf '%s\n' 'FROM scratch' 'ADD large.tar /unpacked' 'COPY src /app' 'COPY single /' > Dockerfile
    echo 0 > src/small
    # The timestamps of a younger file prove nothing.
    sleep 4
    build c
    for version in 1 2; do
        echo $version > src/small
        build_without_large_reads c
        [ "$(cat .vagga/c/app/small)" = $version ]
    done
    build archive
    echo 3 > src/small
    build_without_large_reads archive
    for text in one two; do
        overwrite src/large $text
        build c
        cmp src/large .vagga/c/app/large
    done
    # The image now has its own copy of the changed file, with a newer time.
    sleep 4
    vagga _version_hash c
    echo 4 > src/small
    build_without_large_reads c
    cmp src/large .vagga/c/app/large
    cmp single .vagga/c/single
    echo edited 1<>.vagga/c/single
    echo 5 > src/small
    build c
    cmp single .vagga/c/single
}

# A repository in $PROJECT with the worktree ../tree. Each RUN step writes a random ID, and the image comes from a registry.
repository_with_worktree() {
    write_project <<<'containers: { c: { setup: [ !Dockerfile Dockerfile ] } }'
    PYTHONPATH=$VAGGA_BATS/fixtures python3 -B -c 'from oci import *; Layout("../img").image([layer([], base="busybox.tar")], tag="one")'
    python3 -B "$VAGGA_BATS/fixtures/oci.py" serve "$PWD/../img" "$PWD/../port" 3>&- &
    background=$!
    eventually test -s ../port
    cat > Dockerfile <<END
FROM 127.0.0.1:$(cat ../port)/app:one AS front
RUN cat /proc/sys/kernel/random/uuid > /front
FROM 127.0.0.1:$(cat ../port)/app:one
RUN mkdir /dir && touch /dir/hidden /removed
COPY --from=front /front /
RUN rm -r /dir /removed && mkdir /dir && cat /front /proc/sys/kernel/random/uuid > /id
COPY source /
END
    echo main > source
    git init -q
    git add Dockerfile source vagga.yaml
    git -c user.name=test -c user.email=test@example.com commit -qm first
    git worktree add -q ../tree
}

# bats test_tags=root,ranges,single
@test "worktrees use the same images, and survive each other's cleaning and removal" {
    repository_with_worktree
    build c
    id=$(cat .vagga/c/id)
    kill "$background"
    background=
    cd ../tree
    run -0 vagga --no-build _run c cat /id
    [ "$output" = "$id" ]
    [ .vagga/c -ef "$PROJECT/.vagga/c" ]
    [ ! .vagga/.volumes -ef "$PROJECT/.vagga/.volumes" ]
    for version in one two tree; do
        echo $version > source
        build c
    done
    rm -r "$PROJECT/.vagga"
    vagga _clean --old --unused
    vagga _clean --unused --at-least 1h --layers
    [ "$(cd "$PROJECT" && vagga --no-version-check _run c cat /source)" = main ]

    (cd "$PROJECT" && vagga _clean --everything)
    [ "$(vagga --no-build _run c cat /id /source)" = "$id"$'\ntree' ]
    cd "$PROJECT"
    build c
    git worktree remove --force ../tree
    vagga _clean --deleted --force
    [ "$(vagga --no-build _run c cat /id /source)" = "$id"$'\nmain' ]
    vagga _clean --everything
    [ -z "$(ls -A "$XDG_DATA_HOME/vagga")" ]
}

@test "only the worktrees of one repository share layers" {
    repository_with_worktree
    build c
    id=$(cat .vagga/c/id)
    # builds_own_layers DIR
    builds_own_layers() {
        (cd "$1" && build c && [ "$(cat .vagga/c/id)" != "$id" ] && vagga _clean --everything)
    }
    cp -r ../tree ../unpacked
    builds_own_layers ../unpacked
    # This repository lists a worktree that does not point back.
    rm ../unpacked/.git
    git init -q ../unpacked
    mkdir -p ../unpacked/.git/worktrees/stolen
    echo "$PROJECT/.git" > ../unpacked/.git/worktrees/stolen/gitdir
    builds_own_layers ../unpacked
    VAGGA_SETTINGS='shared-cache: false' builds_own_layers ../tree
}
