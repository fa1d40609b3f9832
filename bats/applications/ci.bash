# A server named `runner` that stands in for a runner of GitHub Actions: an ordinary user with sudo, and none of our programs. It needs
# shop.bash. The runner's /srv is $RUNNER_FILES.

runner_create() {
    server_create runner
    export RUNNER_FILES=$CLUSTER/runner/srv
    on runner useradd --uid 23458 --no-create-home runner
    echo runner:600000:65536 | tee "$CLUSTER"/runner/etc/sub{u,g}id >/dev/null
    echo 'runner ALL=(ALL) NOPASSWD: ALL' | install -m 440 /dev/stdin "$CLUSTER/runner/etc/sudoers.d/runner"
    cp "$SITE_FILES"/../fixtures/{oci.py,workflow.py} "$RUNNER_FILES/"
    install -d -o 23458 "$RUNNER_FILES/cache"
}

# runner_serve PORT_FILE COMMAND…: starts a server, which gets the file for its port as an additional argument.
runner_serve() {
    on runner setsid --fork "${@:2}" "/srv/$1" </dev/null >/dev/null 2>&1 3>&- 4>&-
    within 30 test -s "$RUNNER_FILES/$1"
}

# workflow_create [OPTION…]: saves the workflow and the secret for the application shop.
workflow_create() {
    workstation verwalter ci shop "$@" >"$RUNNER_FILES/deploy.yml" 2>"$CLUSTER/ci.log" || { cat "$CLUSTER/ci.log"; return 1; }
    tail -n 1 "$CLUSTER/ci.log" >"$CLUSTER/secret"
}

# workflow_run [FILE]: runs the workflow for the current directory's last commit. Only the cache remains from earlier runs.
workflow_run() {
    rm -rf "$CLUSTER"/runner/{home/runner,local/bin/*} "$RUNNER_FILES/repository"
    install -d -o 23458 "$CLUSTER/runner/home/runner"
    cp -r .git "$RUNNER_FILES/repository"
    chown -R 23458 "$RUNNER_FILES/repository"
    on runner setpriv --reuid runner --regid runner --init-groups env -i HOME=/home/runner USER=runner PATH=/usr/local/bin:/usr/bin:/bin \
        SECRET_DEPLOY_SHOP="$(<"$CLUSTER/secret")" timeout 600 /srv/workflow.py "/srv/${1:-deploy.yml}" /srv/repository /srv/cache
}
