# The commands of a scenario under Docker Compose.

compose() {
    case $1 in
        import) limited docker compose config --quiet ;;
        ps) limited docker compose ps --all --format '{{.Service}} {{.State}} {{.Status}} {{.Ports}}' ;;
        rebuild) limited docker compose up -d --build --no-deps "${@:2}" ;;
        run) limited docker compose run --rm "${@:2}" ;;
        *) limited docker compose "$@" ;;
    esac
}

published_port() { limited docker compose ps --format json "$1" | from_json 'value["Publishers"][0]["PublishedPort"]'; }
