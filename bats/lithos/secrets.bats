# Secrets in the environment of a service.
# bats file_tags=root,young
load lithos.bash
load world.bash

SECRET='v2:i4+dWTpg:KqWSX0BY:8MtOoWUX:EyxEK+AQ+9V+cmAzKKp25x/MwVA6riGTJ9FNnJmT9HLomKMXBeuQbrqP8GbPcBNMh8Sb7Gfv0G3k5GWaMogvjg=='

setup() {
    setup_lithos
    "$VAGGA_BATS/fixtures/keys" "$L"
}

# The sandbox has the key and may open these namespaces.
keyed() { printf '%s\n' "secrets-private-key: $L/key" "secrets-namespaces: [$1]" | sandbox; }

# refused PART: the knot ends with 1, says why, and not what the secret is.
refused() {
    run inside s
    [ "$status" -eq 1 ]
    contains "$output" "$1"
    lacks "$output" the_secret
}

# bats test_tags=root,quick
@test "under the tree: the value is in the environment of the process and nowhere else" {
    keyed myapp
    sleeper web "secret-environ: {PASSWORD: \"$SECRET\"}" 'environ: {PASSWORD: overridden}'
    echo 'web: {image: img.v1, config: /config/web.yaml}' | processes
    start_tree --log-level debug
    eventually running 1
    knot=$(knot_of app/web.0)
    process=$(tr -d ' ' < "/proc/$knot/task/$knot/children")
    has() { tr '\0' '\n' < "/proc/$process/environ" | grep -qx PASSWORD=the_secret; }
    eventually has
    ! tr '\0' '\n' < "/proc/$knot/cmdline" | grep -q the_secret || false
    ! tr '\0' '\n' < "/proc/$knot/environ" | grep -q the_secret || false
    ! grep -rq the_secret "$L/log" "$L/run" || false
}

# bats test_tags=root
@test "without a key, with a key others may read, or with a foreign namespace nothing starts" {
    script s "secret-environ: {PASSWORD: \"$SECRET\"}" <<< 'echo "$PASSWORD"'
    refused secrets-private-key
    keyed other
    refused 'secret PASSWORD'
    keyed myapp
    run inside s
    [ "$output" = the_secret ]
    chmod 644 "$L/key"
    refused "$L/key"
    chmod 600 "$L/key"; chown 1 "$L/key"
    refused "$L/key"
}

# bats test_tags=root
@test "a namespace of the entry alone is enough" {
    keyed other
    script s "secret-environ: {PASSWORD: \"$SECRET\"}" <<< 'echo "$PASSWORD"'
    run knot app/cmd.s.1 '{"instances":1,"image":"img.v1","config":"/config/s.yaml","extra_secrets_namespaces":["myapp"],"kind":"Command"}' < /dev/null
    [ "$output" = the_secret ]
}

# bats test_tags=root
@test "of several values the one for our key is used" {
    keyed myapp
    foreign=$(lithos_crypt encrypt -k "$L/other.pub" -n myapp -d another)
    script s "secret-environ: {PASSWORD: [\"$foreign\", \"$SECRET\"]}" <<< 'echo "$PASSWORD"'
    run inside s
    [ "$output" = the_secret ]
}

# bats test_tags=root
@test "a file of secrets beside the container file; both ways at once are an error, in the check too" {
    keyed myapp
    echo "PASSWORD: \"$SECRET\"" > "$IMAGE/config/hidden.yaml"
    script s 'secret-environ-file: hidden.yaml' <<< 'echo "$PASSWORD"'
    run inside s
    [ "$output" = the_secret ]
    script s 'secret-environ-file: hidden.yaml' "secret-environ: {PASSWORD: \"$SECRET\"}" <<< 'echo "$PASSWORD"'
    refused secret-environ
    echo 's: {kind: Command, image: img.v1, config: /config/s.yaml}' | processes
    run lithos_check -C "$L/master.yaml"
    [ "$status" -eq 1 ]
    contains "$output" secret-environ
}

# bats test_tags=root
@test "secret-files: they are there, too, when the knot outside ends before the container has its root" {
    keyed myapp
    mkdir -p "$IMAGE/run/secrets"
    script s 'user-id: 0' "secret-files: {db.key: \"$SECRET\"}" <<< 'cat /run/secrets/db.key'
    echo 's: {image: img.v1, config: /config/s.yaml, kind: Command}' | processes
    run strace -f -qq -o /dev/null -e trace=unshare -e inject=unshare:delay_enter=200000 lithos_cmd --master "$L/master.yaml" app s
    [ "$output" = the_secret ]
}

# bats test_tags=root
@test "secret-files: files that only the user of the process can read, read-only, not in the environment" {
    keyed myapp
    mkdir -p "$IMAGE/run/secrets"
    echo 'other:x:5:5::/:/bin/sh' > "$IMAGE/etc/passwd"
    foreign=$(lithos_crypt encrypt -k "$L/other.pub" -n myapp -d another)
    script s 'user-id: 0' "secret-files: {db.key: [\"$foreign\", \"$SECRET\"]}" <<'SH'
cat /run/secrets/db.key; echo
stat -c '%a %u %n' /run/secrets /run/secrets/db.key
setuidgid other cat /run/secrets/db.key 2>/dev/null && echo 'others can read it'
setuidgid other ls /run/secrets 2>/dev/null && echo 'others can see it'
(echo x > /run/secrets/db.key) 2>/dev/null && echo 'it can be written'
(echo x > /run/secrets/more) 2>/dev/null && echo 'there can be more'
rm -f /run/secrets/db.key 2>/dev/null && echo 'it can be removed'
grep ' /run/secrets ' /proc/self/mounts | tr ' ,' '\n\n' | grep -xE 'ro|nosuid|nodev|noexec|tmpfs' | sort -u | tr '\n' ' '
tr '\0' '\n' < /proc/self/environ | grep -c the_secret
true
SH
    run inside s
    [ "$status" -eq 0 ]
    [ "$output" = $'the_secret\n500 0 /run/secrets\n400 0 /run/secrets/db.key\nnodev noexec nosuid ro tmpfs 0' ] || { echo "$output"; false; }
    # Nothing is left of it, and nothing of it was ever on a disk.
    ! grep -rq the_secret "$L/log" "$L/run" || false
    ! grep -q "$L.*secrets\|/run/secrets" /proc/self/mounts || false
}

# bats test_tags=root
@test "secret-files under the tree: not in an environment, gone with the container, there again in the next" {
    keyed myapp
    mkdir -p "$IMAGE/run/secrets"
    sleeper web "secret-files: {password: \"$SECRET\"}"
    echo 'web: {image: img.v1, config: /config/web.yaml}' | processes
    start_tree --log-level debug
    eventually running 1
    knot=$(knot_of app/web.0)
    started() { process=$(tr -d ' ' < "/proc/$knot/task/$knot/children"); [ -n "$process" ] && grep -q 1000 "/proc/$process/cmdline"; }
    eventually started
    [ "$(cat "/proc/$process/root/run/secrets/password")" = the_secret ]
    [ "$(stat -c '%a %u:%g' "/proc/$process/root/run/secrets/password")" = '400 10001:10000' ]
    for pid in "$knot" "$process"; do
        ! tr '\0' '\n' < "/proc/$pid/environ" | grep -q the_secret || false
        ! tr '\0' '\n' < "/proc/$pid/cmdline" | grep -q the_secret || false
    done
    ! grep -rq the_secret "$L/log" "$L/run" || false
    ! grep -q /run/secrets /proc/self/mountinfo || false
    kill -9 "$process"
    again() {
        other=$(knot_of app/web.0) && [ -n "$other" ] && [ "$other" != "$knot" ] || return 1
        process=$(tr -d ' ' < "/proc/$other/task/$other/children")
        [ "$(cat "/proc/$process/root/run/secrets/password")" = the_secret ]
    }
    eventually again
}

# bats test_tags=root
@test "secret-files that cannot be are refused by the check, the knot and the tree, and none is shown by --explain" {
    keyed myapp
    script s "secret-files: {password: \"$SECRET\"}" <<< 'true'
    echo 's: {kind: Command, image: img.v1, config: /config/s.yaml}' | processes
    run lithos_check -C "$L/master.yaml"
    [ "$status" -eq 1 ]
    contains "$output" '/run/secrets is missing in image img.v1'
    run inside s
    [ "$status" -eq 1 ]
    grep -q '/run/secrets.*the mount point must exist in the image' "$L/log/app.log" || { cat "$L/log/app.log"; false; }
    mkdir -p "$IMAGE/run/secrets"
    lithos_check -C "$L/master.yaml"
    lithos_check -C "$L/master.yaml" --explain app/s > out
    grep -qx 'secret file /run/secrets/password ro mode=400' out
    ! grep -q 'the_secret\|v2:' out || false
    for bad in '../password' 'a/b' '..'; do
        script s "secret-files: {\"$bad\": \"$SECRET\"}" <<< 'true'
        refused "secret-files.$bad"
        run lithos_check -C "$L/master.yaml"
        [ "$status" -eq 1 ]
        contains "$output" 'is not a valid file name'
    done
    script s "secret-files: {x: \"$SECRET\"}" 'volumes: {/run: !Tmpfs {}}' <<< 'true'
    refused 'volumes./run'
    script s "secret-files: {x: \"$SECRET\"}" <<< 'true'
    sandbox < /dev/null
    refused 'secret-files: needs `secrets-private-key`'
    sleeper web "secret-files: {a/b: \"$SECRET\"}"
    echo 'web: {image: img.v1, config: /config/web.yaml}' | processes
    start_tree
    said() { grep -q 'secret-files.a/b' "$L/log/master.log"; }
    eventually said
    running 0
}

# bats test_tags=root
@test "the command of a health check receives the secrets of the service" {
    keyed myapp
    echo '[ "$PASSWORD" = the_secret ]' > "$IMAGE/config/ready.sh"
    sleeper web "secret-environ: {PASSWORD: \"$SECRET\"}" 'ready: {command: [sh, /config/ready.sh]}'
    echo 'web: {image: img.v1, config: /config/web.yaml}' | processes
    start_tree
    eventually grep -q '"ready":true' "$L/run/knots/app/web.0.exit"
}

# bats test_tags=root
@test "secret variables reach the process, its checks and its files, but no log or record" {
    keyed myapp
    echo 'allow-environ: true' >> "$L/sandboxes/app.yaml"
    value=$(lithos_crypt encrypt -k "$L/key.pub" -n myapp -d 'the_secret/@{é}')
    shell web 'echo @{secret:a.1} $URL $(cat /tmp/a /tmp/b) @{lithos:at}{secret:a.1} $V200 > /tmp/seen; exec sleep 1000' \
        'volumes: {/tmp: !Tmpfs {files: {a: "a=@{secret:a.2}"}}, /tmp/b: !File {content: ",b=@{secret:a.3}"}}' \
        'ready: {command: [sh, -c, "echo @{secret:a.4} >> /tmp/ready; false"], timeout: 1}' \
        'health: {command: [sh, -c, "echo @{secret:a.5} >> /tmp/health"], interval: 1}'
    sed -i 's|^environ.*|environ: {URL: "db://u:@{secret-urlencoded:a.200}@db"}|' "$IMAGE/config/web.yaml"
    { printf '%s\n' 'web:' ' image: img.v1' ' config: /config/web.yaml' ' secret-variables:'
      seq -f "  a.%g: \"$value\"" 200
      echo ' secret-environ:'
      seq -f "  V%g: \"$SECRET\"" 200; } | processes
    start_tree --log-level debug
    tmp=/proc/$(knot_of app/web.0)/root/tmp
    for check in ready health; do eventually grep -qxF 'the_secret/@{é}' "$tmp/$check"; done
    [ "$(< "$tmp/seen")" = \
        'the_secret/@{é} db://u:the_secret%2F%40%7B%C3%A9%7D@db a=the_secret/@{é},b=the_secret/@{é} @{secret:a.1} the_secret' ]
    grep -q 'readiness timeout.*@{secret:a.4}' "$L/log/stderr/app.log"
    { lithos_ps --json; lithos_check -C "$L/master.yaml" --explain app/web; } > shown
    run -1 grep -r the_secret "$L/log" "$L/run" shown
    run -1 grep v2: "/proc/$(knot_of app/web.0)/cmdline"
}

# bats test_tags=root
@test "a secret variable needs a value, allow-environ and a key that allows secrets" {
    keyed myapp
    script s 'volumes: {/etc/hosts: !File {content: "@{secret:A}"}}' < /dev/null
    refused '@{secret:A} has no value'
    script s 'host-name: "@{secret:A}"' < /dev/null
    echo "s: {image: img.v1, config: /config/s.yaml, secret-variables: {A: \"$SECRET\"}}" | processes
    run -1 lithos_check -C "$L/master.yaml"
    contains "$output" 'host-name: @{secret:A} cannot be used here'
    contains "$output" 'secret-variables: needs `allow-environ: true`'
}
