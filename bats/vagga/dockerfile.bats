#!/usr/bin/env bats
# The semantics of Dockerfile instructions, build secrets and image metadata.
# bats file_tags=ranges,quick
load project

teardown() {
    clean_project
}

# Writes a project with the container `c`, whose Dockerfile is read from stdin. $1 has the keys of !Dockerfile.
# The image ./img sets GOPATH and SHELL. Its top layer has a nameless entry and lacks the final tar padding.
dockerfile_project() {
    write_project <<< "containers: { c: { setup: [ !Dockerfile { ${1:-path: Dockerfile} } ] } }"
    cat > Dockerfile
    PYTHONPATH=$VAGGA_BATS/fixtures PYTHONDONTWRITEBYTECODE=1 python3 - <<'PY'
from oci import *
layers = [layer([], base="busybox.tar"), layer([entry("", b""), entry("unpadded", b"x")]).rstrip(b"\0")]
Layout("img").image(layers, env=["PATH=/bin", "GOPATH=/go"], tag="one", run={
    "Shell": ["/bin/env", "FROM_SHELL=yes", "sh", "-c"], "StopSignal": "SIGQUIT", "User": None})
PY
}

# Prints the files below a directory of the image on one line.
files_in() {
    find ".vagga/c/$1" -type f -printf '%P\n' | LC_ALL=C sort | xargs
}

@test "a stage inherits ARG and SHELL, and a here-document selects its interpreter" {
    dockerfile_project <<'END'
FROM ./img AS base
ENV A=env
ARG A=arg B=arg VERSION=1.2
ENV B=env
FROM base
RUN echo $A $B $VERSION $FROM_SHELL > /out
RUN <<EOF
#!/bin/awk -f
BEGIN { print "awk" >> "/out" }
EOF
USER later
WORKDIR /app
END
    vagga _build c
    [ "$(cat .vagga/c/out)" = $'arg env 1.2 yes\nawk' ]
    [ -z "$(files_in run)" ]
}

@test "EXPOSE expands variables, is inherited, and changes without a rebuild" {
    dockerfile_project <<'END'
FROM ./img AS base
ENV PORT=80
EXPOSE $PORT 53/udp ${UNSET:-81}/TCP
FROM base
ENV PORT=90
ARG MORE="7000-7001 1:82"
EXPOSE $MORE
END
    exposed() {
        vagga _export_oci -o "$2" "$1"
        grep -rhoIE '"[0-9]+/(tcp|udp)"' "$2" | sort | xargs
    }
    [ "$(exposed c first)" = "7000/tcp 7001/tcp 80/tcp 81/tcp 82/tcp" ]
    echo 'FROM ./first' > Dockerfile
    echo 'containers: {c: {setup: [!Dockerfile Dockerfile]}, d: {setup: [!Container c]}}' > vagga.yaml
    vagga _build d
    version=$(vagga _version_hash d)
    echo 'EXPOSE $PORT' >> Dockerfile
    [ "$(exposed d second)" = "7000/tcp 7001/tcp 80/tcp 81/tcp 82/tcp 90/tcp" ]
    [ "$(vagga _version_hash d)" = "$version" ]
}

@test "COPY . omits deploy files, which can still be copied by name" {
    dockerfile_project <<< $'FROM scratch\nCOPY . /app\nCOPY named.deploy.yaml /'
    mkdir sub
    touch {shop,named,sub/other}.deploy.yaml
    vagga _build c
    [ "$(find .vagga/c/ -name '*.deploy.yaml' -printf '%P\n' | sort | xargs)" = "app/sub/other.deploy.yaml named.deploy.yaml" ]
    version=$(vagga _version_hash c)
    echo 'instances: {web: 2}' > shop.deploy.yaml
    [ "$(vagga _version_hash c)" = "$version" ]
}

@test "image metadata survives an OCI export and import" {
    dockerfile_project <<'END'
FROM ./img
HEALTHCHECK --interval=1m30s --retries=2 CMD test -e /ready
VOLUME /data
CMD ["serve"]
END
    vagga _export_oci c
    exported=$(cat .vagga/c/../startup.json)
    contains "$exported" '"Test":["CMD-SHELL","test -e /ready"],"Interval":90000000000'
    contains "$exported" '"stop_signal":"SIGQUIT"'
    printf 'FROM ./c.oci\nSTOPSIGNAL SIGINT\n' > Dockerfile
    vagga _build c
    [ "$(cat .vagga/c/../startup.json)" = "${exported/SIGQUIT/SIGINT}" ]
}

@test "COPY and ADD select files and set owners as BuildKit does" {
    dockerfile_project <<'END'
FROM ./img AS build
RUN mkdir -p /go/a/b && touch /go/a/b/x /go/a/b/x.log && chown -R 5:6 /go
FROM ./img
RUN mkdir -p /owned/a /unpacked/file/old && ln -s real /link
COPY --from=build --exclude=**/*.log $GOPATH /owned
COPY --from=build --parents /go/./**/x /parents/
COPY ../file missing* **/*.txt ignored /optional/
ARG MODE=u+x
COPY --chmod=$MODE file /link
ADD archive text.tar /unpacked/
END
    mkdir -p src/deep ignored
    touch file src/one.txt src/deep/two.txt ignored/{kept,dropped}
    printf 'ignored\n!ignored/kept\n' > .dockerignore
    tar --owner=3 --group=4 -czf archive file
    echo text > text.tar
    [ "$(vagga _run c stat -c %u:%g /owned /owned/a /owned/a/b/x /unpacked/file | xargs)" = '0:0 5:6 5:6 3:4' ]
    [ "$(files_in owned)" = a/b/x ]
    [ "$(files_in parents)" = a/b/x ]
    [ "$(files_in optional)" = 'file kept one.txt' ]
    [ "$(files_in unpacked)" = 'file text.tar' ]
    [ "$(stat -c %a .vagga/c/real)" = 744 ]
    before=$(vagga _version_hash c)
    touch missing-no-more
    [ "$(vagga _version_hash c)" != "$before" ]
}

@test "RUN mounts take variables, owners and writable stages" {
    dockerfile_project <<'END'
FROM ./img AS build
RUN mkdir /go && touch /go/seed
FROM ./img
ARG UID=7
RUN --mount=type=cache,target=$GOPATH,uid=$UID,mode=0750 stat -c '%u %a' /go > /out && touch /go/private
RUN --mount=type=cache,target=$GOPATH --mount=type=cache,target=/seeded,from=build,source=/go \
    --mount=from=build,source=$GOPATH,target=/rw,rw find /go /seeded -type f >> /out && rm /rw/seed
COPY --from=build /go/seed /
END
    vagga _build c
    [ "$(cat .vagga/c/out)" = $'7 750\n/seeded/seed' ]
}

# bats test_tags=single
@test "a build secret reaches RUN, but not the image, version, logs or configuration" {
    dockerfile_project 'secrets: { key: !File "key[1]", token: !Env TOKEN }' <<'END'
FROM ./img
COPY . /app
USER 7
RUN --mount=type=secret,id=key,uid=7 --mount=type=secret,target=/etc/token,mode=0444 \
    --mount=type=secret,id=token,env=VALUE,required --mount=type=secret,id=undefined --mount=type=cache,target=/cache \
    echo $(cat /run/secrets/* /etc/token) $VALUE $(stat -c %a /run/secrets/key) | tr a-z A-Z > /tmp/out
END
    echo hidden-file > 'key[1]'
    echo .env > .dockerignore
    run vagga _build c
    [ "$status" -eq 121 ]
    contains "$output" 'build secret "token" has no value; set TOKEN'
    echo TOKEN=other > .env
    TOKEN=hidden-variable run -121 vagga _build c
    contains "$output" 'allow-environ: [TOKEN]'
    home=$BATS_TEST_TMPDIR/home log=$BATS_TEST_TMPDIR/log
    mkdir -p "$home/.config/vagga"
    printf '{"%s": {"allow-environ:TOKEN": true}}' "$PWD" > "$home/.config/vagga/answers.json"
    HOME=$home TOKEN=hidden-variable vagga _build c &> "$log"
    [ "$(cat .vagga/c/tmp/out)" = 'HIDDEN-FILE HIDDEN-VARIABLE HIDDEN-VARIABLE 400' ]
    [ ! -e .vagga/c/run/secrets ]
    [ ! -e .vagga/c/etc/token ]
    before=$(vagga _version_hash c)
    echo hidden-file-2 > 'key[1]'
    echo TOKEN=hidden-variable-2 > .env
    [ "$(vagga _version_hash c)" = "$before" ]
    vagga _dump_config >> "$log"

    rm .dockerignore
    printf 'FROM ./img\nRUN --mount=type=secret,id=token,env=VALUE --mount=type=secret,id=key false\n' > Dockerfile
    VAGGA_DEBUG_CMDENV=1 run vagga _build c
    contains "$output" 'its environment was'
    contains "$output" 'add .env to .dockerignore'
    echo "$output" >> "$log"
    run grep -rlsE 'hidden-(file|variable)' .vagga "$XDG_DATA_HOME" "$log"
    [ -z "$output" ]
}

# git_project: like dockerfile_project, in a repository with the tag v1.0. The stage `base` has the host's git.
git_project() {
    dockerfile_project <<< $'FROM scratch AS base\nADD busybox.tar git.tar /\nENV PATH=/bin:/usr/bin\n'"$(cat)"
    { echo /usr/bin/git; ldd /usr/bin/git | grep -oP '/\S+(?= \()'; } | tar -chf git.tar -T - 2>/dev/null
    rm -r img
    touch shop.deploy.yaml
    git init -q
    git config user.name Ada
    git config user.email ada@example.com
    git remote add origin https://ada:hunter2@example.com/shop.git
    git add .
    git commit -qm First
    git tag -am Release v1.0
}

@test "RUN reads the git history without credentials, and only such a step runs again after a commit" {
    git_project <<'END'
FROM base AS source
COPY . /src
RUN head -c 9 /dev/urandom | od > /random && chown -R 7:7 /src && chmod -R g+w /src && mv /src /moved
FROM base AS version
COPY --from=source /moved /app
COPY --from=source /random /
RUN cd /app && chown -R 0:0 . && git describe --dirty > /version && ! grep -Rs hunter2 .git/config .git/logs
RUN cp -a /app /copy && rm -rf /app/.git
RUN [ ! -e /app/.git ] && git -C /copy describe >> /version
FROM base
COPY --from=version /version /random /
COPY --from=version /copy /copy
RUN --mount=target=/context git -C /context describe >> /version
RUN --mount=source=.git,target=/named/.git git -C /named describe >> /version
END
    run -0 vagga _build c
    lacks "$output" warning
    [ "$(xargs < .vagga/c/version)" = 'v1.0 v1.0 v1.0 v1.0' ]
    random=$(cat .vagga/c/random)
    vagga --no-build _build c
    git commit -qm Second --allow-empty
    run -0 vagga _build c
    lacks "$output" warning
    [ "$(uniq .vagga/c/version)" = "$(git describe)" ]
    [ "$(cat .vagga/c/random)" = "$random" ]
    [ -z "$(find .vagga/.layers/ .vagga/.roots/ -name .git)" ]
    git worktree add -q --detach ../worktree v1.0
    (cd ../worktree && vagga _build c && uniq .vagga/c/version > ../version; vagga _clean --everything)
    [ "$(cat ../version)" = v1.0 ]
}

@test "a commit changes no image whose build has not read the history" {
    git_project <<'END'
WORKDIR /app
COPY . .
RUN [ ! -e reads ] || git describe > /version || echo 0.0.0 > /version
END
    vagga _build c
    git commit -qm Second --allow-empty
    vagga --no-build _build c
    touch reads
    vagga _build c
    git tag -am Release v2.0
    vagga _build c
    [ "$(cat .vagga/c/version)" = v2.0 ]
    # An incomplete history fails the build, although the command ignores the error.
    echo /elsewhere > .git/objects/info/alternates
    run -121 vagga _build --force c
    contains "$output" --dissociate
    rm .git/objects/info/alternates reads
    vagga _build c
    git commit -qm Third --allow-empty
    vagga --no-build _build c
    touch reads
    echo .git > .dockerignore
    vagga _build c
    [ "$(cat .vagga/c/version)" = 0.0.0 ]
    echo '!.git' > .dockerignore
    vagga _build c
    [ -f .vagga/c/app/.git/HEAD ]
}

@test "git describe in a submodule reports the submodule's version" {
    git_project <<< $'COPY . /app\nRUN git -C /app/theme describe --tags > /version'
    git clone -q . theme
    git -C theme -c user.name=Ada -c user.email=ada@example.com commit -qm Theme --allow-empty
    git -C theme tag theme-3
    git submodule add -q ./theme theme
    git submodule --quiet absorbgitdirs
    vagga _build c
    [ "$(cat .vagga/c/version)" = theme-3 ]
}
