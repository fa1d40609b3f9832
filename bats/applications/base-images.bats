#!/usr/bin/env bats
# A release reuses the base images of its containers.
# bats file_tags=root,young,long
load shop

setup_file() { shop_create alpha; }
teardown_file() { cluster_destroy; }
setup() { shop_reset; }
teardown() { shop_report; }

# Prints the path of the base image that has the file FILE.
base_image_with() { compgen -G "$CLUSTER/alpha/lib/lithos/images/shop/*/$1" | sed "s|/$1\$||" | grep .; }

# Prints the number of file system calls with which the workstation deploys VERSION.
count_release_calls() {
    echo "$1" >www/version
    workstation strace -f -e trace=%file -o "$CLUSTER/home/trace" vagga --on shop _deploy >&2 || return
    grep -vc resumed "$CLUSTER/home/trace"
}

@test "the cost of a one-file release does not depend on the size of the image" {
    small=$(count_release_calls two)
    sed -i '0,/^    - !Tar .*/s//&\n    - !Sh mkdir \/deps \&\& cd \/deps \&\& for n in $(seq 3000); do echo $n >$n; done/' vagga.yaml
    echo three >www/version
    run -0 shop _deploy --verbose
    contains "$output" 'base image of migrate, web, worker'
    base=$(base_image_with deps/1)
    # Reading a file would update this old access time, and linking it would update its ctime.
    touch -a -d 2001-01-01 "$base/deps/1"
    before=$(stat -c '%x %z' "$base/deps/1")

    large=$(count_release_calls four)
    echo "$small and $large calls"
    [ "$large" -lt "$((small + 300))" ]
    # All queries before the build share one SSH session.
    [ "$(awk '/execve.*"--release"/ { exit } /execve.*"entry-node"/ && !seen[$1]++' "$CLUSTER/home/trace" | wc -l)" -eq 1 ]
    serves four
    [ "$(base_image_with deps/1)" = "$base" ]
    [ "$(stat -c '%x %z' "$base/deps/1")" = "$before" ]
    prints '^3000$' shop _run app cat /deps/3000
}

@test "a file in the images of several services is uploaded and stored once" {
    head -c 2000000 /dev/urandom >www/video
    git add www/video
    run -0 shop _deploy --verbose
    [ "$(grep -c 'uploading [.0-9]*MiB' <<<"$output")" = 1 ]
    prints '^ *3 ' sh -c 'stat -c %i "$0"/alpha/lib/lithos/images/shop/*/work/www/video | uniq -c' "$CLUSTER"
    git rm -qf www/video
}

@test "a lost base image is uploaded again, but never with modified files" {
    sed -i '0,/^    - !Tar .*/s//&\n    - !Sh echo intact >\/marker/' vagga.yaml
    release five
    mv "$(base_image_with marker)" "$CLUSTER/alpha/lib/lost"
    # The exported file is a hard link into a layer, and sed replaces only this link.
    sed -i s/intact/edited/ .vagga/app/../export.shop/root/marker
    run ! release six
    contains "$output" 'modified after its export; deploy again'
    serves five
    release six
    serves six
    prints '^intact$' shop _run app cat /marker
}

@test "another application reuses blocks only if the key may deploy both, and shares no file" {
    sed -i '0,/^    - !Tar .*/s//&\n    - !Sh head -c 3000000 \/dev\/urandom >\/model/' vagga.yaml
    release seven
    application_create staging
    run -0 app staging _deploy --verbose
    not prints 'uploading [.0-9]*MiB' echo "$output"
    cmp "$(base_image_with model)/model" "$CLUSTER"/alpha/lib/lithos/images/staging/*/model
    [ "$(stat -c %h "$CLUSTER"/alpha/lib/lithos/images/staging/*/model)" = 1 ]

    ssh-keygen -q -t ed25519 -N '' -f "$CLUSTER/home/ci"
    application_create blog --deploy-key "$CLUSTER/home/ci.pub"
    run -0 workstation env VAGGA_SETTINGS="deploy-key: $CLUSTER/home/ci" vagga deploy --on blog --verbose
    prints '^base image of .*web.* uploading [2-9][.0-9]*MiB' echo "$output"
}
