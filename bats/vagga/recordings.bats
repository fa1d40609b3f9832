#!/usr/bin/env bats
# Opens the projects that bats/recordings/record-workstation has filled with each release.
# bats file_tags=ids,not:refused
load project

teardown() {
    vagga stop >/dev/null 2>&1 || true
    [ ! -e second.yaml ] || vagga -f second.yaml stop >/dev/null 2>&1 || true
    clean_project
}

# For an ordinary user, a container unpacks the recording, so that the files get that user's subordinate IDs.
unpack() {
    write_project <<< 'containers: {bb: {setup: [!Tar {url: ./busybox.tar}]}}'
    cp "$VAGGA_BATS/../tests/fixtures/$1/workstation/project.tar.gz" .
    mkdir shop
    if [ "$VAGGA_MODE" = root ]; then
        tar -xzf project.tar.gz --numeric-owner -C shop
    else
        vagga run bb tar -xzf project.tar.gz -C shop
        vagga clean --everything
    fi
    PROJECT=$PROJECT/shop
    cd "$PROJECT" || return
    cp "$(command -v busybox)" tools/
    [ ! -d .storage ] || install_storage
}

# Moves the recorded data directory into place, and replaces the absolute paths of the recording.
install_storage() {
    local origin link target
    origin=$(<.recorded-in)
    mkdir -p "$XDG_DATA_HOME/vagga"
    mv .storage/shop "$XDG_DATA_HOME/vagga/"
    sed -i "s|$origin/shop|$PWD|" "$XDG_DATA_HOME/vagga/shop/.checkouts.json"
    while read -r link target; do
        ln -sfn "$XDG_DATA_HOME${target#"$origin/home/.local/share"}" "$link"
    done < <(find .vagga "$XDG_DATA_HOME/vagga/shop" -maxdepth 3 -lname "$origin/*" -printf '%p %l\n' 2>/dev/null)
}

recorded() { grep -qx "$1" kinds; }

# has_row KIND DIRECTORY VAGGA_ARGUMENT…
has_row() {
    recorded "$1" || return 0
    run -0 --separate-stderr vagga "${@:3}" sh -c 'cat "$0/row"; stat -c "%u:%g %a" "$0/row"' "$2"
    [ "$output" = "$1"$'\n1:3 600' ]
    echo "$1" >> found
}

# A service's files belong to one directory of its image, and the unpacked directory has another inode and creation time.
adopt_service_files() {
    local version settings identity=.vagga/.lnk/.service-roots/db.root/identity
    read -r version _ _ settings < "$identity"
    echo "$version $(stat -c '%i %.9W' ".vagga/.roots/db.$version" | sed 's/\.//; s/ 0*$/ 0/') $settings" > "$identity"
}

# Only root has the ID maps of the recording. Other users get new images, which discards the files outside volumes.
has_stopped_service() {
    [ ! -e .vagga/.lnk/.service-roots/db.root/log ] || contains "$(vagga logs db)" 'started as'
    adopt_service_files
    vagga cp db:/etc/row copied
    [ "$(cat copied)" = service-files ]
    [ "$VAGGA_MODE" = root ] || sed -i /service-files/d kinds
}

has_compose_data() {
    local kind
    ! recorded service-files || has_stopped_service
    vagga "${NO_BUILD[@]}" up -d
    for kind in named shared anonymous image-volume; do has_row "$kind" "/$kind" exec db; done
    has_row service-files /etc exec db
    has_row command-volume /image-volume "${NO_BUILD[@]}" image
}

# Before 0.15, all project names shared their volumes. The second one gets its own, and must ask about those of vagga.yaml.
start_second_name() {
    if [ ! -e .vagga/second@cache ]; then
        run -121 vagga -f second.yaml up -d
        contains "$output" 'may belong to it: image.image-volume.e9e3b581, persistent'
        vagga --old-volumes ignore -f second.yaml up -d
    fi
    vagga -f second.yaml up -d
}

opens() {
    unpack "$1"
    NO_BUILD=()
    [ "$VAGGA_MODE" != root ] || NO_BUILD=(--no-build)
    has_row persistent /persistent "${NO_BUILD[@]}" run plain
    ! recorded named || has_compose_data
    ! recorded second-name || start_second_name
    has_row second-name /named -f second.yaml exec cache
    diff <(sort kinds) <(sort found)
    [ -z "$(find .vagga -mindepth 1 -type d)" ]
    sed -i 's|    - !Text.*|&\n    - !EnsureDir /new|' vagga.yaml
    run -0 vagga build plain
    BUILD_OUTPUT=$output
    [ "$(vagga run plain cat /etc/layer)" = layer ]
}

@test "a project of 0.9.0 (2b1d1b7) opens" { opens 0.9.0-2b1d1b7; }
@test "a project of 0.9.0 (87561eb) opens" { opens 0.9.0-87561eb; }

@test "a project of 0.10.0 opens, and its image without VOLUMEs is refused until it is rebuilt" {
    opens 0.10.0
    if [ "$VAGGA_MODE" = root ]; then
        run ! vagga --no-version-check image sh -c :
        contains "$output" 'vagga build --force docker'
        vagga build --force docker
    fi
    vagga image sh -c 'echo kept > /image-volume/row'
    [ "$(vagga image cat /image-volume/row)" = kept ]
}

@test "a project of 0.11.0 opens" { opens 0.11.0; }
@test "a project of 0.13.0 opens" { opens 0.13.0; }
@test "a project of 0.14.0 opens, after one answer about the second project name" { opens 0.14.0; }
@test "a project of 0.15.0 opens" { opens 0.15.0; }

@test "a project of 0.16.0 opens, and its layers stay in use" {
    opens 0.16.0
    [ "$VAGGA_MODE" != root ] || contains "$BUILD_OUTPUT" '[1-3/4] cached'
}

@test "a project of 0.17.0 opens, and its layers stay in use" {
    opens 0.17.0
    [ "$VAGGA_MODE" != root ] || contains "$BUILD_OUTPUT" '[1-3/4] cached'
}

# bats test_tags=only:root
@test "a service whose hash cannot be recomputed keeps its files until its settings change again" {
    unpack 0.17.0
    vagga --no-build run plain sh -c :
    adopt_service_files
    record=.vagga/.lnk/.service-roots/db.root
    sed -i -E 's/[0-9a-f]{32}$/of-other-types/' "$record/identity"
    vagga --no-build up -d db
    [ "$(vagga exec db cat /etc/row)" = service-files ]
    vagga stop
    echo 'services: {db: {environment: {ADDED: "1"}}}' > compose.override.yaml
    run -0 vagga --no-build up -d db
    contains "$output" 'recreating db'
    run -1 vagga exec db cat /etc/row
}

# bats test_tags=ranges
@test "a running group of an unsupported release keeps other groups off its volumes" {
    unpack 0.11.0
    vagga build db
    echo '{"command": "up", "process": 5, "children": {}}' > .vagga/.lnk/.running/5.json
    run -121 flock .vagga/.lnk/.running/5.json timeout 20 vagga up
    contains "$output" 'stop it with `kill 5`'
    lacks "$output" 'started as'
}

# bats test_tags=ranges
@test "every recorded release has a test that opens its project" {
    for release in "$VAGGA_BATS"/../tests/fixtures/[0-9]*; do
        grep -qE "opens ${release##*/}( |;|$)" "$BATS_TEST_FILENAME"
    done
}
