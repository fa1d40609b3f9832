# What a real Prometheus sees of a machine: the same as with its own node_exporter.
# bats file_tags=root

compare() {
    for program in prometheus prometheus-node-exporter; do command -v $program > /dev/null || skip "$program is not installed"; done
    "$VAGGA_SOURCE/benches/prometheus" "$1"
}

@test "rates and means are those of node_exporter" {
    compare 24
}

# bats test_tags=root,long
@test "rates and means are those of node_exporter for ten minutes" {
    compare 600
}
