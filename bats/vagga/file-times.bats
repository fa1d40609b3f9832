#!/usr/bin/env bats
# A changed file of a Dockerfile image is newer than its earlier copies.
# bats file_tags=ranges
load project

teardown() {
    clean_project
}

# $1 is the value of auto-clean.
assets_project() {
    write_project <<YAML
containers: { c: { auto-clean: $1, setup: [ !Dockerfile Dockerfile ] } }
commands: { serve: !Command { container: c, run: [/bin/true] } }
YAML
    cat > Dockerfile <<'END'
FROM scratch AS base
ADD busybox.tar /
ENV PATH=/bin
FROM base AS assets
COPY src/copied /
RUN cat /copied > /staged
FROM base
COPY --chown=5:6 src /static
COPY --from=assets /staged /static/
RUN cd /static && cat copied > built && ln built linked && echo same > constant
COPY other /
RUN stat -c %Y /static/copied > /seen
END
    mkdir src
    touch src/kept other
    edit one
}

edit() {
    echo "$1" | tee src/module.py > src/copied
    touch before
    vagga _build c
}

newer_files() { find .vagga/c/ -newer before -printf '%P\n' | sort | xargs; }
static_times() { stat -c '%n %y' .vagga/c/static/*; }

check_edits() {
    for text in two one two six; do
        edit $text
        [ "$(newer_files)" = 'static/built static/copied static/linked static/staged' ]
        [ "$(cat .vagga/c/static/{built,copied,staged} | uniq)" = $text ]
        [ .vagga/c/static/built -ef .vagga/c/static/linked ]
    done
    expected=$(static_times)
    for text in 1 2 3; do
        echo $text > other
        vagga _build c
        [ "$(static_times)" = "$expected" ]
    done
    [ "$(vagga _run c stat -c '%u:%g %a' /static/copied)" = '5:6 644' ]
    vagga _build --force c
    [ "$(static_times)" = "$expected" ]
}

@test "edited and reverted files get the current time, and keep it" {
    assets_project false
    check_edits
}

@test "edited and reverted files get the current time with auto-clean" {
    assets_project true
    check_edits
}

@test "an export does not depend on earlier images, and zipfile accepts copied files" {
    assets_project false
    # The user must be able to delete the exports.
    sed -i 's/--chown=5:6 //' Dockerfile
    edit two
    echo changed > other
    vagga _to_lithos -o edited c
    vagga _clean --everything
    vagga _to_lithos -o clean c
    [ "$(ls edited/images)" = "$(ls clean/images)" ]
    TZ=UTC+12 python3 -m zipfile -c static.zip .vagga/c/static
    TZ=UTC+12 python3 -m zipfile -c static.zip clean/images/*/static
}
