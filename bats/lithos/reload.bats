# Reloading lithos_tree: what changed changes, everything else stays.
# bats file_tags=root,young

setup() {
    load lithos.bash
    load world.bash
    setup_lithos
    sleeper web
    echo 'web: {image: img.v1, config: /config/web.yaml, instances: 2}' | processes
}

# bats test_tags=root
@test "reloads without a change, also five in a burst, touch nothing" {
    start_tree --log-level warn
    eventually running 2
    before=$(knots)
    : > "$L/log/master.log"
    reload QUIT
    for _ in 1 2 3 4 5; do kill -HUP "$TREE"; done
    sleep 1
    [ "$(knots)" = "$before" ]
    kill -0 "$TREE"
    [ ! -s "$L/log/master.log" ]
    reload
    [ "$(knots)" = "$before" ]
}

# bats test_tags=root,quick
@test "instances come and go, the first stays" {
    start_tree
    eventually running 2
    first=$(knot_of app/web.0)
    echo 'web: {image: img.v1, config: /config/web.yaml, instances: 1}' | processes
    reload
    eventually running 1
    echo 'web: {image: img.v1, config: /config/web.yaml, instances: 3}' | processes
    reload
    eventually running 3
    [ "$(knot_of app/web.0)" = "$first" ]
}

# bats test_tags=root,quick
@test "another image replaces all containers without waiting; an edited container file does not" {
    sleeper web 'restart-timeout: 3600'
    start_tree
    eventually running 2
    before=$(knots)
    sleeper web 'restart-timeout: 3600' 'fileno-limit: 99'
    reload
    sleep 0.5
    [ "$(knots)" = "$before" ]
    cp -a "$IMAGE" "$L/images/img.v2"
    echo 'web: {image: img.v2, config: /config/web.yaml, instances: 2}' | processes
    reload
    replaced() { running 2 && [ -z "$(comm -12 <(knots | sort) <(sort <<< "$before"))" ]; }
    eventually replaced
}

# bats test_tags=root,quick
@test "whatever is broken stays as it was, only what is removed is stopped" {
    start_tree
    eventually running 2
    before=$(knots)
    echo 'web: [' > "$L/processes/app.yaml"
    kill -HUP "$TREE"
    eventually grep -q 'ERROR.*processes/app.yaml' "$L/log/master.log"
    sleep 0.7
    [ "$(knots)" = "$before" ]
    echo 'web: {image: img.gone, config: /config/web.yaml, instances: 2}' | processes
    reload; sleep 0.3
    [ "$(knots)" = "$before" ]
    echo 'image-dir: [' > "$L/sandboxes/app.yaml"
    kill -HUP "$TREE"; sleep 0.7
    [ "$(knots)" = "$before" ]
    # A container of a broken sandbox that ends is restarted by the last good configuration where that is possible, and
    # a broken master file does not end the tree.
    cp "$L/master.yaml" "$L/kept"; echo 'log-level: [' > "$L/master.yaml"
    kill -HUP "$TREE"; sleep 0.7
    kill -0 "$TREE"
    [ "$(knots)" = "$before" ]
    cp "$L/kept" "$L/master.yaml"
    rm "$L/sandboxes/app.yaml"
    kill -HUP "$TREE"
    eventually running 0
    kill -0 "$TREE"
}

# bats test_tags=root
@test "options of the log and a relative path of the master file do not disturb a reload" {
    cd "$L"
    lithos_tree -C master.yaml --log-level info --log-stderr > "$L/tree.out" 2>&1 3>&- &
    TREE=$!
    eventually running 2
    before=$(knots)
    reload; reload
    [ "$(knots)" = "$before" ]
}

# bats test_tags=root
@test "a process that ends while the tree replaces itself is restarted" {
    sleeper web 'restart-timeout: 0'
    start_tree
    eventually running 2
    old=$(knot_of app/web.0)
    kill -STOP "$TREE"
    kill -9 "$old"
    kill -HUP "$TREE"
    kill -CONT "$TREE"
    another() { running 2 && [ "$(knot_of app/web.0)" != "$old" ]; }
    eventually another
}

# bats test_tags=root,quick
@test "another copy of the binary takes over, with children and sockets" {
    echo 'allow-tcp-ports: [17101]' | sandbox
    sleeper web 'tcp-ports: {17101: {fd: 5}}'
    mkdir "$L/bin"; cp "$(command -v lithos_tree)" "$(command -v lithos_knot)" "$L/bin/"
    PATH=$L/bin:$PATH start_tree
    eventually running 2
    before=$(knots)
    socket=$(stat -Lc %i "/proc/$(knot_of app/web.0)/fd/5")
    cp "$(command -v lithos_tree)" "$L/bin/new"; mv "$L/bin/new" "$L/bin/lithos_tree"
    inode=$(stat -c %i "$L/bin/lithos_tree")
    reload
    [ "$(knots)" = "$before" ]
    [ "$(stat -Lc %i "/proc/$TREE/exe")" = "$inode" ]
    # The same socket: nobody who connects meanwhile is refused.
    ls -l "/proc/$TREE/fd" | grep -q "socket:\[$socket\]"
}

# bats test_tags=root
@test "dry run tells what a reload would do, and does nothing" {
    start_tree
    eventually running 2
    before=$(knots)
    run lithos_tree -C "$L/master.yaml" --dry-run
    [ "$output" = $'keep    app/web.0\nkeep    app/web.1' ]
    sleeper job
    printf '%s\n' 'web: {image: img.v1, config: /config/web.yaml, variables: {x: y}}' 'job: {image: img.v1, config: /config/job.yaml}' | processes
    run lithos_tree -C "$L/master.yaml" --dry-run
    [ "$status" -eq 0 ]
    [ "$output" = $'start   app/job.0\nreplace app/web.0\nstop    app/web.1' ]
    [ "$(knots)" = "$before" ]
}

# bats test_tags=root,quick
@test "a rolling upgrade starts before it stops" {
    echo 'web: {image: img.v1, config: /config/web.yaml, instances: 2, max-surge: 1}' | processes
    start_tree --log-level info
    eventually running 2
    cp -a "$IMAGE" "$L/images/img.v2"
    echo 'web: {image: img.v2, config: /config/web.yaml, instances: 2, max-surge: 1}' | processes
    : > "$L/log/master.log"
    reload
    done_rolling() { running 2 && [ "$(grep -c Stopping "$L/log/master.log")" -eq 3 ] && [ ! -e "$L/run/knots/app/web.2.json" ]; }
    eventually done_rolling
    [ "$(grep -oE '(Starting|Stopping) container "[^"]*"' "$L/log/master.log" | head -2)" = $'Starting container "app/web.2"\nStopping container "app/web.0"' ]
    grep -q img.v2 "$L/run/knots/app/web.0.json"
    grep -q img.v2 "$L/run/knots/app/web.1.json"
}

# bats test_tags=root
@test "lithos_switch says whether the tree took the file" {
    start_tree
    eventually running 2
    echo 'web: {image: img.v1, config: /config/web.yaml}' > "$L/new.yaml"
    lithos_switch --master "$L/master.yaml" app "$L/new.yaml"
    # The tree had read the file when the switch came back.
    grep -q '"begun"' "$L/run/taken.json"
    eventually running 1
    # A check that lets everything through.
    mkdir "$L/lax"
    cp "$(command -v lithos_switch)" "$L/lax/"
    printf '#!/bin/sh\nexit 0\n' > "$L/lax/lithos_check"
    chmod 755 "$L/lax/lithos_check"
    echo 'web: {image: nosuch, config: /config/web.yaml}' > "$L/new.yaml"
    run "$L/lax/lithos_switch" --master "$L/master.yaml" app "$L/new.yaml"
    [ "$status" -eq 3 ]
    [[ "$output" == *"the supervisor rejected it"*nosuch* ]]
    running 1
}

# bats test_tags=root
@test "a switch loads only its own sandbox and the rejected ones, unless the master file has changed" {
    local entry='web: {image: img.v1, config: /config/web.yaml}'
    switch() { lithos_switch --master "$L/master.yaml" app "$L/new.yaml"; }
    for name in other rejected; do cp "$L/sandboxes/app.yaml" "$L/sandboxes/$name.yaml"; done
    echo "$entry" | tee "$L/processes/other.yaml" "$L/new.yaml" | processes
    start_tree
    eventually running 2
    grep -q rejected "$L/run/taken.json"

    echo 'web: [' > "$L/processes/other.yaml"
    echo "$entry" > "$L/processes/rejected.yaml"
    switch
    grep -qF '"problems":{}' "$L/run/taken.json"
    eventually running 3

    echo '# edited' >> "$L/master.yaml"
    switch
    grep -qF other.yaml "$L/run/taken.json"
    running 3
}

@test "lithos_switch waits ten seconds for a tree that does not answer, then says so" {
    sleeper web
    echo 'web: {image: img.v1, config: /config/web.yaml}' | processes
    start_tree
    eventually running 1
    kill -STOP "$TREE"
    echo 'web: {image: img.v1, config: /config/web.yaml, instances: 2}' > "$L/new.yaml"
    before=$SECONDS
    run lithos_switch --master "$L/master.yaml" app "$L/new.yaml"
    kill -CONT "$TREE"
    [ "$status" -eq 3 ]
    contains "$output" 'the supervisor did not confirm the reload within 10s'
    [ $((SECONDS - before)) -ge 9 ]
    [ $((SECONDS - before)) -le 20 ]
    # The file is in place, and the tree goes by it as soon as it can.
    cmp "$L/new.yaml" "$L/processes/app.yaml"
    eventually running 2
}

# bats test_tags=root
@test "a tree that was started with SIGHUP ignored, as by nohup, reloads" {
    sleeper web
    echo 'web: {image: img.v1, config: /config/web.yaml}' | processes
    trap '' HUP
    start_tree
    trap - HUP
    eventually running 1
    echo 'web: {image: img.v1, config: /config/web.yaml, instances: 2}' | processes
    reload
    eventually running 2
    reload
}

# bats test_tags=root
@test "a reload that cannot be is refused, and one without its log or its knot goes on" {
    mkdir "$L/bin"; cp "$(command -v lithos_tree)" "$(command -v lithos_knot)" "$L/bin/"
    PATH=$L/bin:$PATH start_tree
    eventually running 2
    before=$(knots)
    cp "$L/master.yaml" "$L/kept"
    sed -i "s|^default-log-dir.*|default-log-dir: $L/no/such/dir|" "$L/master.yaml"
    kill -HUP "$TREE"
    eventually grep -q "cannot reload.*$L/no/such/dir" "$L/log/master.log"
    cp "$L/kept" "$L/master.yaml"
    # A directory in place of the log, as nothing is read-only for root here.
    mv "$L/log/master.log" "$L/log/old"; mkdir "$L/log/master.log"; rm "$L/bin/lithos_knot"
    reload
    grep -q "lithos_knot is missing" "$L/tree.out"
    kill -0 "$TREE"
    [ "$(knots)" = "$before" ]
}

# bats test_tags=root
@test "a reload is found where the next one looks: pid file and records come back, also in another runtime directory" {
    start_tree
    eventually running 2
    before=$(knots)
    rm -r "$L/run/master.pid" "$L/run/knots"
    reload
    run lithos_tree -C "$L/master.yaml"
    contains "$output" "pid $TREE"
    sed -i "s|^runtime-dir.*|runtime-dir: $L/run/new|" "$L/master.yaml"
    reload
    [ "$(cat "$L/run/new/master.pid")" = "$TREE" ]
    [ -e "$L/run/new/knots/app/web.1.json" ]
    lithos_switch --master "$L/master.yaml" app "$L/processes/app.yaml"
    [ "$(knots)" = "$before" ]
}

# bats test_tags=root
@test "another image under the same name replaces its containers, and no others" {
    sleeper web
    cp -a "$IMAGE" "$L/images/img.v2"; ln -s img.v1 "$L/images/current"
    printf '%s\n' 'web: {image: current, config: /config/web.yaml}' 'job: {image: img.v1, config: /config/web.yaml}' | processes
    start_tree
    eventually running 2
    web=$(knot_of app/web.0) job=$(knot_of app/job.0)
    reload
    [ "$(knot_of app/web.0) $(knot_of app/job.0)" = "$web $job" ]
    ln -sfn img.v2 "$L/images/current"
    run lithos_tree -C "$L/master.yaml" --dry-run
    [ "$output" = $'keep    app/job.0\nreplace app/web.0' ]
    reload
    another() { running 2 && [ "$(knot_of "$1")" != "$2" ]; }
    eventually another app/web.0 "$web"
    [ "$(knot_of app/job.0)" = "$job" ]
    web=$(knot_of app/web.0)
    # The directory itself is another one. What was moved back is the same.
    cp -a "$IMAGE" "$L/images/new"; mv "$IMAGE" "$L/images/old"; mv "$L/images/new" "$IMAGE"
    mv "$L/images/img.v2" "$L/images/x"; mv "$L/images/x" "$L/images/img.v2"
    reload
    eventually another app/job.0 "$job"
    [ "$(knot_of app/web.0)" = "$web" ]
}

# bats test_tags=root
@test "--reload fails if any part of the configuration is refused; --check fails only for the master file" {
    tree() { run lithos_tree -C "$L/master.yaml" "$1"; }
    tree --reload
    [ "$status" -eq 1 ]
    contains "$output" 'does not contain the PID of a running lithos_tree'
    start_tree
    eventually running 2
    before=$(knots)
    tree --reload
    [ "$status" -eq 0 ]
    [ "$(history_lines)" -eq 2 ]

    echo 'web: {image: img.v1, config: /config/web.yaml, instanzes: 3}' | processes
    tree --reload
    [ "$status" -eq 1 ]
    contains "$output" instanzes
    tree --check
    [ "$status" -eq 0 ]

    echo 'log-levle: info' >> "$L/master.yaml"
    for option in --reload --check; do
        tree "$option"
        [ "$status" -eq 1 ]
        contains "$output" log-levle
    done
    [ "$(knots)" = "$before" ]
}
