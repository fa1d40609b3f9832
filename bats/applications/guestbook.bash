# A project with gunicorn and no health check, for the tests of good and bad releases. It builds on shop.bash and real-programs.bash.

# shellcheck disable=SC2034 # The Compose files of the tests use it.
GUNICORN='python -m gunicorn --bind 0.0.0.0:8000 --threads 8 --graceful-timeout 5 guestbook'

# guestbook_project: replaces the tiny project in the current directory. The Compose file is on standard input.
guestbook_project() {
    cat >compose.yaml
    git rm -q vagga.yaml shop.deploy.yaml
    gunicorn_images
    cp -r "$SITE_FILES/guestbook" app
}

guestbook_deploy() {
    commit 'Add the guest book'
    workstation verwalter new shop --domain shop.example.com
    shop deploy || { show_logs; return 1; }
    within 60 serves one
}

# edit_code VERSION [FAULT]
edit_code() { sed -i "s/^VERSION = .*/VERSION = \"$1\"/; s/^FAULT = .*/FAULT = \"${2:-}\"/" app/guestbook.py; }

# release_code VERSION [FAULT]
release_code() {
    edit_code "$@"
    shop deploy
}

running_version() { https alpha https://shop.example.com/version; }

# Starts visitors whose acknowledged writes `has_lost_no_write` looks for.
start_visitors() {
    ACKNOWLEDGED=$CLUSTER/home/acknowledged REQUESTS_PER_SECOND=${1:-10} load_start shop.example.com alpha
}

# Stops the visitors. The clients of each run send the same texts, so the comparison counts duplicates.
has_lost_no_write() {
    [ ! -e "$CLUSTER/load" ] || load_stop || true
    https alpha https://shop.example.com/entries | sort >"$CLUSTER/entries"
    [ "$(wc -l <"$CLUSTER/home/acknowledged")" -ge 10 ] && ! sort "$CLUSTER/home/acknowledged" | comm -23 - "$CLUSTER/entries" | grep .
}
