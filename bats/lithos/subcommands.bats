#!/usr/bin/env bats
# lithos, cantal and verwalter run their programs as subcommands.
# bats file_tags=root,young,quick
load lithos.bash
load world.bash

setup() { setup_lithos; }

teardown() {
    [ -z "${pid:-}" ] || kill "$pid"
    [ -z "${pid:-}" ] || wait "$pid" || true
    stop_tree
}

# completions WORD…: prints the bash completions of the last word.
completions() {
    # shellcheck disable=SC2016 # The inner shell expands it.
    bash -c 'source <("$1" --completion bash); COMP_WORDS=("$@"); COMP_CWORD=$(($# - 1)); "_$1"; echo "${COMPREPLY[*]}"' - "$@"
}

@test "--help fits a screen, and names the options that only --help-all describes" {
    local command option
    for command in vagga 'vagga _'{run,exec,logs,clean,down,deploy} 'vagga --on shop _'{deploy,rollback,restore,secret} lithos cantal \
        cantal-agent verwalter 'verwalter '{setup,new,status,ci,recover,daemon}; do
        run -0 $command --help
        [ "$(wc -l <<<"$output")" -le 24 ] && [ "$(wc -L <<<"$output")" -le 80 ] || { echo "$output"; false; }
    done
    run -0 verwalter setup --help
    [[ $output == *'Examples:'*'  --webhook '*'--help-all'* ]]
    for option in $(verwalter setup --help-all | grep -oE '^  (-.,)?--[a-z-]+' | grep -oE -- '--.*'); do contains "$output" "$option"; done
}

@test "the help lists every subcommand, and usage lines show the typed name" {
    local command
    for command in 'lithos '{ps,logs,restart,exec,check,switch,cmd,snapshot,clean,crypt,mkdev,tree,knot} 'cantal '{agent,top} \
        'verwalter '{status,deploy,init,join,plan,render,simulate}; do
        if [[ $command == verwalter* ]]; then run -0 verwalter help --all; else run -0 "${command% *}" --help; fi
        contains "$output" $'\n'"  ${command#* } "
        run -0 "${command% *}" "${command#* }" --help
        contains "${lines[1]}" "  $command "
        run ! "${command% *}" "${command#* }" --no-such-option
        contains "$output" "$command: "
    done
    run -0 lithos crypt encrypt --help
    contains "${lines[1]}" '  lithos crypt encrypt '
    run -0 lithos_ps --help
    contains "${lines[1]}" '  lithos_ps '
    [ "$(lithos --version)" = "$(lithos_ps --version)" ]
}

@test "the four programs run in a root without libraries" {
    local program
    for program in vagga lithos cantal verwalter; do
        chroot "$(dirname "$(command -v "$program")")" "/$program" --version
    done
}

@test "a missing or mistyped subcommand is a usage error" {
    run -2 lithos
    contains "$output" 'Commands'
    run -2 lithos swich
    contains "$output" 'Did you mean switch?'
    run -2 verwalter stauts
    contains "$output" 'Did you mean status?'
}

@test "bash completes subcommands, their options and their arguments" {
    [ "$(completions lithos sw)" = switch ]
    [ "$(completions lithos tree --dry)" = --dry-run ]
    [ "$(completions lithos crypt enc)" = encrypt ]
    [ "$(completions cantal ag)" = agent ]
    [ "$(completions verwalter sim)" = simulate ]
    [ "$(completions verwalter deploy "$L/imag")" = "$L/images" ]
}

@test "lithos tree is found by ps and switch, and keeps its containers across an upgrade" {
    sleeper web
    echo 'web: {image: img.v1, config: /config/web.yaml}' | processes
    lithos tree -C "$L/master.yaml" > "$L/tree.out" 2>&1 3>&- &
    TREE=$!
    eventually tree_is_up
    eventually running 1
    local knot; knot=$(knot_of app/web.0)
    reload QUIT
    [ "$(cat "/proc/$TREE/comm")" = lithos_tree ]
    [ "$(knots)" = "$knot" ]
    run -0 lithos ps --no-color
    contains "$output" "$TREE tree $L/master.yaml"

    echo 'sleep 1000' | script job 'kill-timeout: 1'
    printf '%s\n' 'web: {image: img.v1, config: /config/web.yaml, instances: 2}' \
        'job: {image: img.v1, config: /config/job.yaml, kind: Command}' > "$L/new.yaml"
    lithos switch --master "$L/master.yaml" app "$L/new.yaml"
    eventually running 2

    # A one-off command is not a supervised container, so ps omits it.
    lithos cmd --master "$L/master.yaml" app job < /dev/null > "$L/job.out" 2>&1 3>&- &
    pid=$!
    eventually pgrep -P "$pid" -x lithos_knot
    run -0 lithos ps --no-color
    lacks "$output" "cmd.job.$pid"
}

@test "lithos tree names the missing file of an incomplete installation" {
    cp "$(command -v lithos)" "$L/lithos"
    run -127 "$L/lithos" tree -C "$L/master.yaml"
    contains "$output" "cannot execute $L/lithos_tree"
}

@test "cantal agent runs the agent under its released name" {
    local host=127.$((RANDOM % 250 + 1)).$((RANDOM % 250 + 1)).1
    cantal agent --host "$host" --override-machine-id "$(printf '%032x' 1)" > "$L/agent.out" 2>&1 3>&- &
    pid=$!
    eventually cantal peers --agent "$host:22682"
    [ "$(cat "/proc/$pid/comm")" = cantal-agent ]
}
