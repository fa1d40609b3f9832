# GraphQL: the queries of clients, schema explorers and code generators.
# bats file_tags=ranges,quick
load cantal.bash

setup() {
    setup_cantal
    export PYTHONPATH=$VAGGA_BATS/fixtures
}
teardown() { end_cantal; }

graphql() { curl -s --max-time 5 "http://$(at 1)/graphql" -d "$1" "${@:2}"; }

@test "queries are answered, or refused with the place of the mistake" {
    agent 1 --interval 200
    graphql '{"query": "{ status { name processes selfReport threadsReport } local { processes(filter: {maximumUptime: 60000}) { pid } } }"}' > answer
    python3 -c "import json; a = json.load(open('answer'))['data']
assert a['status']['name'] == 'n1' and {'pid': ${AGENTS[0]}} in a['local']['processes'], a
assert a['status']['selfReport']['memory_rss'] > 1e6 and 'main' in a['status']['threadsReport'], a"
    [ "$(graphql '{"query": "{ bad }"}' -o error -w '%{http_code}')" = 400 ]
    grep -q 'unknown field \\"bad\\" on type \\"Query\\"' error
    # Clients that ask for this type read the mistakes in an answer of 400.
    own=application/graphql-response+json
    [ "$(graphql '{"query": "{ bad }"}' -H 'Accept: application/json' -H "Accept: $own" -o again -w '%{http_code} %{content_type}')" = "400 $own" ]
    cmp error again
    [ "$(graphql '{"query": "{ __type(name: \"Local\") { fields { name } } }"}')" = \
        '{"data":{"__type":{"fields":[{"name":"cgroups"},{"name":"processes"}]}}}' ]
}

@test "subscriptions are answered after every scan until they are stopped" {
    agent 1 --interval 200
    python3 - "$NET.1" "$PORT" <<'PY'
import sys
from graphql import Client

client = Client(*sys.argv[1:], "/graphql", "graphql-ws")
client.say({"type": "connection_init", "payload": {}})
assert client.hear() == {"type": "connection_ack"}
client.say({"type": "start", "id": "7", "payload": {"query": "subscription { status { currentTime } peers { id } }"}})
times = [client.hear()["payload"]["data"]["status"]["currentTime"] for _ in range(4)]
assert sorted(set(times)) == times, times
client.say({"type": "stop", "id": "7"})
client.say({"type": "start", "id": "8", "payload": {"query": "{"}})
while (answer := client.hear())["id"] == "7":
    pass
assert answer["payload"]["errors"], answer
assert client.hear() == {"type": "complete", "id": "8"}
# After the stop only the new one is heard, in two more scans.
client.say({"type": "start", "id": "9", "payload": {"query": "subscription { status { currentTime } }"}})
assert [client.hear()["id"] for _ in range(3)] == ["9"] * 3

client = Client(*sys.argv[1:], "/graphql", "graphql-transport-ws")
client.say({"type": "connection_init"})
assert client.hear() == {"type": "connection_ack"}
client.say({"type": "subscribe", "id": "a", "payload": {"query": "subscription { status { processes } }"}})
assert [client.hear()["type"] for _ in range(3)] == ["next"] * 3
client.say("{")
while isinstance(answer := client.hear(), dict):
    pass
assert answer == 4400, answer
PY
    get 1 /v2/status
}
