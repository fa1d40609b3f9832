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
@test "storage-dir: links to and fro, a second project of the same name" {
    hello
    storage=$BATS_TEST_TMPDIR/storage
    mkdir "$storage"
    export VAGGA_SETTINGS="storage-dir: $storage"
    vagga _build hello 2>/dev/null
    [ "$(readlink .vagga/.lnk)" = "$storage/project" ]
    [ "$(readlink "$storage/project/.lnk")" = "$PROJECT" ]
    [[ "$(readlink .vagga/hello)" == .lnk/.roots/hello.*/root ]]
    [ "$(cat .vagga/hello/etc/hello)" = one ]
    rm -r .vagga
    vagga _build hello 2>/dev/null
    [ "$(readlink .vagga/.lnk)" = "$storage/project-1" ]
    run vagga _clean --everything
    [ "$status" -eq 0 ]
    [ ! -e .vagga ]
    [ ! -e "$storage/project-1" ]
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
    run --separate-stderr vagga _build hello
    [ "$status" -eq 121 ]
    contains "$stderr" '.lnk'
}

# A project with a database in the storage directory; $storage is that directory.
database() {
    write_project <<'YAML'
containers:
  bb: { setup: [ !Tar { url: ./busybox.tar }, !EnsureDir /data ], volumes: { /data: !Persistent db } }
commands:
  fill: !Command { container: bb, run: "echo orders > /data/db" }
  show: !Command { container: bb, run: "cat /data/db 2>/dev/null || echo nothing" }
YAML
    storage=$BATS_TEST_TMPDIR/storage
    mkdir "$storage"
    export VAGGA_SETTINGS="storage-dir: $storage"
    vagga fill 2>/dev/null
}

@test "storage-dir: a copy of a project has data of its own, one that was moved keeps them" {
    database
    cp -a "$PROJECT" ../copy && cp -a "$PROJECT" ../second && cd ../copy
    run --separate-stderr vagga _clean --everything
    [ "$status" -eq 0 ]
    contains "$stderr" "keeping the images and volumes of"
    [ ! -e .vagga ]
    [ "$(ls "$storage")" = project ]
    cd ../second
    run --separate-stderr vagga show
    [ "$output" = nothing ]
    contains "$stderr" "belongs to the project \"$PROJECT\""
    [ "$(readlink .vagga/.lnk)" = "$storage/second" ]
    run --separate-stderr vagga show
    [ "$output" = nothing ]
    [ -z "$stderr" ]
    vagga _clean --everything
    # A new checkout where the project was does not get its data.
    mv "$PROJECT" ../moved && mkdir "$PROJECT" && cp ../moved/{vagga.yaml,busybox.tar} "$PROJECT" && cd ../moved
    run --separate-stderr vagga show
    [ "$output" = orders ]
    [ -z "$stderr" ]
    cp -a . ../copy-of-moved
    [ "$(cd ../copy-of-moved && vagga show 2>/dev/null)" = nothing ]
    [ "$(cd "$PROJECT" && vagga show 2>/dev/null)" = nothing ]
    [ "$(vagga show)" = orders ]
    for dir in . ../copy-of-moved; do (cd $dir && vagga _clean --everything); done
}

@test "storage-dir: a clone with a link to the data of another project does not see them" {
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
    [ "$stderr" = "Removed \"$PROJECT/app/.vagga\"" ]
    [ ! -e ../.vagga ]
    [ -e ../../.vagga/.roots ]
    # Now the project above is the nearest one.
    run vagga _clean --everything
    [ "$output" = "Removed \"$PROJECT/.vagga\"" ]
}

@test "_clean --global needs a storage directory" {
    versions
    run --separate-stderr vagga _clean --global --unused --at-least 1day
    [ "$status" -eq 2 ]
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
    run --separate-stderr vagga _init_storage_dir x
    [ "$status" -eq 1 ]
    contains "$stderr" 'storage-dir'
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
    [ "$(readlink "$storage/x/.lnk")" = "$PROJECT" ]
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
    [ "$(readlink "$storage/x/.lnk")" = "$PROJECT" ]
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
    tar --exclude-caches -cf all.tar .vagga
    [ "$(tar -tf all.tar | grep -c '^.vagga/.roots/.')" -eq 1 ]
    tar -tf all.tar | grep -qx .vagga/.volumes/data
    # A project of an earlier release gets the signs, too; what somebody has changed stays.
    rm .vagga/.gitignore .vagga/.roots/CACHEDIR.TAG
    vagga _run bb true
    [ -f .vagga/.roots/CACHEDIR.TAG ]
    echo > .vagga/.gitignore
    vagga _run bb true
    [ "$(cat .vagga/.gitignore)" = "" ]
}
