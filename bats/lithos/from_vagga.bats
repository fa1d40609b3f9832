# From development to production: an image built by vagga runs under lithos, and is replaced by its next version.
# bats file_tags=root,young

setup() {
    load lithos.bash
    load world.bash
    setup_lithos
    PROJECT=$BATS_TEST_TMPDIR/project
    mkdir -p "$PROJECT"
    cp "$VAGGA_FIXTURES/busybox.tar" "$PROJECT/"
    cd "$PROJECT" || return 1
    cat > vagga.yaml <<'YAML'
containers:
  site:
    setup:
    - !Tar { url: ./busybox.tar }
    - !EnsureDir /srv
    - !Copy { source: /work/www, path: /srv/www }
commands:
  run: !Supervise
    children:
      http: !Command
        container: site
        user-id: 1
        work-dir: /srv
        run: [httpd, -f, -p, "127.0.0.1:17990", -h, /srv/www]
YAML
    mkdir www
}

# export_version TEXT: builds it, its image is beside those of other versions, its processes file is new.yaml.
export_version() {
    echo "$1" > www/index.html
    rm -rf out
    vagga _to_lithos -o out site 2> log || { cat log; return 1; }
    cp -a out/images/. "$L/images/"
    cp out/processes/site.yaml new.yaml
}

answers() { [ "$(curl -s --max-time 2 http://127.0.0.1:17990/)" = "$1" ]; }

@test "an image of vagga runs under lithos and is replaced by its next version" {
    export_version one
    { sed "s|^image-dir: .*|image-dir: $L/images|; /^uid-map\|^gid-map\|^allow-root/d" out/sandboxes/site.yaml
      echo 'uid-map: [{inside: 0, outside: 10000, count: 10}]'
      echo 'gid-map: [{inside: 0, outside: 10000, count: 10}]'
    } > "$L/sandboxes/site.yaml"
    rm "$L/sandboxes/app.yaml"
    cp new.yaml "$L/processes/site.yaml"
    lithos_check -C "$L/master.yaml"
    start_tree
    eventually answers one
    first=$(knot_of site/run-http.0)
    export_version two
    lithos_switch --master "$L/master.yaml" site new.yaml
    eventually answers two
    [ "$(knot_of site/run-http.0)" != "$first" ]
    # Back again: the image is still there.
    export_version one
    lithos_switch --master "$L/master.yaml" site new.yaml
    eventually answers one
}

@test "user 0 of root's export is unprivileged, owns its image, and is told how to take over root's volume" {
    cat > vagga.yaml <<'YAML'
containers:
  site:
    setup: [ !Tar { url: ./busybox.tar }, !EnsureDir /data, !Sh "echo private > /key && chmod 4600 /key" ]
    volumes: { /data: !Persistent { name: db } }
commands:
  show: !Command { container: site, work-dir: /, run: "cat /key /data/of-user && stat -c %u:%a /key /data/of-user && touch /data/new" }
YAML
    vagga _to_lithos -o out site
    ! grep allow-root out/sandboxes/site.yaml || false
    cp -a out/images/. "$L/images/"
    sed "s|^image-dir: .*|image-dir: $L/images|; s|/var/lib/lithos-data/site|$L/data|" out/sandboxes/site.yaml > "$L/sandboxes/site.yaml"
    rm "$L/sandboxes/app.yaml"
    cp out/processes/site.yaml "$L/processes/"
    # A container without ID maps has written these.
    mkdir -p "$L/data/db"
    echo rows > "$L/data/db/of-user"
    chown 999 "$L/data/db/of-user"
    run -1 lithos_check -C "$L/master.yaml"
    contains "$output" "chown -hR --from=0 65520 $L/data/db"
    chown -hR --from=0 65520 "$L/data/db"
    lithos_check -C "$L/master.yaml"
    run -0 lithos cmd --master "$L/master.yaml" site show < /dev/null
    [ "$output" = $'private\nrows\n0:4600\n999:644' ]
    [ "$(stat -c %u "$L/data/db/new")" = 65520 ]
}

@test "two new applications come one by one; the first data are made before the daemon begins, and are its own" {
    cat > vagga.yaml <<'YAML'
containers:
  site:
    setup: [ !Tar { url: ./busybox.tar }, !EnsureDir /data ]
    volumes: { /data: !Persistent { name: db, init-command: fill } }
commands:
  # Half of the data are there for a while.
  fill: !Command { container: site, user-id: 1, external-user-id: 0, work-dir: /, run: "echo half > /data/index.html; sleep 0.5; id -u > /data/index.html" }
  run: !Supervise
    children:
      http: !Command
        container: site
        user-id: 1
        external-user-id: 0
        work-dir: /
        run: "grep half /data/index.html && exit 1; exec httpd -f -p 127.0.0.1:17990 -h /data"
YAML
    vagga _to_lithos -o out site 2> log || { cat log; false; }
    cp -a out/images/. "$L/images/"
    rm "$L/sandboxes/app.yaml"
    # The machine has what the first line of the file says, elsewhere.
    grep -q '^# Run once on each node: mkdir .* /var/lib/lithos-data/site$' out/sandboxes/site.yaml
    mkdir "$L/data"
    sed "s|^image-dir: .*|image-dir: $L/images|; s|/var/lib/lithos-data/site|$L/data|" out/sandboxes/site.yaml > "$L/sandboxes/site.yaml"
    # Another one has no processes file yet.
    printf '%s\n' "image-dir: $L/images" 'allow-users: [1]' 'allow-groups: [0]' > "$L/sandboxes/other.yaml"
    start_tree
    lithos_switch --master "$L/master.yaml" site out/processes/site.yaml
    eventually answers 1
    [ "$(stat -c %u "$L/data/db")" = 1 ]
    ! grep -r 'exited with' "$L/log" || false
    : > none.yaml
    lithos_switch --master "$L/master.yaml" other none.yaml
    answers 1
}

@test "an unprivileged command finds the directories and files of its tmpfs" {
    cat > vagga.yaml <<'YAML'
containers:
  site:
    setup: [ !Tar { url: ./busybox.tar } ]
    volumes: { /run: !Tmpfs { mode: 0o755, subdirs: { db: { mode: 0o770 } }, files: { etc/note: "it's 100%" } } }
commands:
  show: !Command { container: site, user-id: 1, work-dir: /, run: "touch /run/db/lock && stat -c %a /run/db && cat /run/etc/note" }
YAML
    vagga _to_lithos -o out site
    cp -a out/images/. "$L/images/"
    sed "s|^image-dir: .*|image-dir: $L/images|" out/sandboxes/site.yaml > "$L/sandboxes/site.yaml"
    cp out/processes/site.yaml "$L/processes/"
    run -0 lithos cmd --master "$L/master.yaml" site show < /dev/null
    [ "$output" = $'770\nit\'s 100%' ]
}
