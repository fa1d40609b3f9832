# Successive releases: uploads below a source mount, image files below a named volume, a moved tag, a tag from a variable, a VOLUME
# below a mount, and files outside volumes.
mkdir -p app/media image
echo one | tee app/code >image/site.css
echo /app/media/ >.gitignore
printf '%s\n' 'FROM busybox' 'COPY site.css /static/' 'COPY site.css /built/' 'COPY site.css /app/node_modules/' \
    'RUN mkdir /uploads' 'VOLUME /app/node_modules /store/data' >image/Dockerfile
echo open >settings
# The tools run at the same time, so each has its own repository.
cat >compose.yaml <<END
services:
  web:
    build: image
    command: sleep 900
    init: true
    restart: unless-stopped
    volumes: ["./app:/app", "static:/static", "store:/store", "./settings:/settings"]
  worker:
    image: worker-$tool:\${TAG:-latest}
    command: sleep 900
    init: true
    healthcheck: {disable: true}
volumes: {static: {}, store: {}}
END
echo 'mounts: {./app: code, ./app/media: data}' >shop.deploy.yaml

# push TAG IMAGE: points the worker's tag to an image of images.py. `busybox` runs as root, and `metadata` as the user `app`.
push() { echo "$2" >"/run/tags/worker-$tool:$1"; }
worker_user() { inside worker 'id -un'; }

pull_and_release() {
    if [ "$tool" = production ]; then shop _deploy --pull; else compose pull worker && compose up -d; fi
}

release_tag() {
    case $tool in
        docker) TAG=$1 compose up -d ;;
        vagga) limited vagga -E "TAG=$1" up -d ;;
        production) shop _deploy -E "TAG=$1" ;;
    esac
}

push latest busybox
step compose import
step compose up -d
expect root worker_user
step inside web 'echo uploaded >/app/media/photo'
expect one inside web 'cat /app/node_modules/site.css'
expect 1 inside web 'grep -c " /store/data " /proc/mounts'

echo two | tee app/code >image/site.css
push latest metadata
if [ "$tool" = production ]; then
    expect no succeeds compose up -d
    echo 'ignore: ["changed-image-files:static"]' >>shop.deploy.yaml
fi
step compose up -d --build
expect $'two\nuploaded' inside web 'cat /app/code /app/media/photo'
expect $'two\none' inside web 'cat /built/site.css /static/site.css'
expect root worker_user

step pull_and_release
expect app worker_user

push v2 busybox
TAG=v2 differs vagga,production 'Shell variables' s/yes/no/ expect yes succeeds compose up -d
differs vagga,production 'Shell variables' s/root/app/ expect root worker_user
step release_tag v2
expect root worker_user

kept_files() { inside web 'cat /settings /uploads/photo' | xargs; }
step inside web 'echo closed | tee /settings >/app/code; echo photo >/uploads/photo'
expect web started web
inside web 'kill -KILL $(pidof sleep)' 2>/dev/null
await web started web
expect 'closed photo' kept_files
step compose restart web
expect 'closed photo' kept_files
step compose stop web
step compose start web
expect 'closed photo' kept_files

# Docker shares the mounted file with the host, and has no equivalent of `mounts`.
if [ "$tool" = production ]; then
    expect 126 exit_code compose up -d
    cp ~/stderr ~/release-output
    expect 1 grep -c '"./settings": CHOICE' ~/release-output
    expect 1 grep -c '"./app": checkout' ~/release-output
    sed -i 's|}|, ./settings: data, ./app/code: data, /uploads: data}|' shop.deploy.yaml
    step compose up -d
    expect 'closed photo' kept_files
fi
step inside web 'touch /mark'
echo three >image/site.css
step compose up -d --build
expect $'closed\nclosed' inside web 'test ! -e /mark && cat /settings /app/code'
