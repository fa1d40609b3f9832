#!/usr/bin/env bats
# Users and id maps.
load project

bb() {
    write_project <<'YAML'
containers:
  bb: { setup: [ !Tar { url: ./busybox.tar } ] }
  team: { setup: [ !Tar { url: ./busybox.tar }, !Sh "touch /work/team/built" ] }
  few: { setup: [ !Tar { url: ./busybox.tar } ], uids: [0-10, 100, 200-300], gids: [0-10] }
  huge: { setup: [ !Tar { url: ./busybox.tar } ], uids: [0-1000000000] }
  hugegids: { setup: [ !Tar { url: ./busybox.tar } ], gids: [0-1000000000] }
YAML
}

# subuids OFFSET…: prints the user's subordinate IDs at these offsets, on one line.
subuids() {
    local first offset
    first=$(grep -m 1 -E "^($(id -un)|$(id -u)):" /etc/subuid | cut -d : -f 2)
    for offset; do echo $((first + offset)); done | xargs
}

# bats test_tags=only:ranges
@test "more ids than allowed" {
    bb
    run --separate-stderr vagga _build huge
    [ "$status" -eq 121 ]
    contains "$stderr" 'too few subuids'
    run --separate-stderr vagga _build hugegids
    [ "$status" -eq 121 ]
    contains "$stderr" 'too few subgids'
}

# bats test_tags=only:ranges
@test "subordinate ids are mapped in order" {
    bb
    owners='for id; do touch of.$id && chown $id of.$id || echo none: $id; done'
    vagga _run bb sh -c "$owners" - 0 1 65535
    [ "$(stat -c %u of.0 of.1 of.65535 | xargs)" = "$(id -u) $(subuids 0 65534)" ]
    run --separate-stderr vagga _run few sh -c "$owners" - 0 1 10 11 100 101 200 300 301
    [ "$(grep none <<<"$output" | xargs)" = 'none: 11 none: 101 none: 301' ]
    [ "$(stat -c %u of.0 of.1 of.10 of.100 of.200 of.300 | xargs)" = "$(id -u) $(subuids 0 9 10 11 111)" ]
}

# bats test_tags=only:ranges
@test "files of other ids belong to subordinate ids outside and can be cleaned" {
    write_project <<'YAML'
containers:
  bb: { setup: [ !Tar { url: ./busybox.tar } , !Sh "mkdir -m 700 /mine && touch /mine/x && chown -R 5:5 /mine" ] }
YAML
    vagga _build bb 2>/dev/null
    [ "$(stat -Lc %u .vagga/bb/mine)" = "$(subuids 4)" ]
    run vagga _clean --everything
    [ "$status" -eq 0 ]
    [ ! -e .vagga ]
}

# bats test_tags=only:single
@test "a single id: a warning, and simple containers run" {
    bb
    run --separate-stderr vagga _run bb sh -c 'cat /proc/self/uid_map; id -u; touch /work/made'
    [ "$status" -eq 0 ]
    contains "$stderr" 'cannot find the user'
    contains "$output" 0
    [ -O made ]
    run vagga _clean --everything
    [ ! -e .vagga ]
}

# bats test_tags=only:single
@test "a single id: chown in a build has no effect and does no harm" {
    write_project <<'YAML'
containers:
  bb: { setup: [ !Tar { url: ./busybox.tar } , !Sh "touch /x && chown 5:5 /x && stat -c 'owner %u' /x" ] }
YAML
    run vagga --verbose _build bb
    [ "$status" -eq 0 ]
    contains "$output" 'owner 0'
}

# bats test_tags=only:single
@test "a single id: up stops before a service that switches users, and runs the others" {
    write_project <<<'compose: {}'
    printf '%s\n' '#!/bin/sh' '[ "$1" != postgres ] || exec gosu postgres "$@"' 'exec "$@"' >entry
    printf '%s\n' 'FROM scratch' 'ADD busybox.tar /' 'COPY --chmod=755 entry /bin/' 'ENTRYPOINT ["entry"]' 'CMD ["postgres"]' >Dockerfile
    echo 'services: {client: {build: ., command: touch /out/started, volumes: [".:/out"]}, db: {build: .}}' >compose.yaml
    run ! vagga up -d
    contains "$output" 'db switches to another user through gosu'
    contains "$output" 'sudo usermod --add-subuids'
    [ ! -e started ]
    vagga up client
    [ -e started ]
}

# Runs vagga as an ordinary user whose /etc/subuid is $1. With an nsswitch.conf in the test's folder that is the host's, and lib beside it has its
# libraries. Its further group is $member, if that is set.
with_subuid() {
    local text=$1; shift
    [ -e /etc/subuid ] || skip 'this host has no /etc/subuid'
    bb
    [ "$(stat -c %u "$PROJECT")" = 34567 ] || chown -R 34567:34567 "$PROJECT"
    chmod 755 "$BATS_RUN_TMPDIR" "$BATS_RUN_TMPDIR"/* "$BATS_TEST_TMPDIR"
    export member
    printf '%s' "$text" > "$BATS_TEST_TMPDIR/subuid"
    { cat /etc/passwd; echo 'idtest:x:34567:34567::/:/bin/sh'; } > "$BATS_TEST_TMPDIR/passwd"
    install -d -o 34567 -g 34567 "$BATS_TEST_TMPDIR/data"
    XDG_DATA_HOME=$BATS_TEST_TMPDIR/data run --separate-stderr unshare --mount --propagation private sh -c '
        for f in subuid subgid; do mount --bind "$1/subuid" /etc/$f || exit 99; done
        mount --bind "$1/passwd" /etc/passwd || exit 99
        if [ -e "$1/nsswitch.conf" ]; then
            lib=$(realpath "$(ldconfig -p | sed -n "s/.*libsubid.so.* => //p" | head -n 1)")
            mount -t overlay overlay -o "lowerdir=$1/lib:${lib%/*}" "${lib%/*}" || exit 99
            mount --bind "$1/nsswitch.conf" /etc/nsswitch.conf || exit 99
        fi
        shift
        exec setpriv --reuid 34567 --regid 34567 ${member:+--groups=$member} $([ -n "$member" ] || echo --clear-groups) "$@"' _ "$BATS_TEST_TMPDIR" "$@"
    [ "$status" -ne 99 ]
}

# bats test_tags=only:root
@test "a directory that only a group may enter: its members can build and write there" {
    with_subuid $'idtest:400000:65536\n' vagga _build bb
    [ "$status" -eq 0 ]
    mkdir team
    chown 0:34568 team
    chmod 2770 team
    with_subuid $'idtest:400000:65536\n' vagga _run bb touch team/file
    [ "$status" -ne 0 ]
    member=34568
    with_subuid $'idtest:400000:65536\n' vagga _run bb touch team/file
    [ "$status" -eq 0 ] || { echo "$stderr"; false; }
    [ "$(stat -c %g team/file)" = 34568 ]
    with_subuid $'idtest:400000:65536\n' vagga _build team
    [ -e team/built ]
}

# bats test_tags=only:root
@test "a project of a group: processes of other ids get to images and volumes, other users do not" {
    bb
    cat > vagga.local.yaml <<'YAML'
commands:
  other: !Command
    container: bb
    user-id: 7
    external-user-id: 0
    volumes: { /home: !Persistent home, /tmp: !Snapshot { container: few } }
    run: "id -u && touch /home/file /tmp/file"
YAML
    chown -R 34567:34568 "$PROJECT"
    member=34568
    for mode in 2770 770 755; do
        chmod "$mode" "$PROJECT"
        # As earlier releases have left it.
        [ "$mode" = 2770 ] || { mkdir .vagga && chown 34567:34567 .vagga && chmod 755 .vagga; }
        with_subuid $'idtest:400000:65536\n' vagga other
        [ "$output" = 7 ] || { echo "$mode: $output $stderr"; false; }
        [ "$(stat -c '%g %a' .vagga)" = "34568 $([ "$mode" = 755 ] && echo 750 || echo 770)" ]
        with_subuid $'idtest:400000:65536\n' vagga _clean --everything
        [ ! -e .vagga ] || { echo "$mode: $stderr"; false; }
    done
}

# bats test_tags=only:root
@test "malformed lines and ranges with the user's own id" {
    with_subuid $'# fine\nidtest:abc:65536\n' vagga _build bb
    [ "$status" -eq 121 ]
    contains "$stderr" '/etc/subuid:2: invalid subordinate ID entry'
    with_subuid $'idtest:34000:568\n' vagga _build bb
    [ "$status" -eq 121 ]
    contains "$stderr" "includes the user's own ID"
    # Lines of others do no harm, whatever they are.
    with_subuid $'ci:1:4294967295\nbroken\nother:x:y\nidtest:400000:65536\n' vagga _run bb id -u
    [ "$status" -eq 0 ]
    [ "$output" = 0 ]
}

# bats test_tags=only:root
@test "subordinate ids of a source that nsswitch.conf names" {
    command -v cc >/dev/null && command -v getsubids >/dev/null || skip "there is no C compiler, or no getsubids"
    mkdir "$BATS_TEST_TMPDIR/lib"
    cc -shared -fPIC -o "$BATS_TEST_TMPDIR/lib/libsubid_fix.so" -x c - <<'C'
#include <stdbool.h>
#include <stdlib.h>
#include <string.h>
struct subid_range { unsigned long start, count; };
int shadow_subid_has_range(const char *owner, unsigned long start, unsigned long count, int type, bool *result) {
    *result = !strcmp(owner, "idtest") && start >= 400000 && start + count <= 465536;
    return 0;
}
int shadow_subid_list_owner_ranges(const char *owner, int type, struct subid_range **ranges, int *count) {
    *count = !strcmp(owner, "idtest");
    *ranges = malloc(sizeof **ranges);
    **ranges = (struct subid_range){400000, 65536};
    return 0;
}
int shadow_subid_find_subid_owners(unsigned long id, int type, unsigned **uids, int *count) { *count = 0; return 0; }
void shadow_subid_free(void *what) { free(what); }
C
    echo 'subid: fix' > "$BATS_TEST_TMPDIR/nsswitch.conf"
    with_subuid '' vagga _run bb sh -c 'touch of.1 && chown 1 of.1'
    [ "$status" -eq 0 ] || { echo "$stderr"; false; }
    [ "$(stat -c %u of.1)" = 400000 ]
}

# bats test_tags=only:root
@test "root on somebody else's project" {
    bb
    chown 34567:34567 "$PROJECT"
    run --separate-stderr vagga _build bb
    [ "$status" -eq 122 ]
    contains "$stderr" 'refusing to run as root'
    run vagga --ignore-owner-check _build bb
    [ "$status" -eq 0 ]
    chown 0:0 "$PROJECT"
}

# bats test_tags=only:root
@test "root and a configuration that somebody else has put into a directory of root" {
    bb
    printf 'containers:\n  more: { setup: [ !Tar { url: ./busybox.tar } ] }\n' > more.yaml
    for file in vagga.yaml more.yaml; do
        [ $file = vagga.yaml ] || echo 'mixins: [more.yaml]' >> vagga.yaml
        chown 34567 $file
        mkdir -p below && cd below
        run --separate-stderr vagga _build bb
        [ "$status" -eq 122 ]
        contains "$stderr" "$file belongs to user 34567"
        [ ! -e ../.vagga/bb ]
        cd .. && chown 0 $file
    done
    run vagga _build bb
    [ "$status" -eq 0 ]
}

# bats test_tags=not:single
@test "vagga inside of a vagga container" {
    write_project <<'YAML'
containers:
  bb: { setup: [ !Tar { url: ./busybox.tar } ], volumes: { /home: !VaggaBin } }
commands:
  nested: !Command { container: bb, run: "cd /work/inner && /home/vagga _run bb sh -c 'echo deep; id -u'" }
YAML
    mkdir inner && cp busybox.tar inner/ && cat > inner/vagga.yaml <<'YAML'
containers:
  bb: { setup: [ !Tar { url: ./busybox.tar } , !Sh "echo built inside" ] }
YAML
    run --separate-stderr vagga nested
    [ "$status" -eq 0 ] || { echo "$output$stderr"; false; }
    [ "$output" = $'deep\n0' ]
}

# bats test_tags=ids
@test "gids: [0] is enough, and a child with a network may be another user" {
    write_project <<'YAML'
containers:
  narrow: { setup: [ !Tar { url: ./busybox.tar } ], gids: [0] }
  wide: { setup: [ !Tar { url: ./busybox.tar } , !Sh "touch /f; chown 7 /f" ] }
commands:
  group: !Supervise
    children:
      a: !Command { container: wide, network: { ip: 172.23.0.1 }, user-id: 7, run: "id -u; stat -c %u /f" }
YAML
    run --separate-stderr vagga _run narrow id -g
    echo "$stderr"
    [ "$output" = 0 ]
    run --separate-stderr vagga group
    [ "${lines[0]}${lines[1]}" = 77 ] || { echo "$output" "$stderr"; false; }
}
