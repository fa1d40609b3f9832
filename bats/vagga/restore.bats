#!/usr/bin/env bats
# `vagga _restore --from APP`, with a stand-in for verwalter that serves one backup.
# bats file_tags=ranges
load project
load application

# Creates the project and its backup, in which user 70 and group 71 own all files.
backed_up_project() {
    commands <<'YAML'
db: !Command
  container: bb
  volumes: {/data: !Persistent {name: db}, /etc/mount: !BindRW /work/uploads}
  run: [sh, -c]
nested: !Command
  container: bb
  user-id: 70
  external-user-id: 0
  volumes: {/data: !Persistent {name: nested}, /etc/mount: !BindRO /work/src}
  run: [sh, -c]
swapped: !Command
  container: bb
  volumes: {/data: !Persistent {name: swapped}, /etc/mount: !BindRW /work/src}
  run: !Image {entrypoint: [sh, -c], user: "70:71", map-user: true}
YAML
    mkdir uploads src
    touch uploads/.gitkeep src/main.c
    commit
    vagga db 'touch /data/local'
    local volume volumes=(db nested swapped work-uploads work-src unknown)
    for volume in "${volumes[@]}"; do
        mkdir -m 700 "$RECORD/$volume"
        echo "$volume" >"$RECORD/$volume/rows"
    done
    touch "$RECORD/.generation"
    tar -C "$RECORD" -cf "$RECORD/dump" --format pax --numeric-owner --owner 2000000070 --group 2000000071 .generation "${volumes[@]}"
    local map='[{"inside": 0, "outside": 2000000000, "count": 65536}]'
    cat >"$RECORD/backups" <<JSON
{"latest": "51b7aa03", "errors": {}, "backups": [{"id": "51b7aa03", "time": 0, "bytes": 9, "architecture": "$(uname -m)",
 "volumes": ["db", "nested", "swapped", "work-uploads", "work-src", "unknown"], "uid_map": $map, "gid_map": $map}]}
JSON
    cat >"$RECORD/describe" <<'JSON'
{"processes": {"db": {"image": "a", "volumes": {"/etc/mount": "work-uploads"}}, "nested": {"image": "a", "volumes": {"/etc/mount": "work-src"}}}}
JSON
    cat >"$BATS_TEST_TMPDIR/bin/verwalter" <<'SH'
#!/bin/sh
cat "$RECORD/$2"
[ "$2" != dump ] || eval "$AFTER_DUMP"
SH
}

has_no_temporary_files() { [ ! -e .tmp._restore ] && [ ! -e .vagga/.volumes/.tmp._restore ]; }

# bats test_tags=single
@test "_restore fills volumes and data directories with the owners that the services expect" {
    backed_up_project
    run -0 vagga _restore --from shop 51b <<<y
    contains "$output" 'skipping the volume unknown'
    contains "$output" './src has files that git tracks'
    owner=$(vagga db 'touch /tmp/a; chown 70:71 /tmp/a 2>/dev/null; stat -c %u:%g /tmp/a')
    [ "$(vagga db 'stat -c "%u:%g %a" /data; ls /data; cat /data/rows /etc/mount/rows; ls -A /etc/mount' | xargs)" = \
        "$owner 700 rows db work-uploads .gitkeep rows" ]
    for service in nested swapped; do
        [ "$(vagga "$service" 'stat -c %u /data; cat /data/rows' | xargs)" = "70 $service" ]
    done
    [ "$(ls src)" = main.c ]
    has_no_temporary_files
    vagga db 'chown -R 0:0 /etc/mount'
}

@test "_restore fills a data directory inside a mount of code" {
    backed_up_project
    echo '{"processes": {"swapped": {"image": "a", "volumes": {"/etc/mount/public/media": "work-uploads"}}}}' >"$RECORD/describe"
    vagga _restore --from shop --yes
    [ "$(cat src/public/media/rows)" = work-uploads ]
    [ -e src/main.c ]
}

@test "_restore skips a volume that only the deploy file declares" {
    backed_up_project
    echo 'mounts: {/bin: data}' >shop.deploy.yaml
    sed -i 's/"unknown"/"swapped.bin.f93d2bee"/' "$RECORD/backups"
    run -0 vagga _restore --from shop --yes
    contains "$output" 'is not mounted in development'
    vagga db 'chown -R 0:0 /etc/mount'
}

@test "_restore changes nothing without a complete, usable and confirmed backup" {
    backed_up_project
    refuses() {
        run ! vagga _restore --from shop "${@:2}" </dev/null
        contains "$output" "$1"
        [ "$(ls .vagga/.volumes/db)" = local ]
        has_no_temporary_files
    }
    refuses 'pass --yes'
    refuses '--undo requires --on' --undo
    refuses 'has no backup "ff"' --yes ff
    AFTER_DUMP='exit 1' refuses 'cannot download all of backup' --yes
    truncate -s 5000 "$RECORD/dump"
    refuses 'nothing was changed' --yes
    begin db 'touch started; exec sleep 60'
    refuses 'while db is running' --yes
    vagga _stop db
    sed -i "s/$(uname -m)/m68k/" "$RECORD/backups"
    refuses 'from m68k' --yes
}
