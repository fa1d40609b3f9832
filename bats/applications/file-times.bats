#!/usr/bin/env bats
# A changed file of a release is newer than its earlier copies.
# bats file_tags=root,young,long
load shop

teardown() {
    shop_report
    cluster_destroy
}

# The large layer moves the steps before it into the base image.
assets_project() {
    cat >Dockerfile <<'END'
FROM scratch
ADD busybox.tar /
ENV PATH=/bin
COPY www/version /static/base
RUN mkdir /deps /public && cd /deps && touch $(seq 2100)
COPY www/version /static/copied
RUN cat /static/copied >/static/built && echo same >/static/kept
END
    cat >vagga.yaml <<'END'
containers:
  app: {setup: [!Dockerfile Dockerfile]}
commands:
  serve: !Supervise
    children:
      web: !Command
        container: app
        environ: {SECRET_KEY: development}
        volumes: {/public: !Persistent {name: public}}
        ready: {http: ":8000/version"}
        run: cp -u /static/* /work/www/version /public/ && exec httpd -f -p 8000 -h /public
END
    echo 'instances: {web: 1}' >shop.deploy.yaml
    git add -f busybox.tar
}

has_copies_of() { [ "$(https alpha "https://shop.example.com/"{base,copied,built,version} | xargs)" = "$1 $1 $1 $1" ]; }

@test "cp -u copies edited and reverted files, and a fresh clone restarts nothing" {
    cluster_create alpha
    cluster_set_up
    assets_project
    application_create shop --data alpha
    for text in one two one; do
        release $text
        within 60 has_copies_of $text
    done
    images=$CLUSTER/alpha/lib/lithos/images/shop
    [ "$(stat -c %Y "$images"/*/static/kept | uniq -c | awk '{print $1}')" = 3 ]

    running=$(instances web)
    stored=$(ls "$images")
    workstation vagga _clean --everything
    git ls-files -z | xargs -0 touch
    shop _deploy
    [ "$(instances web)" = "$running" ]
    [ "$(ls "$images")" = "$stored" ]

    # A lost base image is uploaded again with the same times.
    base=$(stat -c '%Y %n' "$images"/*/static/base | sort -n | tail -n 1)
    file=${base#* }
    mv "${file%/static/base}" "$CLUSTER/alpha/lib/lost"
    echo 'echo changed' >report.sh
    shop _deploy
    [ "$(stat -c '%Y %n' "$file")" = "$base" ]
}
