# Deploys @APPLICATION@ on each push. Created by `verwalter ci`.
name: Deploy @APPLICATION@
on:
  push:
    branches: ["@BRANCH@"]
  workflow_dispatch:
permissions:
  contents: read
concurrency: deploy-@APPLICATION@
jobs:
  deploy:
    runs-on: @RUNNER@
    timeout-minutes: 60
    steps:
    - uses: actions/checkout@v7
      with:
        # With the history, vagga notices when a repeated run would revert the running commit.
        fetch-depth: 0
        lfs: true
        persist-credentials: false
        submodules: recursive
    - name: Install the cluster's vagga and verwalter
      env:
        DEPLOY_SECRET: ${{ secrets.@SECRET@ }}
        # The key of each owner who runs `verwalter setup`, one per line.
        OWNERS: |
          owner @OWNER_KEY@
      # An installation as root adds the AppArmor profile that lets vagga use user namespaces on Ubuntu.
      run: |
        IFS=. read -r nodes key host_keys <<<"${DEPLOY_SECRET:?add the repository secret @SECRET@}"
        unset DEPLOY_SECRET
        dir=$(mktemp -d)
        trap 'rm -r "$dir"' EXIT
        (umask 077; base64 -d <<<"$key" >"$dir/key")
        base64 -d <<<"$host_keys" >"$dir/known_hosts"
        base64 -d <<<"$nodes" | grep -o 'ssh://[^"]*' | while read -r node; do
          ssh -n -l app -i "$dir/key" -o IdentitiesOnly=yes -o BatchMode=yes -o ConnectTimeout=20 -o StrictHostKeyChecking=yes \
            -o HostKeyAlias=verwalter-node -o UserKnownHostsFile="$dir/known_hosts" "$node" tools >"$dir/tools.tar" && break
        done
        mkdir "$dir/tools"
        cd "$dir/tools"
        tar -xf ../tools.tar
        ssh-keygen -Y verify -f <(echo "$OWNERS") -I owner -n verwalter-tools -s SHA256SUMS.sig <SHA256SUMS
        sha256sum --check --quiet SHA256SUMS
        sudo ./install.sh
        command -v newuidmap || { sudo apt-get update && sudo apt-get install -y uidmap; }
    - uses: actions/cache@v6
      with:
        path: ~/vagga-images.tar
        key: vagga/@APPLICATION@/${{ runner.arch }}/${{ github.run_id }}
        restore-keys: vagga/@APPLICATION@/${{ runner.arch }}/
    - name: Unpack the cached images
      # The files belong to subordinate user IDs, which the cache action would not preserve.
      run: |
        if [ -e ~/vagga-images.tar ]; then
          mkdir -p .vagga "${XDG_DATA_HOME:-$HOME/.local/share}/vagga"
          sudo tar -xPf ~/vagga-images.tar --numeric-owner --xattrs --xattrs-include='*'
          rm ~/vagga-images.tar
        fi
    - name: Deploy
      env:
        DEPLOY_SECRET: ${{ secrets.@SECRET@ }}
      run: |
        IFS=. read -r nodes key host_keys <<<"${DEPLOY_SECRET:?add the repository secret @SECRET@}"
        unset DEPLOY_SECRET
        dir=$(mktemp -d)
        trap 'rm -r "$dir"' EXIT
        (umask 077; base64 -d <<<"$key" >"$dir/key")
        base64 -d <<<"$host_keys" >"$dir/known_hosts"
        VAGGA_SETTINGS="{deploy-to: $(base64 -d <<<"$nodes"), deploy-key: $dir/key, deploy-known-hosts: $dir/known_hosts}"
        export VAGGA_SETTINGS
        vagga --on @APPLICATION@ _deploy
    - name: Pack the images for the cache
      run: |
        vagga _clean --unused --at-least 14days || echo "old images stay in the cache"
        # The links in .vagga assign the storage to the next checkout at this path.
        sudo tar -cPf ~/vagga-images.tar --format=posix --numeric-owner --xattrs --xattrs-include='*' .vagga/.[!.]* "$(readlink .vagga/.lnk)"
