# Adapts the expected output in docs/cluster.md of release 0.10.0 to the current messages. Commands and files stay as they are.
/^```console/,/^```$/ {
    /^# /b
    s/the same key/the same cluster key/
    s/machines,\?/nodes/
    s/^in force/applied/
    s/answers/up/
    s/silent  */unreachable /
    s/STATE  *ERRORS/STATE * ERRORS/
    s/, \(.*\) of it not on alpha yet/, uploading \1 to alpha/
    s/10 B/10B/
    s/runs on/is running on/
    s/after \* s/after */
    s/^shop v\* is running/...\n&/
    s/fails on/failed on/
    s/crashes:/is in a crash loop:/
    s/went back/was rolled back/
    s/  RUN$/  READY/
    s/given up: its instances crash/rolled back: its instances are in a crash loop/
    s/ci   alpha\(.*\)a role needs it/ci * alpha\1used by a role/
    s/mailer waits: .*verwalter_ctl/mailer is waiting: alpha is unreachable * verwalter/
}
