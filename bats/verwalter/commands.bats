# verwalter_render: commands that write and remove files, and the template languages.
# bats file_tags=ranges,quick
bats_require_minimum_version 1.5.0

setup() {
    cd "$BATS_TEST_TMPDIR" || return 1
    mkdir -p bin conf/templates/web/v1 log out
    cp "$(command -v verwalter)" bin/verwalter_render
    export PATH="$PWD/bin:$PATH"
    version=v$(verwalter_render --version)
    t=conf/templates/web/v1
}

recipe() { printf '%s\n' "$@" > $t/a.render.yaml; }
vars() {
    printf '{"role": "web", "template": "web/v1", "deployment_id": "D1", "verwalter_version": "%s", "sites": %s}' \
        "$version" "${sites:-"{}"}"
}
render() { run --separate-stderr verwalter_render --config-dir conf --log-dir log --vars-file - "$@" < <(vars); }

names_in() { (shopt -s dotglob; cd "$1" && echo *); }

@test "one text becomes several files, all of them or none" {
    printf '%s\n' '## for name, port in sites' '# FILE {{ name }}' 'listen {{ port }};' '## endfor' > $t/sites.trm
    recipe 'templates: {s: sites.trm}' 'commands:' '- !SplitText' "  section: '^# FILE (\S+)\$'" "  validate: '^[a-z]+\$'" \
        '  src: "{{ files.s }}"' "  dest: $PWD/out/(*).conf"
    touch out/c.conf out/d.txt out/.h.conf
    sites='{"a": 1, "b": 2}' render
    [ "$status" -eq 0 ]
    [ "$(names_in out)" = '.h.conf a.conf b.conf d.txt' ]
    [ "$(cat out/b.conf)" = 'listen 2;' ]
    # A wrong name is found before anything runs.
    sites='{"a": 5, "../x": 2}' render
    [ "$status" -eq 10 ]
    [[ "$stderr" == *'a.render.yaml: sites.trm: line 1: section name "../x" does not match'* ]]
    [ "$(cat out/a.conf)" = 'listen 1;' ]
    # Nothing at all is more often a mistake than a wish, unless the role is gone.
    render
    [ "$status" -eq 0 ]
    [ -e out/a.conf ]
    render --remove
    [ "$status" -eq 0 ]
    [ "$(names_in out)" = '.h.conf d.txt' ]
}

@test "files that are not in a list are removed" {
    touch out/{a,b}.conf out/x.txt
    echo a > $t/keep.trm
    recipe 'templates: {k: keep.trm}' "commands: [!CleanFiles {pattern: '$PWD/out/(*).conf', keep-list: '{{ files.k }}'}]"
    render
    [ "$status" -eq 0 ]
    [ "$(names_in out)" = 'a.conf x.txt' ]
}

@test "a condition holds when something has changed, or was left undone" {
    mkdir dir
    echo '{{ sites.n }}' > $t/n.trm
    recipe 'templates: {n: n.trm}' 'commands:' "- !Copy {src: '{{ files.n }}', dest: $PWD/dir/n}" '- !Condition' \
        "  dirs-changed: [$PWD/dir, $PWD/none]" '  commands: [!Sh "echo reload >> out/log; test ! -e out/broken"]'
    reloads() { wc -l < out/log; }
    sites='{"n": 1}' render
    [ "$status" -eq 0 ]
    [ "$(reloads)" = 1 ]
    sites='{"n": 1}' render
    [ "$status" -eq 0 ]
    [ "$(reloads)" = 1 ]
    grep -q '^Nothing has changed$' log/web/latest
    touch out/broken
    sites='{"n": 2}' render
    [ "$status" -eq 20 ]
    [ "$(reloads)" = 2 ]
    rm out/broken
    # The file is there already; the daemon says that the last rendering did not finish.
    sites='{"n": 2}' render --unfinished
    [ "$status" -eq 0 ]
    [ "$(reloads)" = 3 ]
}

@test "templates may be written in Jinja; Handlebars is refused with the way out" {
    printf '%s\n' '{% for name, port in sites %}' '{{ name }}={{ port }}' '{%- endfor %}' '{% include "end.j2" %}' > $t/a.tera
    echo 'end of {{ role }}' > $t/end.j2
    recipe 'templates: {a: a.tera}' 'commands: [!Cmd [cp, "{{ files.a }}", out/a]]'
    sites='{"x": 1, "y": 2}' render
    [ "$status" -eq 0 ]
    [ "$(xargs < out/a)" = 'x=1 y=2 end of web' ]
    echo '{{ rol }}' > $t/a.tera
    render
    [ "$status" -eq 10 ]
    [[ "$stderr" == *"a.tera:1: undefined variable"* ]]
    recipe 'templates: {a: a.hbs}'
    render
    [ "$status" -eq 10 ]
    [[ "$stderr" == *"Handlebars is not supported; use a Jinja (.j2)"* ]]
}

@test "a report tells which files were written, as they are in the end" {
    echo x > $t/x.trm
    recipe 'templates: {x: x.trm}' "targets: ['$PWD/out/{{ role }}', $PWD/none]" 'correct-drift: true' 'commands:' \
        "- !Copy {src: '{{ files.x }}', dest: out/x}" '- !Sh "echo y > out/web"'
    render --report
    [ "$status" -eq 0 ]
    [[ "$output" == '[{"path":"'"$PWD"'/out/web","digest":"'*'","mode":420,"corrects":true},{"path":"'"$PWD"'/out/x",'* ]]
}
