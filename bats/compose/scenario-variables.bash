# Values that are not committed, and a Compose file that changes after the import.
cat >compose.yaml <<'END'
services:
  app:
    build: {context: ., args: {FLAVOR: "${FLAVOR:-plain}"}, secrets: [token]}
    command: sh -c 'echo ${GREETING} >/tmp/index.html; exec httpd -f -h /tmp'
    init: true
    ports: ["${PORT}:80"]
    env_file: [first.env, second.env]
    environment:
      APP_URL: postgres://shop:${PASSWORD:?}@db
      APP_LEVEL: ${LEVEL:-info}
      APP_LITERAL: $$PASSWORD
      APP_PASSED:
    secrets: [token]
secrets: {token: {file: token.txt}}
END
cat >Dockerfile <<'END'
FROM busybox
ARG FLAVOR
RUN --mount=type=secret,id=token echo $FLAVOR $(md5sum </run/secrets/token) >/built
RUN test ! -e /run/secrets/token
END
printf '%s\n' PASSWORD=private-one GREETING=hello PORT=8080 >.env
printf '%s\n' 'APP_FIRST="two words" # comment' 'APP_KEY=private-key-${PASSWORD}' >first.env
printf '%s\n' 'APP_SECOND=${APP_FIRST}!' "APP_QUOTED='\${APP_FIRST}'" APP_LEVEL=overridden >second.env
echo private-token >token.txt
report='env | grep ^APP_ | sort; cat /built /run/secrets/token'

step compose import
[ "$tool" = docker ] || expect 0 grep -c private- vagga.yaml
step compose up -d
await hello get 8080
observe 'first values' inside app "$report"

# A new secret does not cause a rebuild.
printf '%s\n' PASSWORD=private-two GREETING=goodbye PORT=8081 >.env
echo private-renewed >token.txt
step compose up -d
await goodbye get 8081
observe 'changed .env' inside app "$report"

echo FLAVOR=spicy >>.env
step compose rebuild app
observe 'changed build argument' inside app "$report"
# Unlike Compose, vagga reads only the shell variables that the user has allowed.
[ "$tool" = docker ] || LEVEL=debug expect info compose run -T app sh -c 'echo $APP_LEVEL'
echo 'allow-environ: [LEVEL, APP_PASSED]' >~/.vagga.yaml
LEVEL=debug APP_PASSED=yes APP_UNRELATED=no observe 'shell variables' compose run -T app sh -c "$report"

# The developer adds a command to vagga.yaml, and a colleague edits the Compose file.
echo 'commands: {own: !Command {container: app, run: echo kept}}' >>vagga.yaml
sed -i 's/APP_PASSED:/APP_ADDED: by a colleague/' compose.yaml
step compose up -d
observe 'changed Compose file' inside app "$report"
[ "$tool" = docker ] || expect kept vagga own
