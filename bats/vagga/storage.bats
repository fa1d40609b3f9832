#!/usr/bin/env bats
# Where things are kept, settings files, cleaning.
# bats file_tags=ranges
load project

hello() {
    write_project <<'YAML'
containers:
  hello: { setup: [ !Text { /etc/hello: "one" } ] }
YAML
}

@test "unknown keys in settings are errors that name the file" {
    hello
    echo 'nosuch: 1' > .vagga.settings.yaml
    run --separate-stderr vagga _build hello
    [ "$status" -eq 126 ]
    contains "$stderr" '.vagga.settings.yaml'
    rm .vagga.settings.yaml
    VAGGA_SETTINGS='nosuch: 1' run --separate-stderr vagga _build hello
    [ "$status" -eq 126 ]
    contains "$stderr" 'env:VAGGA_SETTINGS'
    VAGGA_SETTINGS='{"build-lock-wait": true}' run vagga _build hello
    [ "$status" -eq 0 ]
}

@test "a project may not set what reaches outside of it" {
    hello
    for setting in 'storage-dir: /tmp' 'cache-dir: /tmp' 'external-volumes: { a: /etc }' 'push-image-script: x' 'auto-apply-sysctl: true' 'propagate-environ: ["*"]'; do
        echo "$setting" > .vagga.settings.yaml
        run --separate-stderr vagga _build hello
        [ "$status" -eq 126 ] || { echo "$setting: $status"; false; }
    done
    for setting in 'build-lock-wait: true' 'versioned-build-dir: true' 'disable-auto-clean: true' 'shared-cache: false'; do
        echo "$setting" > .vagga.settings.yaml
        run vagga _build hello
        [ "$status" -eq 0 ] || { echo "$setting: $output"; false; }
    done
}

# Older kernels: paths are followed by hand.
# bats test_tags=refused
@test "storage-dir: the links return, and a second project of the same name gets its own directory" {
    hello
    storage=$BATS_TEST_TMPDIR/storage
    mkdir -p "$storage" ../other/project
    export VAGGA_SETTINGS="storage-dir: $storage"
    vagga _build hello 2>/dev/null
    rm -r .vagga
    vagga _layers
    [ "$(readlink .vagga/.lnk)" = "$storage/project" ]
    [ "$(cat .vagga/hello/etc/hello)" = one ]
    cp vagga.yaml ../other/project
    cd ../other/project
    vagga _build hello 2>/dev/null
    [ "$(readlink .vagga/.lnk)" = "$storage/project-1" ]
    vagga _clean --everything
    [ ! -e .vagga ]
    [ "$(ls "$storage")" = project ]
}

@test "storage-dir: broken links are explained" {
    hello
    storage=$BATS_TEST_TMPDIR/storage
    mkdir -p "$storage" .vagga elsewhere
    export VAGGA_SETTINGS="storage-dir: $storage"
    ln -s "$storage/gone" .vagga/.lnk
    run --separate-stderr vagga _build hello
    [ "$status" -eq 121 ]
    contains "$stderr" '.lnk'
    ln -sfn "$PROJECT/elsewhere" .vagga/.lnk
    vagga _build hello
    [ -z "$(ls -A elsewhere)" ]
}

# A project whose database belongs to a subordinate ID.
database() {
    write_project <<'YAML'
containers:
  bb: { setup: [ !Tar { url: ./busybox.tar }, !EnsureDir /data, !EnsureDir /mnt ], volumes: { /data: !Persistent db } }
commands:
  fill: !Command { container: bb, run: "mkdir /data/dir && echo orders > /data/dir/db && chown -R 7:8 /data/dir" }
  show: !Command { container: bb, run: "cat /data/dir/db 2>/dev/null || echo nothing" }
  owner: !Command { container: bb, run: "stat -c %u:%g /data/dir/db" }
  bound: !Command { container: bb, run: cat /mnt/dir/db, volumes: { /mnt: !BindRW /work/.vagga/.volumes/db } }
  image: !Command { container: bb, run: ls /mnt/bb/bin/sh, volumes: { /mnt: !BindRO /work/.vagga } }
YAML
    storage=$XDG_DATA_HOME/vagga
    vagga fill 2>/dev/null
}

# shows DIRECTORY TEXT
shows() {
    run -0 --separate-stderr env -C "$1" vagga show
    [ "$output" = "$2" ]
}

@test "a volume follows its checkout through git clean and moves, and a copy has its own" {
    database
    [ "$(vagga bound)" = orders ]
    [ "$(vagga image)" = /mnt/bb/bin/sh ]
    git init -q
    git add -A
    git clean -xdff
    [ ! -e .vagga ]
    shows . orders
    [ -z "$stderr" ]
    cp -a . ../copy
    (cd ../copy && vagga _clean --everything)
    cp -a . ../second
    shows ../second nothing
    cd ..
    mv project renamed
    lacks "$(vagga ls)" "$PROJECT"
    cp -a renamed project
    shows project nothing
    mkdir far
    mv renamed far/moved
    rm -rf far/moved/{.git,.vagga}
    shows far/moved orders
    [ "$(cat far/moved/.vagga/.volumes/db/dir/db)" = orders ]
    rm -rf far second
    vagga clean --deleted --force
    [ "$(ls "$storage")" = project-1 ]
}

@test "the volumes of a deleted checkout stay until the user decides" {
    database
    mkdir ../clone
    cp vagga.yaml busybox.tar ../clone
    cd ..
    # This is how mv crosses file systems.
    cp -a project moved
    rm -r project
    cd moved
    run -121 vagga show
    contains "$output" 'vagga init_storage_dir moved'
    vagga init_storage_dir project
    shows . orders
    cd ..
    rm -r moved
    mv clone moved
    cd moved
    shows . nothing
    adopt=$(grep -o 'rm .vagga/.lnk && [^`]*' <<< "$stderr")
    vagga ls | grep -E "/moved +$storage/project +db$"
    run -0 vagga clean --unused
    contains "$output" 'vagga clean --deleted'
    contains "$(vagga clean --deleted --dry-run)" "$storage/project"
    run ! vagga clean --deleted < /dev/null
    grep -E "/moved +$storage/project +db$" <<< "$output"
    contains "$output" 'pass --force'
    eval "$adopt"
    shows . orders
    vagga clean --deleted --force
    [ "$(ls "$storage")" = project ]

    # A restored backup has the same path and link, but other inodes.
    cd ..
    cp -a moved backup
    rm -r moved
    mv backup moved
    vagga clean --deleted
    cd moved
    XDG_DATA_HOME=$storage/.. shows . orders
    XDG_DATA_HOME=$PWD/../another shows . orders
    mkdir ../disk
    VAGGA_SETTINGS="storage-dir: $PWD/../disk" run -121 vagga show
    contains "$output" 'which is not in storage-dir'
    vagga clean --everything
}

# Gives the project the layout of 0.16.
move_into_checkout() {
    rm .vagga/.{lnk,images,volumes,roots,layers,cache}
    mv "$storage"/project/.{volumes,running,roots,layers} .vagga/
    rm -r "${storage:?}/project"
}

@test "data inside the checkout moves out once nothing uses it" {
    database
    move_into_checkout
    run -121 flock -s .vagga/.roots/bb.*/last_use vagga --no-build show
    contains "$output" 'an older vagga uses them'
    [ ! -L .vagga/.volumes ]
    run -0 vagga --no-version-check owner
    contains "$output" 'moved the images and volumes'
    [ "${lines[-1]}" = 7:8 ]
    [ -z "$(find .vagga -mindepth 1 -type d)" ]
    rm .vagga/.volumes
    mkdir -p .vagga/.volumes/other
    run -121 vagga show
    contains "$output" 'has volumes in both'
    rm -r .vagga/.volumes
    shows . orders
}

# bats test_tags=long,only:root
@test "a move to another file system survives an interruption at each rename" {
    database
    move_into_checkout
    cat > ../inner <<'SH'
for count in $(seq 40); do
    mount -t tmpfs tmpfs "$XDG_DATA_HOME"
    cp -a project try
    cd try
    status=0
    strace -qq -o /dev/null -e inject=rename:signal=KILL:when=$count -e inject=renameat:signal=KILL:when=$count vagga _layers || status=$?
    [ "$(vagga --no-build show)" = orders ]
    [ "$(vagga --no-build owner)" = 7:8 ]
    [ -z "$(find .vagga -mindepth 1 -type d)" ]
    cd ..
    rm -r try
    umount "$XDG_DATA_HOME"
    [ $status != 0 ] || exec test "$count" -gt 8
done
exit 1
SH
    cd ..
    unshare --mount --propagation private bash -e inner
}

@test "a clone with a link to the data of another project does not see them" {
    database
    mkdir -p ../clone/.vagga && cp vagga.yaml busybox.tar ../clone && cd ../clone
    ln -s "$storage/project" .vagga/.lnk
    run --separate-stderr vagga show
    [ "$output" = nothing ]
    # Who wants that says so.
    rm .vagga/.lnk
    vagga _init_storage_dir --allow-multiple project
    [ "$(vagga show 2>/dev/null)" = orders ]
    [ "$(cd "$PROJECT" && vagga show)" = orders ]
}

@test "storage-subdir-from-env-var" {
    hello
    storage=$BATS_TEST_TMPDIR/storage
    mkdir "$storage"
    export VAGGA_SETTINGS="{ storage-dir: $storage, storage-subdir-from-env-var: V }"
    run --separate-stderr vagga _build hello
    [ "$status" -eq 121 ]
    contains "$stderr" "cannot choose a subdirectory of storage-dir"
    V='a b/c' run vagga _build hello
    [ "$status" -eq 0 ]
    [ -d "$storage/a-b-c/.roots" ]
}

@test "a shared cache must exist" {
    hello
    VAGGA_SETTINGS="cache-dir: $BATS_TEST_TMPDIR/nosuch" run --separate-stderr vagga _build hello
    [ "$status" -eq 121 ]
    contains "$stderr" "$BATS_TEST_TMPDIR/nosuch"
    contains "$stderr" 'must exist'
}

@test "a shared cache: what builds believe is written by vagga alone" {
    cat > "$BATS_TEST_TMPDIR/yaml" <<'YAML'
containers:
  bb: { setup: [ !Tar { url: ./busybox.tar }, !EnsureDir /c ], volumes: { /c: !CacheDir downloads } }
  steps: { setup: [ !Tar { url: ./busybox.tar }, !CacheDirs { /c: downloads }, !Sh "cat /c/tool; ! echo no > /c/tool" ] }
  out: { setup: [ !Tar { url: ./busybox.tar }, !CacheDirs { /c: things/link }, !Sh "echo no > /c/file" ] }
commands:
  write: !Command { container: bb, run: "cat /c/tool && ! echo no > /c/tool" }
  link: !Command { container: bb, volumes: { /c: !CacheDir things }, run: "ln -s $TO /c/link" }
  through: !Command { container: bb, volumes: { /c: !CacheDir things/link }, run: "echo no > /c/tool" }
YAML
    write_project < "$BATS_TEST_TMPDIR/yaml"
    cache=$BATS_TEST_TMPDIR/cache
    mkdir -p "$cache/downloads" outside
    echo yes > "$cache/downloads/tool"
    export VAGGA_SETTINGS="cache-dir: $cache"
    [ "$(vagga write)" = yes ]
    vagga _build steps
    vagga -E TO=../downloads link
    run vagga through
    [ "$status" -eq 124 ]
    contains "$output" 'is a symlink'
    rm "$cache/things/link"
    vagga -E TO="$PROJECT/outside" link
    run vagga _build out
    [ "$status" -ne 0 ]
    contains "$output" 'is a symlink'
    [ -z "$(ls -A outside)" ]
    [ "$(cat "$cache/downloads/tool")" = yes ]
}

@test "other users may not enter what vagga keeps, also where earlier releases let them" {
    hello
    chmod 755 .
    vagga _build hello 2>/dev/null
    [ "$(stat -c %a .vagga)" = 750 ]
    chmod 755 .vagga && chmod 700 .
    vagga _run hello nosuch 2>/dev/null || true
    [ "$(stat -c %a .vagga)" = 700 ]
    storage=$BATS_TEST_TMPDIR/storage
    mkdir "$storage"
    chmod 755 .
    VAGGA_SETTINGS="storage-dir: $storage" vagga _build hello 2>/dev/null
    [ "$(stat -c %a "$storage/project")" = 750 ]
}

@test ".vagga must be a real directory" {
    hello
    mkdir elsewhere && ln -s elsewhere .vagga
    run --separate-stderr vagga _build hello
    [ "$status" -eq 121 ]
    contains "$stderr" 'remove it with `rm'
    [ -z "$(ls -A elsewhere)" ]
}

versions() {
    hello
    vagga _build hello 2>/dev/null
    old=$(readlink -f .vagga/hello/..)
    sed -i s/one/two/ vagga.yaml
    vagga _build hello 2>/dev/null
    new=$(readlink -f .vagga/hello/..)
}

@test "_clean without an action; on a project that was never built" {
    hello
    run vagga _clean
    [ "$status" -eq 1 ] || [ "$status" -eq 122 ]
    for action in --tmp --old --unused --transient --volumes --unused-volumes; do
        run vagga _clean $action
        [ "$status" -eq 0 ] || { echo "$action: $output"; false; }
    done
}

@test "_clean --old, --unused and their dry run" {
    versions
    for action in --old --unused; do
        run --separate-stderr vagga _clean $action -n
        [ "$status" -eq 0 ]
        contains "$output$stderr" "Would remove \"$old\""
        [ -d "$old" ]
    done
    run vagga _clean --unused
    [ "$status" -eq 0 ]
    [ ! -e "$old" ]
    [ -d "$new" ]
    vagga _build --force hello 2>/dev/null
    [ "$(cat .vagga/hello/etc/hello)" = two ]
}

@test "_clean --unused --at-least" {
    versions
    run vagga _clean --unused --at-least 1day
    [ -d "$old" ]
    [ -d "$new" ]
    touch -d '2 hours ago' "$old/last_use"
    run vagga _clean --unused --at-least '1h 30m'
    [ "$status" -eq 0 ]
    [ ! -e "$old" ]
    [ -d "$new" ]
    run vagga _clean --unused --at-least 5parsecs
    [ "$status" -eq 122 ] || [ "$status" -eq 1 ]
}

# Older kernels: paths are followed by hand.
# bats test_tags=refused
@test "_clean --tmp removes what failed builds left, not what is being built" {
    write_project <<'YAML'
containers:
  bad: { setup: [ !Tar { url: ./busybox.tar } , !Sh "false" ] }
  slow: { setup: [ !Tar { url: ./busybox.tar } , !Sh "touch /work/started; while [ ! -e /work/go ]; do sleep 0.05; done" ] }
YAML
    vagga _build bad 2>/dev/null || true
    vagga _build slow 2>/dev/null &
    eventually test -e started
    run vagga _clean --tmp
    [ ! -e .vagga/.roots/.tmp.bad ]
    [ -d .vagga/.roots/.tmp.slow ]
    contains "$output" '.tmp.slow'
    touch go
    wait
    [ -L .vagga/slow ]
}

# Files of other ids are removed in other ways.
# bats test_tags=single,refused
@test "_clean --everything removes .vagga" {
    versions
    run vagga _clean --everything -n
    [ -d .vagga ]
    run vagga _clean --everything
    [ "$status" -eq 0 ]
    [ ! -e .vagga ]
}

@test "_clean --everything where vagga.yaml is gone takes that project, not the one above" {
    versions
    mkdir -p app/src && cp vagga.yaml busybox.tar app
    (cd app && vagga _build hello 2>/dev/null && rm vagga.yaml)
    cd app/src
    run --separate-stderr vagga _clean --everything
    [ "$status" -eq 0 ]
    contains "$stderr" "Removed \"$PROJECT/app/.vagga\""
    [ ! -e ../.vagga ]
    [ -e ../../.vagga/.roots ]
    # Now the project above is the nearest one.
    run vagga _clean --everything
    contains "$output" "Removed \"$PROJECT/.vagga\""
}

@test "_clean --global prunes the default storage" {
    versions
    touch -d '2 days ago' "$old/last_use"
    vagga _clean --global --unused --at-least 1day
    [ ! -e "$old" ]
    [ -d "$new" ]
    run --separate-stderr vagga _clean --global --tmp
    [ "$status" -ne 0 ]
    lacks "$stderr" panicked
}

# Older kernels: paths are followed by hand.
# bats test_tags=single,refused
@test "removal never follows links out of the directory" {
    write_project <<'YAML'
containers:
  bb: { setup: [ !Tar { url: ./busybox.tar } , !Sh "ln -s /work/precious /link" ] }
YAML
    mkdir precious && touch precious/file
    vagga _build bb 2>/dev/null
    ln -s "$PROJECT/precious" .vagga/.roots/.tmp.evil
    run vagga _clean --tmp
    [ -e precious/file ]
    vagga _clean --everything
    [ -e precious/file ]
}

@test "_init_storage_dir: once, twice, from another project" {
    hello
    storage=$BATS_TEST_TMPDIR/storage
    mkdir "$storage"
    export VAGGA_SETTINGS="storage-dir: $storage"
    for bad in a/b .. . ''; do
        run --separate-stderr vagga _init_storage_dir "$bad"
        [ "$status" -eq 1 ] || { echo "$bad: $status"; false; }
    done
    [ -z "$(ls -A "$storage")" ]
    for _ in 1 2; do
        run --separate-stderr vagga _init_storage_dir x
        [ "$status" -eq 0 ]
    done
    [ "$(readlink .vagga/.lnk)" = "$storage/x" ]
    vagga _build hello 2>/dev/null
    [ -d "$storage/x/.roots" ]
    run --separate-stderr vagga _init_storage_dir y
    [ "$status" -eq 121 ]
    [ ! -e "$storage/y" ]
    run --separate-stderr vagga _init_storage_dir
    [ "$status" -eq 122 ]
    mkdir "$BATS_TEST_TMPDIR/other" && cp vagga.yaml "$BATS_TEST_TMPDIR/other/" && cd "$BATS_TEST_TMPDIR/other"
    run --separate-stderr vagga _init_storage_dir x
    [ "$status" -eq 121 ]
    [ ! -e .vagga/.lnk ]
    run --separate-stderr vagga _init_storage_dir --allow-multiple x
    [ "$status" -eq 0 ]
    [ "$(readlink .vagga/.lnk)" = "$storage/x" ]
}

@test "settings of images are the user's, but for those that do no harm" {
    hello
    for setting in 'index-all-images: true' 'hard-link-identical-files: true' 'hard-link-between-projects: true' 'image-cache-unsigned: always' 'image-cache-keyring: /etc/x'; do
        echo "$setting" > .vagga.settings.yaml
        run --separate-stderr vagga _build hello
        [ "$status" -eq 126 ] || { echo "$setting: $status"; false; }
        contains "$stderr" 'not allowed in project settings'
    done
    echo 'source-date-epoch: 5' > .vagga.settings.yaml
    run vagga _build hello
    [ "$status" -eq 0 ]
    echo 'source-date-epoch: -5' > .vagga.settings.yaml
    run vagga _build hello
    [ "$status" -eq 126 ]
}

@test "git, searches and backups pass by what vagga keeps, but not by what people wrote there" {
    write_project <<'YAML'
containers:
  bb: { setup: [ !Tar { url: ./busybox.tar } ] }
YAML
    git init -q .
    printf 'busybox.tar\n' > .git/info/exclude
    mkdir -p .vagga/scripts .vagga/.volumes
    touch .vagga/settings.yaml .vagga/scripts/x .vagga/local.yaml .vagga/.volumes/data
    vagga _build bb 2>/dev/null
    [ "$(git status --porcelain -uall | cut -c 4- | tr '\n' ' ')" = ".vagga/scripts/x .vagga/settings.yaml vagga.yaml " ]
    cmp .vagga/.gitignore .vagga/.ignore
    tar --exclude-caches -cf all.tar -C "$XDG_DATA_HOME/vagga" project
    [ "$(tar -tf all.tar | grep -c '^project/.roots/.')" -eq 1 ]
    tar -tf all.tar | grep -qx project/.volumes/data
    # A project of an earlier release gets the signs, too; what somebody has changed stays.
    rm .vagga/.gitignore .vagga/.roots/CACHEDIR.TAG
    vagga _run bb true
    [ -f .vagga/.roots/CACHEDIR.TAG ]
    echo > .vagga/.gitignore
    vagga _run bb true
    [ "$(cat .vagga/.gitignore)" = "" ]
}
