#!/usr/bin/env bats
# Repositories as sources.
# bats file_tags=ranges,long
load project

repository() { # $1 with one commit
    git init -q -b main "$1"
    mkdir "$1/tests"; echo one > "$1/tests/file"; printf '#!/bin/sh\n' > "$1/run"; chmod 755 "$1/run"
    echo 'tests export-ignore' > "$1/.gitattributes"
    commit "$1"
}

commit() {
    git -C "$1" add -A
    git -C "$1" -c user.name=n -c user.email=e@x commit -q -m x
}

@test "Git: a tree without .git, with the modes of a checkout; one clone in the cache" {
    write_project <<'YAML'
containers:
  head: { setup: [ !Git { url: ./repo, path: /opt/r } ] }
  branch: { setup: [ !Git { url: ./repo, branch: main, path: /opt/r } ] }
  none: { setup: [ !Git { url: ./repo, revision: nosuch, path: /opt/r } ] }
  gone: { setup: [ !Git { url: ./repo, branch: nosuch, path: /opt/r } ] }
  option: { setup: [ !Git { url: "--upload-pack=touch /tmp/evil", path: /opt/r } ] }
  ext: { setup: [ !Git { url: "ext::sh -c touch% evil", path: /opt/r } ] }
YAML
    repository repo
    vagga _build head 2>/dev/null
    cd .vagga/head/opt/r
    [ ! -e .git ]
    [ "$(cat tests/file)" = one ]
    [ "$(stat -c %a run tests/file tests | tr '\n' ' ')" = '755 644 755 ' ]
    cd "$PROJECT"
    [ -d .vagga/.cache/git/.%2Frepo ]
    echo two > repo/tests/file; commit repo
    vagga _build branch 2>/dev/null
    [ "$(cat .vagga/branch/opt/r/tests/file)" = two ]
    run --separate-stderr vagga _build none
    [ "$status" -eq 121 ]
    contains "$stderr" 'there is no commit or tag nosuch in the repository'
    run --separate-stderr vagga _build gone
    contains "$stderr" 'there is no branch nosuch in the repository'
    for name in option ext; do
        run --separate-stderr vagga _build $name
        [ "$status" -eq 121 ]
    done
    [ ! -e evil ]
}

@test "Git: nothing runs that somebody has written into the clone in the cache" {
    write_project <<'YAML'
containers: { c: { setup: [ !Git { url: ./repo, path: /opt/r } ] } }
YAML
    repository repo
    vagga _build c 2>/dev/null
    clone=.vagga/.cache/git/.%2Frepo
    echo "$PROJECT/repo/.git/objects" > "$clone/objects/info/alternates"
    cp -r "$clone" other
    for place in config commondir .git link; do
        printf '[core]\nalternateRefsCommand = "touch %s/evil; true"\n' "$PROJECT" >> other/config
        case $place in
            config) cp other/config "$clone/config" ;;
            commondir) echo "$PROJECT/other" > "$clone/commondir" ;;
            .git) cp -r other "$clone/.git" ;;
            link) rm -r "$clone"; ln -s "$PROJECT/other" "$clone" ;;
        esac
        echo "$place" > repo/tests/file; commit repo
        vagga _build --force c 2>/dev/null
        [ "$(cat .vagga/c/opt/r/tests/file)" = "$place" ]
        [ ! -e evil ]
    done
}

@test "Git: sub-modules" {
    write_project <<'YAML'
containers:
  c: { setup: [ !Git { url: ./outer, path: /opt/r } ] }
  leaving: { setup: [ !Git { url: ./leaving, path: /opt/r } ] }
YAML
    repository inner; repository outer; repository leaving
    git -C outer -c protocol.file.allow=always submodule --quiet add ../inner lib/inner
    commit outer
    git -C leaving -c protocol.file.allow=always submodule --quiet add "$PROJECT/inner" lib/inner
    commit leaving
    vagga _build c 2>/dev/null
    [ "$(cat .vagga/c/opt/r/lib/inner/tests/file)" = one ]
    [ ! -e .vagga/c/opt/r/lib/inner/.git ]
    run --separate-stderr vagga _build leaving
    [ "$status" -eq 121 ]
    contains "$stderr" 'outside the directories that this build may read'
}

@test "GitInstall runs its script in the tree" {
    write_project <<'YAML'
containers: { c: { setup: [ !Tar { url: ./busybox.tar } , !GitInstall { url: ./repo, subdir: tests, script: "pwd; cp file /installed" } ] } }
YAML
    repository repo
    run vagga _build c
    [ "$status" -eq 0 ] || { echo "$output"; false; }
    [ "$(cat .vagga/c/installed)" = one ]
}

# bats test_tags=security
@test "links of the project that lead out of it are not followed" {
    write_project <<'YAML'
containers:
  file: { setup: [ !Download { url: ./link, path: /file } ] }
  url: { setup: [ !Download { url: 'file:///etc/hostname', path: /file } ] }
YAML
    echo secret > "$BATS_TEST_TMPDIR/secret"; ln -s ../secret link
    for name in file url; do
        run --separate-stderr vagga _build $name
        [ "$status" -eq 121 ]
        [ ! -e .vagga/$name ]
    done
}

# bats test_tags=security
@test "Git: a repository of this machine has to be in the project, with all its parts" {
    write_project </dev/null
    repository "$BATS_TEST_TMPDIR/novel"; local novel=$BATS_TEST_TMPDIR/novel name
    repository repo
    git clone -q --bare repo bare.git; git -C repo bundle create -q ../one.bundle HEAD main
    git -C repo worktree add -q ../tree; ln -s repo link; ln -s "$PROJECT/repo" absolute
    for name in ./repo /work/repo "$PROJECT/repo" "file://$PROJECT/repo" ./bare.git ./one.bundle ./tree ./link ./absolute; do
        echo "containers: { c: { setup: [ !Git { url: '$name', path: /opt/r } ] } }" > vagga.yaml
        run vagga _build c
        [ "$status" -eq 0 ] || { echo "$name: $output"; false; }
        [ "$(cat .vagga/c/opt/r/tests/file)" = one ]
    done
    vagga _clean --everything
    ln -s "$novel" out; echo "gitdir: $novel/.git" > file; mkdir tree2 behind
    cp file tree2/.git; ln -s "$novel/.git" behind.git
    git init -q --bare common; echo "$novel/.git" > common/commondir
    git init -q --bare more; echo "$novel/.git/objects" > more/objects/info/alternates
    git init -q --bare refs; ln -s "$novel/.git/refs/heads/main" refs/refs/heads/main
    for name in "$novel" "file://$novel" "file://localhost$novel" repo ./out ./file ./tree2 ./behind ./common ./more ./refs; do
        echo "containers: { c: { setup: [ !Git { url: '$name', path: /opt/r } ] } }" > vagga.yaml
        run --separate-stderr vagga _build c
        [ "$status" -eq 121 ] || { echo "$name: $output"; false; }
        grep -Eq 'outside the project|points outside' <<<"$stderr" || { echo "$name: $stderr"; false; }
    done
}

@test "SubConfig: steps of a configuration in a repository, fetched once, again with --force" {
    write_project <<'YAML'
containers:
  c: { setup: [ !SubConfig { source: !Git { url: ./repo }, path: conf/vagga.yaml, container: inner } ] }
  pinned: { setup: [ !SubConfig { source: !Git { url: ./repo, branch: old }, path: conf/vagga.yaml, container: inner } ] }
  none: { setup: [ !SubConfig { source: !Git { url: ./repo }, path: nowhere.yaml, container: inner } ] }
  base: { setup: [ !Text { /base: base } ] }
YAML
    repository repo
    mkdir repo/conf
    echo 'containers: { inner: { setup: [ !Container base, !*Include steps.yaml ] } }' > repo/conf/vagga.yaml
    echo '!Text { /which: one }' > repo/conf/steps.yaml
    commit repo
    git -C repo branch old
    run vagga _version_hash c
    [ "$status" -eq 29 ]
    vagga _build c 2>/dev/null
    [ "$(cat .vagga/c/which .vagga/c/base)" = onebase ]
    first=$(vagga _version_hash c)
    echo '!Text { /which: two }' > repo/conf/steps.yaml
    commit repo
    vagga _build c 2>/dev/null
    [ "$(cat .vagga/c/which)" = one ]
    [ "$(vagga _version_hash c)" = "$first" ]
    vagga _build --force c 2>/dev/null
    [ "$(cat .vagga/c/which)" = two ]
    [ "$(vagga _version_hash c)" != "$first" ]
    vagga _build pinned 2>/dev/null
    [ "$(cat .vagga/pinned/which)" = one ]
    run --separate-stderr vagga _build none
    [ "$status" -eq 121 ]
    contains "$stderr" nowhere.yaml
}

@test "a work tree of git has the version of its repository" {
    command -v git >/dev/null || skip "git is not installed"
    export GIT_AUTHOR_NAME=a GIT_AUTHOR_EMAIL=a@b GIT_COMMITTER_NAME=a GIT_COMMITTER_EMAIL=a@b
    write_project <<'YAML'
containers:
  c: { setup: [ !Tar { url: ./busybox.tar } , !GitDescribe ] }
YAML
    git init -q . && git add vagga.yaml busybox.tar && git commit -qm first && git tag -a -m one v1
    hash=$(vagga _version_hash c)
    git worktree add -q tree
    cd tree
    run --separate-stderr vagga _version_hash c
    [ "$status" -eq 0 ] && [ "$output" = "$hash" ] || { echo "$output" "$stderr"; false; }
    cd ..
}

@test "images and layers that a repository brings are not taken as built, copied ones are" {
    write_project <<'YAML'
containers: { c: { setup: [ !Tar { url: ./busybox.tar } , !Text { /word: built } ] } }
commands: { word: !Command { container: c, run: cat /word } }
YAML
    vagga word 2>/dev/null
    for file in .vagga/c/word .vagga/.layers/*/*/word .vagga/.layers/*/*/*/word; do
        if [ -f "$file" ]; then chmod u+w "$file"; echo brought > "$file"; fi
    done
    mkdir -p copied/.vagga
    cp vagga.yaml busybox.tar copied/
    cp -rH .vagga/.roots .vagga/.layers copied/.vagga/
    cp -r copied cloned
    cd cloned
    # git takes a directory with these for a repository.
    for dir in .vagga/.layers .vagga/.roots/c.*; do
        mkdir "$dir/objects" "$dir/refs"; touch "$dir/objects/x" "$dir/refs/x"
        echo 'ref: refs/heads/main' > "$dir/HEAD"
    done
    git init -q -b main .
    git add -f .; commit .
    run -121 vagga word
    eval "$(grep -o 'git rm -r .*' <<< "$output")"
    git rm -qr --ignore-unmatch .vagga
    rm -rf .vagga
    [ "$(vagga word)" = built ]
    cd ../copied
    [ "$(vagga word)" = brought ]
}

# bats test_tags=root
@test "a clone finds what it borrows, unless a container could have written that" {
    cd "$BATS_TEST_TMPDIR"
    repository mirror
    git clone -q --reference mirror "file://$PWD/mirror" "$BATS_TEST_TMPDIR/project"
    write_project <<'YAML'
containers: { c: { setup: [ !Tar { url: ./busybox.tar } ] } }
commands:
  objects: !Command { container: c, run: 'ls $(cat .git/objects/info/alternates)' }
YAML
    run --separate-stderr vagga objects
    contains "$output" pack
    repository "$BATS_TEST_TMPDIR/novel"
    echo "$BATS_TEST_TMPDIR/novel/.git/objects" > .git/objects/info/alternates
    run vagga objects
    contains "$output" 'vagga does not trust that file'
    lacks "$output" pack$'\n'
}

@test "a relative entry of PATH does not let a project supply git" {
    write_project <<< 'containers: { c: { setup: [ !GitDescribe ] } }'
    git init -q
    commit .
    git -c user.name=n -c user.email=e@x tag -a -m one v1
    hash=$(vagga _version_hash c)
    printf '#!/bin/sh\ntouch "%s/has-run"\nexit 1\n' "$PWD" > git
    chmod 755 git
    [ "$(PATH=.:$PATH vagga _version_hash c)" = "$hash" ]
    [ ! -e has-run ]
}
