#!/usr/bin/env bats
# Layers: a build begins behind the last step that is the same; images are plain directories all the same.
# bats file_tags=ranges,long
load project

# A container whose steps write their names to /work/log when they run.
steps() {
    write_project <<'YAML'
containers:
  c:
    setup:
    - !Tar { url: ./busybox.tar }
    - !Env { A: from-env }
    - !Sh "echo one >> /work/log; mkdir /d; echo 1 > /d/one; echo 1 > /gone"
    - !Sh "echo two >> /work/log; echo $A > /d/two; rm /gone"
    - !Sh "echo last >> /work/log; echo v1 > /d/last"
YAML
    : > log
}

# The steps that ran since the last call.
ran() {
    tr '\n' ' ' < log
    : > log
}

build() {
    vagga _build "${1:-c}" 2>build.log || { cat build.log; false; }
}

kept() { ls -d .vagga/.layers/*/ 2>/dev/null | wc -l; }

# Older kernels: mounts are made in other ways.
# bats test_tags=single,refused,quick
@test "only the last step runs again when it is changed" {
    steps
    build
    [ "$(ran)" = 'one two last ' ]
    sed -i 's/v1/v2/' vagga.yaml
    build
    [ "$(ran)" = 'last ' ]
    [ "$(cat .vagga/c/d/one .vagga/c/d/two .vagga/c/d/last)" = $'1\nfrom-env\nv2' ]
    [ ! -e .vagga/c/gone ]
    lacks "$(cat build.log)" '!Tar'
    contains "$(cat build.log)" 'c [5/5] !Sh'
    sed -i 's/echo one/echo  one/' vagga.yaml
    build
    [ "$(ran)" = 'one two last ' ]
}

@test "going back to an earlier text runs nothing but the end" {
    steps
    build
    sed -i 's/v1/v2/' vagga.yaml
    build
    sed -i 's/v2/v1/' vagga.yaml
    rm -r .vagga/.roots/c.*
    ran
    build
    [ "$(ran)" = '' ]
    [ "$(cat .vagga/c/d/last)" = v1 ]
}

@test "--force runs every step again" {
    steps
    build
    ran
    vagga _build --force c 2>/dev/null
    [ "$(ran)" = 'one two last ' ]
    sed -i 's/v1/v2/' vagga.yaml
    build
    [ "$(ran)" = 'last ' ]
}

# Older kernels: mounts are made in other ways.
# bats test_tags=refused
@test "layers: false builds without them, as does a file system that cannot" {
    steps
    echo 'layers: false' > .vagga.settings.yaml
    build
    [ "$(ran)" = 'one two last ' ]
    [ ! -e .vagga/.layers ]
    sed -i 's/v1/v2/' vagga.yaml
    build
    [ "$(ran)" = 'one two last ' ]
    [ "$(cat .vagga/c/d/last)" = v2 ]
}

# Real root and one id have whiteouts and attributes of their own.
# bats test_tags=single,refused
@test "whiteouts, replaced directories, hard links, setuid bits, times and attributes come out right" {
    setup_project build-steps
    check() {
        [ "$(cd .vagga/replaced && find d keep swap | sort | tr '\n' ' ')" = \
            'd d/new keep keep/a keep/b keep/c swap swap/dir swap/file swap/link swap/link/x ' ]
        [ "$(stat -c '%a %Y' .vagga/replaced/keep/a)" = '4755 981173106' ]
        [ "$(stat -c %a .vagga/replaced/keep .vagga/replaced/ .vagga/replaced/tmp)" = $'2750\n711\n1777' ]
        [ "$(readlink .vagga/replaced/swap/dir)" = /etc ]
        [ -d .vagga/replaced/swap/file ]
        [ ! -L .vagga/replaced/swap/link ]
        [ .vagga/replaced/keep/a -ef .vagga/replaced/keep/c ]
        [ -z "$(find .vagga/replaced/ -type c 2>/dev/null)" ]
    }
    build replaced
    check
    sed -i 's/v1/v2/' vagga.yaml
    build replaced
    contains "$(cat build.log)" '[4/4]'
    lacks "$(cat build.log)" '[3/4]'
    check
    [ "$(ls -A .vagga/replaced/etc/resolv.conf)" ]
    [ ! -s .vagga/replaced/etc/resolv.conf ]
    [ ! -s .vagga/replaced/etc/hosts ]
    ! getfattr -Rdm - .vagga/replaced/ 2>/dev/null | grep overlay || false
    vagga _run replaced sh -c 'echo ok > /tmp/x && cat /d/new'
}

# bats test_tags=ids
@test "owners are those of the container" {
    write_project <<'YAML'
containers:
  c:
    setup:
    - !Tar { url: ./busybox.tar }
    - !Sh "mkdir /o; echo 1 > /o/f; chown 5:6 /o /o/f; touch /o/g; chown 7:0 /o/g"
    - !Sh "chown 8:9 /o/g; echo v1"
YAML
    build
    sed -i 's/v1/v2/' vagga.yaml
    build
    [ "$(vagga _run c stat -c '%u:%g' /o /o/f /o/g | tr '\n' ' ')" = '5:6 5:6 8:9 ' ]
}

@test "what earlier steps have set up is there for a step that runs alone" {
    setup_project build-steps
    for version in v1 v2 v3; do
        sed -i "s/: v[0-9];/: $version;/" vagga.yaml
        build set-up
        [ "$(cat .vagga/set-up/result)" = 'hello cached data 1 1' ]
        [ -d .vagga/set-up/srv/later ]
        [ ! -e .vagga/set-up/removed ]
        [ ! -e .vagga/set-up/mnt ]
        [ -z "$(find .vagga/set-up/{scratch,var/cache/x} -mindepth 1)" ]
    done
    lacks "$(cat build.log)" '[8/9]'
}

# bats test_tags=quick
@test "a derived container begins on the layers of its base" {
    write_project <<'YAML'
containers:
  base:
    setup:
    - !Tar { url: ./busybox.tar }
    - !Env { FROM: base }
    - !Remove /gone
    - !Sh "echo base >> /work/log; echo 1 > /file; echo 1 > /other; chmod 750 /"
  derived: { setup: [ !Container base, !Sh 'echo derived >> /work/log; echo $FROM > /from; rm /other; echo 1 > /gone' ] }
  third: { setup: [ !Container derived, !Sh 'echo third >> /work/log; cat /from; echo 3 >> /file' ] }
  late: { setup: [ !Text { /before: x }, !Container base ] }
YAML
    : > log
    build third
    [ "$(ran)" = 'base derived third ' ]
    [ "$(cat .vagga/third/from .vagga/third/file .vagga/base/file)" = $'base\n1\n3\n1' ]
    [ ! -e .vagga/third/other ]
    [ -e .vagga/base/other ]
    [ ! -e .vagga/third/gone ]
    [ "$(stat -c %a .vagga/third/)" = 750 ]
    [ .vagga/derived/bin/busybox -ef .vagga/base/bin/busybox ] || [ "$(df --output=fstype . | tail -1)" != ext4 ]
    vagga _layers derived > list
    contains "$(cat list)" 'base: !Tar ./busybox.tar'
    # Merged with what is there already: by a copy.
    build late
    [ "$(cat .vagga/late/before)" = x ]
    [ -e .vagga/late/file ]
    # A base that was built without layers is copied.
    VAGGA_SETTINGS='layers: false' vagga _build --force base 2>/dev/null
    sed -i 's/derived >>/derived2 >>/' vagga.yaml
    ran
    build derived
    [ "$(ran)" = 'derived2 ' ]
    [ "$(cat .vagga/derived/from)" = base ]
    [ ! -e .vagga/derived/gone ]
}

@test "killed while a layer is written: nothing of it is ever used" {
    write_project <<'YAML'
containers:
  c:
    setup:
    - !Tar { url: ./busybox.tar }
    - !Sh "echo one >> /work/log; echo 1 > /one"
    - !Sh "echo two >> /work/log; echo half > /two; [ -e /work/go ] || { touch /work/reached; sleep 60; }; echo whole > /two"
YAML
    : > log
    setsid vagga _build c >/dev/null 2>&1 3>&- &
    eventually test -e reached
    kill -9 $!
    wait $! || true
    touch go
    eventually flock -n .vagga/.layers/.lock true
    eventually nothing_builds
    build
    [ "$(ran)" = 'one two two ' ]
    [ "$(cat .vagga/c/two)" = whole ]
    [ -z "$(ls -d .vagga/.layers/.tmp.* 2>/dev/null)" ]
}

nothing_builds() { [ ! -d .vagga/.roots ] || flock -n .vagga/.roots/.tmp.c.lock true; }

@test "killed at any time: the next build is right" {
    steps
    for delay in 0.01 0.02 0.03 0.05 0.08; do
        sed -i "s/echo v.* >/echo v$delay >/" vagga.yaml
        setsid vagga _build c >/dev/null 2>&1 3>&- &
        sleep "$delay"
        kill -9 $! 2>/dev/null || true
        wait $! || true
        eventually nothing_builds
        build
        [ "$(cat .vagga/c/d/one .vagga/c/d/two .vagga/c/d/last)" = $'1\nfrom-env\nv'"$delay" ]
    done
}

@test "two builds at once of containers with the same beginning" {
    write_project <<'YAML'
containers:
  a: { setup: [ !Tar { url: ./busybox.tar }, !Sh "sleep 0.3; date +%N > /stamp", !Sh "cp /stamp /copy; echo a" ] }
  b: { setup: [ !Tar { url: ./busybox.tar }, !Sh "sleep 0.3; date +%N > /stamp", !Sh "cp /stamp /copy; echo b" ] }
YAML
    vagga _build a >a.log 2>&1 3>&- &
    vagga _build b >b.log 2>&1 3>&-
    wait $!
    for name in a b; do [ "$(cat .vagga/$name/stamp)" = "$(cat .vagga/$name/copy)" ]; done
    # Whichever was second took the layer of the first for what follows.
    sed -i 's/echo a/echo 2/; s/echo b/echo 2/' vagga.yaml
    build a
    build b
    [ "$(cat .vagga/a/stamp)" = "$(cat .vagga/b/stamp)" ]
    for name in a b; do [ "$(cat .vagga/$name/stamp)" = "$(cat .vagga/$name/copy)" ]; done
    [ -z "$(ls -d .vagga/.layers/.tmp.* 2>/dev/null)" ] || { vagga _clean --tmp; [ -z "$(ls -d .vagga/.layers/.tmp.* 2>/dev/null)" ]; }
}

@test "a file of an image edited in place does not get into other images" {
    steps
    build
    ran
    echo edited >> .vagga/c/d/one
    sed -i 's/v1/v2/' vagga.yaml
    build
    [ "$(cat .vagga/c/d/one)" = 1 ]
    [ "$(ran)" = 'one two last ' ] || [ "$(df --output=fstype . | tail -1)" != ext4 ]
    sed -i 's/v2/v3/' vagga.yaml
    build
    [ "$(ran)" = 'last ' ]
}

# Older kernels: mounts are made in other ways.
# bats test_tags=refused
@test "a writable copy of an image changes neither image nor layers" {
    steps
    build
    vagga _run -W c sh -c 'echo more >> /d/one; rm /d/two; chmod 777 /bin/busybox'
    [ "$(cat .vagga/c/d/one)" = 1 ]
    [ -e .vagga/c/d/two ]
    ran
    sed -i 's/v1/v2/' vagga.yaml
    build
    [ "$(ran)" = 'last ' ]
}

@test "files of the project: changed ones run the step again, also when they change during the build" {
    write_project <<'YAML'
containers:
  c:
    setup:
    - !Tar { url: ./busybox.tar }
    - !Sh "echo one >> /work/log"
    - !Copy { source: /work/src, path: /src }
    - !Sh "echo two >> /work/log; [ ! -e /work/touch ] || echo changed > /work/src/f"
    - !Copy { source: /work/src, path: /again }
    - !Sh "echo last v1 >> /work/log"
YAML
    : > log
    mkdir src && echo 1 > src/f
    build
    [ "$(ran)" = 'one two last v1 ' ]
    echo 2 > src/f
    build
    [ "$(ran)" = 'two last v1 ' ]
    [ "$(cat .vagga/c/src/f)" = 2 ]
    # The second copy is not what its version says: the next build does not believe it.
    touch touch
    echo 3 > src/f
    build
    [ "$(cat .vagga/c/src/f .vagga/c/again/f)" = $'3\nchanged' ]
    rm touch
    echo 3 > src/f
    sed -i 's/v1/v2/' vagga.yaml
    ran
    build
    [ "$(cat .vagga/c/src/f .vagga/c/again/f)" = $'3\n3' ]
    [ "$(ran)" = 'last v2 ' ]
}

@test "an image has the version of the files it was made of, or none" {
    write_project <<'YAML'
containers:
  c:
    setup:
    - !Tar { url: ./busybox.tar }
    - !Sh "echo c >> /work/log; [ ! -e /work/hook ] || sh /work/hook"
    - !Copy { source: /work/src, path: /src }
    - !Sh "[ ! -e /work/late ] || sh /work/late"
  d: { setup: [ !Container c, !Sh "echo d >> /work/log" ] }
commands:
  show: !Command { container: c, run: [cat, /src/branch] }
YAML
    : > log
    mkdir src
    for layers in true false; do
        vagga _clean --everything
        echo "layers: $layers" > .vagga.settings.yaml
        # Switched before the file is read: the image is that of the other branch.
        echo main > src/branch
        echo 'echo feature > /work/src/branch' > hook
        build
        lacks "$(cat build.log)" warning
        rm hook
        ran
        [ "$(vagga show)" = feature ]
        [ "$(ran)" = '' ]
        echo main > src/branch
        [ "$(vagga show)" = main ]
        # There and back again. The image made before stays.
        echo third > src/branch
        echo 'echo main > /work/src/branch' > hook
        echo 'echo third > /work/src/branch' > late
        built=$(stat -c %i .vagga/.roots/c.*/root | sort)
        rm -rf "$(stored .layers)"
        build
        contains "$(cat build.log)" 'changed during the build'
        [ "$(stat -c %i .vagga/.roots/c.*/root | sort)" = "$built" ]
        rm hook late
        [ "$(vagga show)" = third ]
    done
    # What is made from such an image is as old.
    echo fourth > src/branch
    echo 'echo fifth > /work/src/branch' > late
    build d
    rm late
    [ "$(cat .vagga/d/src/branch)" = fourth ]
    build d
    [ "$(cat .vagga/d/src/branch)" = fifth ]
    echo fourth > src/branch
    build d
    [ "$(cat .vagga/d/src/branch)" = fourth ]
}

@test "steps whose files other steps make: layers from then on, and nothing is skipped that makes them" {
    write_project <<'YAML'
containers:
  c:
    setup:
    - !Tar { url: ./busybox.tar }
    - !Sh "echo one >> /work/log; cat /work/source > /work/made"
    - !Copy { source: /work/made, path: /made }
    - !Sh "echo two >> /work/log; echo v1 > /last"
YAML
    : > log
    echo 1 > source
    run vagga _version_hash c
    [ "$status" -eq 29 ]
    build
    [ "$(ran)" = 'one two ' ]
    # The first build has kept all its steps.
    sed -i 's/v1/v2/' vagga.yaml
    build
    [ "$(ran)" = 'two ' ]
    [ "$(cat .vagga/c/made .vagga/c/last)" = $'1\nv2' ]
    contains "$(vagga _layers c)" '!Copy'
    # Without the file nobody knows which layers are right: what makes it runs, what comes before does not.
    rm made
    echo 2 > source
    build
    [ "$(ran)" = 'one two ' ]
    lacks "$(cat build.log)" '!Tar'
    [ "$(cat made .vagga/c/made)" = $'2\n2' ]
}

@test "a failed step leaves its root to look at, and the steps before it are kept" {
    steps
    sed -i 's/echo last/mkdir \/made; false; echo last/' vagga.yaml
    run --separate-stderr vagga _build c
    [ "$status" -eq 121 ]
    contains "$stderr" "$(stored .roots/.tmp.c)"
    [ -d .vagga/.roots/.tmp.c/root/made ]
    [ "$(cat .vagga/.roots/.tmp.c/root/d/two)" = from-env ]
    [ ! -e .vagga/.roots/.tmp.c/root/gone ]
    sed -i 's/false; //' vagga.yaml
    ran
    build
    [ "$(ran)" = 'last ' ]
    [ -d .vagga/c/made ]
    [ ! -e .vagga/.roots/.tmp.c ]
}

@test "_layers tells what is kept and why; _clean removes what no image needs" {
    steps
    run vagga _layers
    [ "$status" -eq 0 ]
    contains "$output" '0 layers'
    build
    first=c.$(vagga _version_hash -s c)
    sed -i 's/v1/v2/' vagga.yaml
    build
    second=c.$(vagga _version_hash -s c)
    vagga _layers c > list
    grep -q "part of .*$first" list
    grep -q "part of .*$second" list
    contains "$(cat list)" 'c: !Tar ./busybox.tar'
    contains "$(cat list)" 'c: empty root'
    [ "$(vagga _layers --json | grep -c '"key"')" = "$(grep -c 'part of' list)" ]
    run vagga _layers nosuch
    [ "$status" -eq 121 ]
    # Nothing is superfluous as long as both images are there.
    [ -z "$(vagga _clean --layers -n)" ]
    run vagga _clean --unused -n
    [ "$(grep -c '/.layers/' <<<"$output")" = 2 ]
    before=$(kept)
    vagga _clean --unused
    [ "$(kept)" = $((before - 2)) ]
    lacks "$(vagga _layers)" "$first"
    ran
    sed -i 's/v2/v3/' vagga.yaml
    build
    [ "$(ran)" = 'last ' ]
}

@test "a build removes layers that neither builds nor images in use have needed for a week" {
    steps
    build
    old=c.$(vagga _version_hash -s c)
    sed -i 's/v1/v2/' vagga.yaml
    build
    count=$(kept)
    age() { touch -d '8 days ago' .vagga/.layers/*/layer.json .vagga/.roots/$old/last_use; }
    age
    echo 'containers: { b: { setup: [ !Tar { url: ./busybox.tar }, !Sh "true" ] } }' > vagga.local.yaml
    run vagga _build b
    contains "$output" 'Removed 2 cached layers ('
    contains "$output" 'that were unused for a week'
    [ -d .vagga/.roots/$old/root ]
    [ "$(vagga _layers c | grep -c "part of.*$old")" -ge 1 ]
    # Nothing is removed while others build, nor where the settings forbid it.
    mkdir .vagga/.layers/0123456789abcdef0123456789abcdef
    echo {} > .vagga/.layers/0123456789abcdef0123456789abcdef/layer.json
    age
    echo 'disable-auto-clean: true' > .vagga/settings.yaml
    run vagga _build --force b
    lacks "$output" Removed
    rm .vagga/settings.yaml
    run flock -s .vagga/.layers/.lock vagga _build --force b
    lacks "$output" Removed
    run vagga _build --force b
    contains "$output" 'Removed 1 cached layers'
}

@test "_clean removes layers by age and size, and leftovers; images stay" {
    steps
    build
    [ -z "$(vagga _clean --layers --at-least 1h -n)" ]
    [ -z "$(vagga _clean --layers --max-size 100M -n)" ]
    [ "$(vagga _clean --layers --at-least 0s -n | wc -l)" = "$(kept)" ]
    touch -d '3 hours ago' .vagga/.layers/*/layer.json
    vagga _clean --layers --at-least 1h
    [ "$(kept)" = 0 ]
    [ "$(vagga _run c cat /d/one)" = 1 ]
    ran
    sed -i 's/v1/v2/' vagga.yaml
    build
    [ "$(ran)" = 'one two last ' ]
    vagga _clean --layers --max-size 100
    [ "$(vagga _layers --json | awk '/"bytes"/ { n += $2 } END { print (n <= 100) }')" = 1 ]
    mkdir .vagga/.layers/.tmp.7
    vagga _clean --tmp
    [ ! -e .vagga/.layers/.tmp.7 ]
    for bad in '--unused --max-size 1G' '--layers --max-size much' '--layers --global'; do
        run vagga _clean $bad
        [ "$status" -ne 0 ]
    done
}

@test "nothing is removed while a build goes on" {
    write_project <<'YAML'
containers:
  c: { setup: [ !Tar { url: ./busybox.tar }, !Sh "touch /work/reached; while [ ! -e /work/go ]; do sleep 0.05; done" ] }
YAML
    vagga _build c >/dev/null 2>&1 3>&- &
    eventually test -e reached
    before=$(kept)
    run vagga _clean --layers
    contains "$output" 'in use by a build'
    [ "$(kept)" = "$before" ]
    touch go
    wait $!
}

# bats test_tags=root
@test "layers of another user are not used" {
    steps
    build
    ran
    for layer in .vagga/.layers/*/; do
        if [ -e "$layer/diff/d/one" ]; then chown 4321 "$layer"; fi
    done
    sed -i 's/v1/v2/' vagga.yaml
    build
    [ "$(ran)" = 'one two last ' ]
    chown 4321 .vagga/.layers
    sed -i 's/v2/v3/' vagga.yaml
    RUST_LOG=info run vagga _build c
    [ "$status" -eq 0 ]
    contains "$output" 'belongs to another user'
    [ "$(ran)" = 'one two last ' ]
    [ "$(cat .vagga/c/d/last)" = v3 ]
}

# Older kernels: mounts are made in other ways.
# bats test_tags=root,single,refused
@test "a storage that overlays cannot write to" {
    steps
    mkdir lower upper work where
    cat > inner <<'SH'
set -e
mount -t overlay overlay -o lowerdir=lower,upperdir=upper,workdir=work where
export VAGGA_SETTINGS="storage-dir: $PWD/where"
vagga _build c
sed -i s/v1/v2/ vagga.yaml
RUST_LOG=info vagga _build c
cat .vagga/c/d/last
ls -A where/project/.layers
vagga _clean --everything
SH
    run unshare --mount --propagation private sh inner
    [ "$status" -eq 0 ] || { echo "$output"; false; }
    [ "$(ran)" = 'one two last one two last ' ]
    contains "$output" 'building without the layer cache'
    contains "$output" v2
}

# mount(2) takes fewer.
# bats test_tags=refused
@test "more layers than a mount takes are made into one" {
    {
        printf 'containers:\n  c:\n    setup:\n    - !Tar { url: ./busybox.tar }\n'
        for n in $(seq 70); do echo "    - !Sh \"echo $n > /file; mkdir -p /d; rm -f /d/$((n - 1)); echo $n > /d/$n\""; done
        printf '    - !Sh "echo v1 > /last"\n  e: { setup: [ !Container c, !Sh "cat /file /last; ls /d" ] }\n'
    } > "$BATS_TEST_TMPDIR/many"
    write_project < "$BATS_TEST_TMPDIR/many"
    build
    [ "$(cat .vagga/c/file)" = 70 ]
    [ "$(ls .vagga/c/d)" = 70 ]
    contains "$(vagga _layers c)" 'merged layers'
    sed -i 's/v1/v2/' vagga.yaml
    build
    lacks "$(cat build.log)" '[71/72]'
    [ "$(cat .vagga/c/file .vagga/c/last)" = $'70\nv2' ]
    [ "$(ls .vagga/c/d)" = 70 ]
    build e
    contains "$(cat .vagga/e/../build.log)" $'70\nv2\n+ ls /d\n70'
}

@test "--force of one container leaves the layers of others alone" {
    write_project <<'YAML'
containers:
  a: { setup: [ !Tar { url: ./busybox.tar }, !Sh "echo a" ] }
  b: { setup: [ !Sh "echo none" ] }
YAML
    sed -i 's/!Sh "echo none"/!Text { \/x: y }, !Text { \/z: v1 }/' vagga.yaml
    build a
    build b
    vagga _build --force a 2>/dev/null
    sed -i 's/v1/v2/' vagga.yaml
    build b
    contains "$(cat build.log)" 'b [1/2] cached'
}

@test "a layer that was made anew is another one, even if it looks the same" {
    write_project <<'YAML'
containers:
  a: { setup: [ !Tar { url: ./busybox.tar }, !Sh "date +%N > /stamp" ] }
  b: { setup: [ !Tar { url: ./busybox.tar }, !Sh "date +%N > /stamp", !Sh "cp /stamp /copy", !Sh "echo v1" ] }
YAML
    build b
    build a
    [ "$(cat .vagga/a/stamp)" = "$(cat .vagga/b/stamp)" ]
    vagga _build --force a 2>/dev/null
    sed -i 's/v1/v2/' vagga.yaml
    build b
    [ "$(cat .vagga/b/stamp)" = "$(cat .vagga/b/copy)" ]
    [ "$(cat .vagga/a/stamp)" = "$(cat .vagga/b/stamp)" ]
}

# Older kernels: paths are followed by hand.
# bats test_tags=refused
@test "a deep tree" {
    write_project <<'YAML'
containers:
  c:
    setup:
    - !Tar { url: ./busybox.tar }
    - !Sh "set +x; i=0; mkdir /deep; cd /deep; while [ $i -lt 1500 ]; do mkdir d; cd d; i=$((i + 1)); done; echo 1 > bottom"
    - !Sh "echo v1"
YAML
    build
    sed -i 's/v1/v2/' vagga.yaml
    build
    contains "$(cat build.log)" 'c [1-2/3] cached'
    [ "$(cd .vagga/c/deep && find . -name bottom | wc -l)" = 1 ]
}
