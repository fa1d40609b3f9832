# The commands of a scenario under `vagga up`.

compose() {
    case $1 in
        up | --env-file) limited vagga "$@" ;;
        rebuild) limited vagga up -d --build --no-deps "${@:2}" ;;
        run) limited vagga _run --service "${@:2}" ;;
        *) limited vagga "_$1" "${@:2}" ;;
    esac
}

published_port() { limited vagga _ps --json | from_json "{row['service']: row for row in value}['$1']['ports'][0]['address'].split(':')[1]"; }
