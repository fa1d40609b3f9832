#!/usr/bin/env bats
# The environment of commands: layers, propagation, environ-file.
# bats file_tags=ranges,quick
load project

editor_project() {
    write_project <<'YAML'
containers:
  bb:
    environ-file: /etc/environment
    environ: { EDITOR: vi, SHELL: /bin/bash, V: 1.10 }
    setup:
    - !Tar { url: ./busybox.tar }
    - !Text { /etc/environment: "# comment\n\nSHELL=/bin/sh\nB=\"two words\"\nC=x=y\nD='single q'\n" }
commands:
  env: !Command { container: bb, run: [env] }
  vim: !Command { container: bb, environ: { EDITOR: vim }, run: [env] }
YAML
    vagga _build bb 2>/dev/null
    export HOME=$BATS_TEST_TMPDIR/home
    mkdir -p "$HOME"
}

value() { sed -n "s/^$1=//p" <<<"$output"; }

@test "environ-file, container, command" {
    editor_project
    run --separate-stderr vagga _run bb env
    [ "$(value EDITOR)" = vi ]
    [ "$(value SHELL)" = /bin/bash ]
    [ "$(value V)" = 1.10 ]
    [ "$(value B)" = 'two words' ]
    [ "$(value C)" = 'x=y' ]
    [ "$(value D)" = 'single q' ]
    run --separate-stderr vagga vim
    [ "$(value EDITOR)" = vim ]
}

@test "settings of the user, of the site, of the project; then the caller" {
    editor_project
    echo 'environ: { EDITOR: nvi }' > "$HOME/.vagga.yaml"
    run --separate-stderr vagga vim
    [ "$(value EDITOR)" = nvi ]
    printf 'environ: { EDITOR: nvi }\nsite_settings: { "%s": { environ: { EDITOR: elvis } } }\n' "$PROJECT" > "$HOME/.vagga.yaml"
    run --separate-stderr vagga vim
    [ "$(value EDITOR)" = elvis ]
    echo 'environ: { EDITOR: vile }' > .vagga/settings.yaml
    run --separate-stderr vagga vim
    [ "$(value EDITOR)" = vile ]
    VAGGAENV_EDITOR=pico run --separate-stderr vagga vim
    [ "$(value EDITOR)" = pico ]
    export VAGGAENV_EDITOR=pico EDITOR=nano
    run --separate-stderr vagga --use-env EDITOR vim
    [ "$(value EDITOR)" = nano ]
    run --separate-stderr vagga -e EDITOR -E EDITOR=emacs vim
    [ "$(value EDITOR)" = emacs ]
}

@test "-e with a value is refused, unset variables are empty, -E NAME cancels" {
    editor_project
    run --separate-stderr vagga -e key=value env
    [ "$status" -eq 126 ]
    contains "$stderr" 'cannot contain `=`'
    contains "$stderr" '-E'
    run --separate-stderr vagga -e UNSET_VARIABLE env
    grep -qx 'UNSET_VARIABLE=' <<<"$output"
    VAGGAENV_Z=1 run --separate-stderr vagga -E Z env
    lacks "$output" 'Z='
}

@test "nothing of the caller's environment leaks" {
    editor_project
    export FOO=1 HTTP_PROXY=http://127.0.0.1:1
    run --separate-stderr vagga env
    lacks "$output" 'FOO='
    lacks "$output" "HOME=$HOME"
    lacks "$output" 'HTTP_PROXY='
    [ "$(value TERM)" = "$TERM" ]
    unset TERM
    run --separate-stderr vagga env
    [ "$(value TERM)" = dumb ]
}

@test "proxy variables reach builds and commands unless switched off" {
    write_project <<'YAML'
containers:
  bb: { setup: [ !Tar { url: ./busybox.tar } , !Sh env ] }
YAML
    export ftp_proxy=ftp://test.server
    run vagga --verbose _build --force bb
    contains "$output" 'ftp_proxy=ftp://test.server'
    run --separate-stderr vagga --no-build _run bb env
    contains "$output" 'ftp_proxy=ftp://test.server'
    export VAGGA_SETTINGS='{"proxy-env-vars": false}'
    run vagga _build --force bb
    lacks "$output" 'test.server'
    run vagga _run bb env
    lacks "$output" 'test.server'
}

@test "proxies in capitals are those of builds and commands, too" {
    write_project <<'YAML'
containers: { bb: { setup: [ !Tar { url: ./busybox.tar }, !Sh "echo $https_proxy > /seen" ] } }
commands: { show: !Command { container: bb, run: "cat /seen; echo $https_proxy $no_proxy" } }
YAML
    unset https_proxy no_proxy all_proxy http_proxy
    HTTPS_PROXY=http://127.0.0.1:1 NO_PROXY=x run --separate-stderr vagga show
    [ "$output" = $'http://127.0.0.1:1\nhttp://127.0.0.1:1 x' ]
}

@test "propagate-environ" {
    editor_project
    echo 'propagate-environ: ["CI_*", A]' > "$HOME/.vagga.yaml"
    CI_X=1 A=2 XCI_=3 run --separate-stderr vagga env
    [ "$(value CI_X)" = 1 ]
    [ "$(value A)" = 2 ]
    lacks "$output" XCI_
}

@test "an environ-file with a line that is not an assignment" {
    write_project <<'YAML'
containers:
  bb:
    environ-file: /etc/environment
    setup: [ !Tar { url: ./busybox.tar } , !Text { /etc/environment: "no assignment\n" } ]
YAML
    run --separate-stderr vagga _run bb env
    [ "$status" -eq 124 ]
    contains "$stderr" 'cannot read the environment file'
}

@test "PATH of the container decides" {
    write_project <<'YAML'
containers:
  bb:
    environ: { PATH: "/opt:/bin" }
    setup:
    - !Tar { url: ./busybox.tar }
    - !EnsureDir /opt
    - !Text { /opt/hello: "#!/bin/sh\necho from opt\n" }
    - !Sh "chmod +x /opt/hello"
commands:
  x: !Command { container: bb, run: [hello] }
YAML
    run --separate-stderr vagga x
    [ "$output" = 'from opt' ]
    run --separate-stderr vagga _run bb hello
    [ "$output" = 'from opt' ]
}

# Root has another home.
# bats test_tags=refused
@test "a command has a home directory: that of the image if there is anything in it, or that of the configuration" {
    write_project <<'YAML'
containers:
  bb: &bb { setup: &setup [ !Tar { url: ./busybox.tar }, !Text { /etc/passwd: "root:x:0:0::/root:/bin/sh\napp:x:0:0::/home/app:/bin/sh\n" } ] }
  volume: { setup: [ !Container bb, !EnsureDir /root ], volumes: { /root: !Tmpfs {} } }
  settings: { setup: [ !Container bb, !Text { /root/.npmrc: "a=b" } ] }
  data:
    setup: [ !Container bb, !EnsureDir /root/words, !Text { /root/words/list: "found\n", /root/.profile: "" }, !EnsureDir /root/kept ]
    volumes: { /root/kept: !Tmpfs { files: { below: "mounted\n" } } }
  new: { setup: [ !Container bb, !EnsureDir /root, !Text { /root/.profile: "" } ] }
  chosen: { setup: [ !Container bb ], environ: { HOME: /work } }
commands:
  volume: !Command &c { container: volume, run: "cd && touch x && pwd" }
  settings: !Command { container: settings, run: "ls -A ~" }
  chosen: !Command { <<: *c, container: chosen }
  plain: !Command { <<: *c, container: bb }
  new: !Command { <<: *c, container: new }
  data: !Command { container: data, run: "cat ~/words/list ~/kept/below" }
  write: !Command { container: data, run: "rm ~/words/list && touch ~/.written ~/kept/x && ls -A ~" }
YAML
    for pair in volume:/root settings:.npmrc chosen:/work plain:/tmp new:/tmp; do
        run --separate-stderr vagga "${pair%:*}"
        [ "$status" -eq 0 ]
        [ "$output" = "${pair#*:}" ]
    done
    rm x
    for _ in 1 2; do
        run --separate-stderr vagga data
        [ "$(tr '\n' ' ' <<< "$output")" = 'found mounted ' ]
        # Older kernels cannot keep the changes in memory.
        [ "$(printf '%s\n' 6.6 "$(uname -r)" | sort -V | head -n 1)" = 6.6 ] || break
        run --separate-stderr vagga write
        [ "$(tr '\n' ' ' <<< "$output")" = '.profile .written kept words ' ]
    done
    run --separate-stderr vagga _run -W bb sh -c 'cd && touch x && pwd'
    [ "$output" = /root ]
}

@test "certificates of the host: who sets a variable for them wins; an agent only for who passes it on" {
    editor_project
    echo trusted > company.pem; chmod 600 company.pem
    export SSL_CERT_FILE=$PWD/company.pem
    local place=/dev/.ca-certificates.crt
    run --separate-stderr vagga _run bb sh -c 'env; cat $SSL_CERT_FILE'
    [ "$(value SSL_CERT_FILE)" = "$place" ]
    [ "$(value NODE_EXTRA_CA_CERTS)" = "$place" ]
    [ "${lines[-1]}" = trusted ]
    run --separate-stderr vagga -E CURL_CA_BUNDLE=/work/own.pem _run bb env
    [ "$(value CURL_CA_BUNDLE)" = /work/own.pem ]
    [ -z "$(value SSL_CERT_FILE)" ]
    python3 -c 'import socket; socket.socket(socket.AF_UNIX).bind("agent")'
    export SSH_AUTH_SOCK=$PWD/agent
    run --separate-stderr vagga _run bb sh -c 'echo "$SSH_AUTH_SOCK"'
    [ "$output" = '' ]
    run --separate-stderr vagga -e SSH_AUTH_SOCK _run bb sh -c '[ -S "$SSH_AUTH_SOCK" ] && echo there'
    [ "$output" = there ]
    sed -i 's|^containers:|&\n  built: { setup: [ !Tar { url: ./busybox.tar }, !Sh "test -S /dev/.vagga/ssh-agent" ] }|' vagga.yaml
    run vagga _build built
    [ "$status" -ne 0 ]
    echo 'propagate-environ: [ SSH_* ]' > ~/.vagga.yaml
    vagga _build built
}
