#!/bin/sh -e
# Moves the named programs from the staging directory to its parent, and updates their hard links.
staging=$1
shift

link() {
    # shellcheck disable=SC3013 # dash, bash and BusyBox all support -ef.
    if ! [ "../$1" -ef "../$2" ]; then
        ln -f "../$1" "$2"
        mv -f "$2" "../$2"
    fi
}

mkdir -p "$staging"
cd "$staging"
for name; do mv -f "$name" "../$name"; done
link cantal-agent cantal
for name in ctl render plan simulate; do link verwalter "verwalter_$name"; done
../lithos --link
