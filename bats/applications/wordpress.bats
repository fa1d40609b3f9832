#!/usr/bin/env bats
# WordPress and MariaDB from Debian's packages, in images that are laid out like the official ones. An ordinary user deploys them.
# bats file_tags=root,young,network,long,fixture:debian
load shop

setup() {
    cluster_create alpha
    cluster_set_up
    workstation verwalter new shop --domain shop.example.com
    cp -r "$SITE_FILES/wordpress" "$CLUSTER/home/"
    cd "$CLUSTER/home/wordpress" || return
    cp "$VAGGA_FIXTURES/debian/debian.tar" .
    workstation_drop_root
}

teardown() {
    shop_report
    cluster_destroy
}

# browse PATH [CURL_OPTION…]
browse() { https alpha "https://shop.example.com/$1" --max-time 120 --cookie "$CLUSTER/cookies" --cookie-jar "$CLUSTER/cookies" "${@:2}"; }

# The file is in WordPress' volume. Its record and the login session are in the database.
has_upload() {
    browse "$upload" | cmp - "$BATS_TEST_TMPDIR/minutes.txt" && prints minutes.txt browse 'wp-admin/upload.php?mode=list'
}

@test "WordPress keeps its login and an upload across a release, a restart and a power failure" {
    workstation sh -c 'git init -q && git add . && git commit -qm "Add the blog"'
    for container in db wordpress; do workstation_build "$container"; done

    run ! shop _deploy
    hints=$(grep -oE 'vagga secret --on shop [A-Z_ ]+' <<<"$output")
    while read -r hint; do workstation $hint --random </dev/null; done <<<"$hints"
    shop _deploy
    within 90 prints weblog_title browse 'wp-admin/install.php?step=1'
    password=$(shop _exec wordpress printenv WORDPRESS_DB_PASSWORD)
    [ "$password" != only-for-development ]

    prints 'Success!' browse 'wp-admin/install.php?step=2' \
        --data 'weblog_title=Minutes&user_name=ada&admin_password=three-red-boats&admin_password2=three-red-boats&admin_email=ada@example.com'
    prints '^302$' browse wp-admin/upload.php --write-out '%{http_code}'
    browse wp-login.php --data 'log=ada&pwd=three-red-boats'
    nonce=$(browse 'wp-admin/admin-ajax.php?action=rest-nonce')
    seq 100000 >"$BATS_TEST_TMPDIR/minutes.txt"
    run -0 browse '?rest_route=/wp/v2/media' --header "X-WP-Nonce: $nonce" --form "file=@$BATS_TEST_TMPDIR/minutes.txt"
    upload=$(grep -oE 'wp-content/uploads/[0-9/]+minutes.txt' <<<"${output//\\/}" | sort -u | grep .)
    has_upload

    database=$(instances db | grep .)
    workstation sed -i s/one/two/ wordpress/release.conf
    shop _deploy
    prints '^x-release: two' browse "$upload" --head
    has_upload
    [ "$(instances db)" = "$database" ]

    before=$(instances 'db|wordpress')
    shop _restart
    shares_no_line "$before" "$(instances 'db|wordpress')"
    within 60 has_upload

    machine_kill alpha
    server_boot alpha
    within 120 has_upload
    workstation git diff --exit-code compose.yaml
    [ ! -e vagga.yaml ]
}
