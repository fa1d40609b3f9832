#!/usr/bin/env bats
# What any program may expect of its session, whoever starts it: streams, terminal, temporary files, the repository of the project.
# bats file_tags=ranges,refused,long
load project

# bats test_tags=ids
@test "another user can open the streams anew where they are pipes, in commands and in builds" {
    commands <<'YAML'
log: !Command { container: bb, user-id: 1, run: "echo request > /dev/stdout; echo fault > /dev/stderr; cat /dev/stdin" }
outside: !Command { container: bb, user-id: 1, external-user-id: 0, run: "echo request > /dev/stdout" }
YAML
    output=$(echo input | vagga log 2> err | cat)
    [ "$output" = $'request\ninput' ] || { echo "$output"; cat err; false; }
    [ "$(vagga outside | cat)" = request ]
    write_project <<'YAML'
containers:
  bb:
    setup:
    - !Tar { url: ./busybox.tar }
    - !RunAs { user-id: 1, script: "echo from the build > /dev/stdout" }
YAML
    run vagga --verbose _build bb
    contains "$output" $'\nfrom the build'
}

# bats test_tags=ids,system
@test "neither commands nor builds type into the terminal of the user" {
    write_project <<'YAML'
containers:
  bb: { setup: [ !Tar { url: ./busybox.tar } ] }
  sh: { setup: [ !Tar { url: ./busybox.tar }, !Sh /work/type ] }
  cmd: { setup: [ !Tar { url: ./busybox.tar }, !Cmd [/work/type] ] }
  other: { setup: [ !Tar { url: ./busybox.tar }, !RunAs { user-id: 1, script: /work/type } ] }
commands:
  Command: !Command { container: bb, run: [/work/type] }
  exec: !Command { container: bb, pid1mode: exec, run: [/work/type] }
  user: !Command { container: bb, user-id: 1, run: [/work/type] }
  CapsuleCommand: !CapsuleCommand { run: [/work/type] }
  inner: !CapsuleCommand { run: [vagga, _capsule, run, bb, /work/type] }
  Supervise: !Supervise { mode: wait-all-successful, children: { a: !Command { container: bb, run: [/work/type] } } }
  BridgeCommand: !Supervise
    mode: wait-all-successful
    children:
      a: !BridgeCommand { container: bb, run: [/work/type] }
      b: !Command { container: bb, network: { ip: 172.23.0.2 }, run: [true] }
  running: !Supervise { children: { child: !Command { container: bb, run: "touch /work/started; exec sleep 1000" } } }
YAML
    cc -static -x c - -o type <<'C' || skip 'no static C library'
#include <stdio.h>
#include <fcntl.h>
#include <unistd.h>
#include <sys/syscall.h>
int main() {
    int terminal = open("/dev/tty", O_RDWR);
    if (terminal < 0) { perror("no terminal"); return 1; }
    // The kernel looks at the lower half only.
    for (int i = 0; i < 2; i++) { syscall(SYS_ioctl, terminal, 0x5412 | (long) i << 32, "#"); perror("typing"); }
    return 0;
}
C
    ways=('Command' 'exec' 'user' 'CapsuleCommand' 'inner' 'Supervise' 'BridgeCommand' '_build sh' '_build cmd' '_build other'
        '_run bb /work/type' '_run -W bb /work/type' '_run_in_netns --pid $$ bb /work/type' '_capsule' '_build_shell' '_exec child /work/type')
    # A further kind of command, or command of vagga, belongs into the list above, or here if it starts nothing of a project.
    starts_nothing=(_clean _rm _create_netns _destroy_netns _init_storage_dir _list _pack_image _push_image _version_hash
        _check_overlayfs_support _base_dir _relative_work_dir _update_symlinks _help _doctor _config _dump_config _export_oci _to_lithos _deploy
        _layers _check _schema _hardlink _verify _network _compgen _completion _man _import _init _logs _ls _ps _restart _stop _down
        _releases _rollback _secret _backup _backups _restore _cancel _start _pull _kill _port _watch _version _cp _port-forward _set-aside _top _stats)
    kinds=$(vagga _schema | grep -o '"![A-Za-z]*Command"\|"!Supervise"' | tr -d '"!'; vagga _help --all | sed -n '/^Commands/,/^$/s/^  \([a-z][a-z_-]*\).*/_\1/p')
    diff <(printf '%s\n' "${ways[@]%% *}" "${starts_nothing[@]}" | sort -u) <(printf 'exec\ninner\nuser\n%s\n' "$kinds" | sort -u)
    vagga _build bb 2>/dev/null
    begin running
    for way in "${ways[@]}"; do
        case "$way" in
            _capsule) continue ;; # Only from within a capsule, as `inner` does.
            _build_shell) ! ldd "$(command -v busybox)" >/dev/null 2>&1 || continue ;;
            _run_in_netns*) [ "$(id -u)" = 0 ] || continue ;; # The network of the host is root's.
        esac
        run timeout 20 script -qec "echo /work/type | vagga --verbose $way" /dev/null </dev/null
        [ "$(grep -c 'typing: Operation not permitted' <<<"$output")" = 2 ] || { echo "$way: $output"; false; }
    done
    kill "$pid"
    wait "$pid" || true
}

@test "/tmp takes what compilers and tests write" {
    commands <<'YAML'
write: !Command { container: bb, run: "dd if=/dev/zero of=/tmp/out bs=1M count=150 2>&1 && stat -c %s /tmp/out" }
small: !Command { container: bb, volumes: { /tmp: !Tmpfs { size: 1Mi } }, run: "dd if=/dev/zero of=/tmp/out bs=1M count=2" }
YAML
    run --separate-stderr vagga write
    [ "$status" -eq 0 ]
    [ "${lines[-1]}" = $((150 << 20)) ]
    run vagga small
    [ "$status" -ne 0 ]
}

@test "the terminal has a name, and one that the image knows" {
    commands <<'YAML'
names: !Command { container: bb, run: "tty; tty <&1; echo $TERM; echo drawn > /dev/console" }
YAML
    TERM=xterm-kitty run timeout 20 script -qec 'vagga names' /dev/null </dev/null
    [ "$(tr -d '\r' <<<"$output" | tr '\n' ' ')" = '/dev/console /dev/console xterm-kitty drawn ' ] || { echo "$output"; false; }
    # With descriptions of terminals, but not of this one.
    { cat vagga.yaml; echo '  known: !Command { container: bb, volumes: { /etc: !BindRO /work/etc }, run: "echo $TERM" }'; } > new
    mv new vagga.yaml
    mkdir -p etc/terminfo/x; : > etc/terminfo/x/xterm-256color; : > etc/terminfo/x/xterm-own; : > etc/hosts; : > etc/resolv.conf
    for name in xterm-kitty:xterm-256color xterm-own:xterm-own; do
        TERM=${name%:*} run timeout 20 script -qec 'vagga known' /dev/null </dev/null
        [ "$(tr -d '\r' <<<"$output")" = "${name#*:}" ] || { echo "$output"; false; }
    done
    output=$(TERM=xterm-kitty vagga known </dev/null | cat)
    [ "$output" = xterm-kitty ]
}

@test "a linter gets thousands of files through its options; a program without a shell is told the limit" {
    commands <<'YAML'
lint: !Command
  container: bb
  options: "Usage: vagga lint [<files>...]"
  run: 'eval "set -- $VAGGACLI_FILES"; echo $# "$5000"; echo "${5000}"'
other: !Command { container: bb, user-id: 0, options: "Usage: vagga other [<files>...]", run: [env] }
YAML
    mapfile -t files < <(seq -f "src/it's module_%05.0f.py" 5000)
    run --separate-stderr vagga lint "${files[@]}"
    [ "$status" -eq 0 ] || { echo "$stderr"; false; }
    [ "${lines[0]%% *}" = 5000 ]
    [ "${lines[1]}" = "src/it's module_05000.py" ]
    run --separate-stderr vagga other "${files[@]}"
    [ "$status" -eq 124 ]
    contains "$stderr" 'FILES is too large'
    contains "$stderr" 'hint: write `run` as a string'
}

@test "a further work tree of git and a submodule have their repository, in commands and in builds" {
    export GIT_CONFIG_GLOBAL=$BATS_TEST_TMPDIR/gitconfig GIT_CONFIG_NOSYSTEM=1
    git config --global user.name n; git config --global user.email e@x; git config --global protocol.file.allow always
    commands <<'YAML'
head: !Command
  container: bb
  run: 'dir=$(sed "s/gitdir: //" .git); cat $dir/HEAD; ls -d $dir/$(cat $dir/commondir 2>/dev/null)/objects >/dev/null && echo whole; touch $dir/written'
YAML
    sed -i 's|^    - !EnsureDir /data|&\n    - !Sh "cat $(sed \\"s/gitdir: //\\" /work/.git)/HEAD > /head"|' vagga.yaml
    first=$PROJECT
    git init -q -b main "$first"; git -C "$first" add vagga.yaml busybox.tar; git -C "$first" commit -qm x
    git -C "$first" worktree add -q "$first/../further/tree"
    cd "$first/../further/tree"
    run --separate-stderr vagga head
    [ "$status" -eq 0 ] || { echo "$stderr"; false; }
    [ "$output" = $'ref: refs/heads/tree\nwhole' ]
    [ -e "$first/.git/worktrees/tree/written" ]
    [ "$(cat .vagga/bb/head)" = 'ref: refs/heads/tree' ]
    vagga _clean --everything >/dev/null 2>&1
    git init -q -b main "$first/../above"; cd "$first/../above"
    git submodule --quiet add "$first" part && cd part
    run --separate-stderr vagga head
    [ "$output" = $'ref: refs/heads/main\nwhole' ] || { echo "$output $stderr"; false; }
    vagga _clean --everything >/dev/null 2>&1
    # A file alone opens no directory of the host.
    mkdir "$first/../private" && cd "$first/../private" && : > HEAD && mkdir objects refs
    cd "$first/../further/tree" && echo "gitdir: $(realpath "$first/../private")" > .git
    run --separate-stderr vagga head
    lacks "$output" whole
    vagga _clean --everything >/dev/null 2>&1 || true
}
