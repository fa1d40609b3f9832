#!/bin/sh -e
# Performs one step of the rotation of the cluster key.
key=$1 step=$2

case $step in
    interrupted)
        [ ! -e "$key.old" ] || echo yes
        ;;
    install)
        # `read` fails without the final newline, which detects input that a lost connection has cut short.
        read -r secret
        cp -p "$key" "$key.next"
        echo "$secret" > "$key.next"
        sync "$key.next"
        mv "$key.next" "$key.new"
        sync /etc
        ;;
    digest)
        [ ! -e "$key.new" ] || key=$key.new
        sha256sum < "$key"
        ;;
    switch)
        if [ -e "$key.new" ]; then
            # shellcheck disable=SC3013 # dash, bash and BusyBox all support -ef.
            [ "$key" -ef "$key.old" ] || ln -f "$key" "$key.old"
            mv "$key.new" "$key"
            sync /etc
        fi
        ;;
    revoke)
        rm -f "$key.old"
        sync /etc
        ;;
    *)
        echo "unknown step of the key rotation: $step" >&2
        exit 2
        ;;
esac
