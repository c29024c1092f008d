#!/usr/bin/env bash
# Runs several nodes of one cluster on this machine, to try a cluster out or to test against one.
#
#   scripts/cluster.sh start 3 --dir D [flags of larder …]   starts nodes 1 to 3, each with its data in D/1, D/2 …; also after `stop`
#   scripts/cluster.sh start 6 --dir D --spread 0            the same, with database 0 spread over the nodes
#   scripts/cluster.sh add 3 --dir D [flags of larder …]     starts three more nodes, with the flags of the others
#   scripts/cluster.sh restart 2 --dir D                     starts node 2 again, after stopping it if it runs; all, if no other runs
#   scripts/cluster.sh stop --dir D                          stops them all, node by node
#
# `start`, `add` and `restart` print a line for each node that is ready: node=1 pid=… resp=… http=… cluster=…
# With --spread, `start` returns when the shards have settled. `add` does not wait for that; `larder cluster wait` does.
# The process id of node 1 is in D/1/pid, its log in D/1/log, its command in D/1/command.
# `larder dev --nodes 3` runs a cluster in the foreground, without this script.
# LARDER names the program; target/release/larder, or the one in PATH, is used otherwise.
set -euo pipefail

fail() { echo "cluster.sh: $*" >&2; exit 2; }
usage() { sed -n '2,14s/^# \{0,1\}//p' "$0" >&2; exit 2; }

[ $# -ge 1 ] || usage
action=$1; shift
count=""
case "$action" in
    start | add | restart) [ $# -ge 1 ] && [[ "$1" =~ ^[1-9][0-9]?$ ]] || fail "$action needs a number of nodes, or of one"; count=$1; shift ;;
    stop) ;;
    *) usage ;;
esac
dir="" flags=()
while [ $# -gt 0 ]; do
    case "$1" in
        --dir) [ $# -ge 2 ] || fail "--dir needs a directory"; dir=$2; shift 2 ;;
        *) flags+=("$1"); shift ;;
    esac
done
[ -n "$dir" ] || fail "--dir says where the nodes keep their data"

root=$(cd "$(dirname "$0")/.." && pwd)
program=${LARDER:-$root/target/release/larder}
[ -x "$program" ] || program=$(command -v larder) || fail "there is no larder: build it with cargo build --release"

# Ports that nobody listens on now.
free_ports() {
    python3 -c '
import socket, sys
probes = [socket.create_server(("127.0.0.1", 0)) for _ in range(int(sys.argv[1]))]
print(*(probe.getsockname()[1] for probe in probes))' "$1"
}

port_of() { grep -oE -- "--$2 [0-9]+" "$dir/$1/command" | cut -d' ' -f2; }
pid_of() { cat "$dir/$1/pid" 2> /dev/null || true; }
runs() { [ -n "$(pid_of "$1")" ] && kill -0 "$(pid_of "$1")" 2> /dev/null; }

# Prints the numbers of the nodes that exist.
nodes() { for ((node = 1; ; node++)); do [ -e "$dir/$node/command" ] || break; echo "$node"; done; }
running_count() { for node in $(nodes); do if runs "$node"; then echo; fi; done | wc -l; }

# Starts node $1 with the words in its file `command`.
launch() {
    local node=$1
    setsid bash -c 'exec "$0" "${@:2}" >> "$1" 2>&1 < /dev/null' "$program" "$dir/$node/log" $(cat "$dir/$node/command") \
        --data-dir "$dir/$node/data" &
    echo $! > "$dir/$node/pid"
}

# Waits until node $1 answers commands.
await() {
    local node=$1 resp http cluster
    resp=$(port_of "$node" port) http=$(port_of "$node" http-port) cluster=$(port_of "$node" cluster-port)
    for _ in $(seq 600); do
        runs "$node" || { tail -n 5 "$dir/$node/log" >&2; fail "node $node has ended; its log is $dir/$node/log"; }
        if python3 - "$resp" 2> /dev/null <<'PY'
import socket, sys
with socket.create_connection(("127.0.0.1", int(sys.argv[1])), timeout=1) as probe:
    probe.settimeout(1)
    probe.sendall(b"DBSIZE\r\n")
    sys.exit(not probe.recv(64).startswith((b":", b"-NOAUTH")))
PY
        then
            echo "node=$node pid=$(pid_of "$node") resp=$resp http=$http cluster=$cluster"
            return
        fi
        sleep 0.1
    done
    fail "node $node does not answer after a minute; its log is $dir/$node/log"
}

# Starts every node that does not run. None answers before a majority runs, so all are started before any is awaited.
resume() {
    local node
    for node in $(nodes); do runs "$node" || launch "$node"; done
    for node in $(nodes); do await "$node"; done
}

halt() {
    runs "$1" || return 0
    kill "$(pid_of "$1")"
    while runs "$1"; do sleep 0.05; done
    rm -f "$dir/$1/pid"
}

# Creates and starts node $1. It joins the cluster of node $2, if there is one.
create() {
    local node=$1 member=$2 resp http cluster words
    mkdir -p "$dir/$node"
    # Unlike a process substitution, this waits until the probes are closed.
    read -r resp http cluster <<< "$(free_ports 3)"
    words="serve --port $resp --http-port $http --admin-port 0 --cluster-port $cluster ${flags[*]:-}"
    if [ -n "$member" ]; then
        words+=" --join 127.0.0.1:$(port_of "$member" cluster-port) --cluster-secret $(cat "$dir/$member/data/CLUSTER-SECRET")"
    fi
    echo "$words" > "$dir/$node/command"
    launch "$node"
    await "$node"
}

# Prints the value of a flag that was given to this script.
value_of() { sed -nE "s/.* --$1[ =]([^ ]+).*/\1/p" <<< " ${flags[*]:-}"; }

case "$action" in
    start)
        existing=$(nodes | wc -l)
        if [ "$existing" = 0 ]; then
            create 1 ""
            echo "${flags[*]:-}" > "$dir/flags"
        else
            [ "$(running_count)" -lt "$existing" ] || fail "the nodes in $dir are running"
            kept=$(cat "$dir/flags" 2> /dev/null || true)
            [ -z "${flags[*]:-}" ] || [ "${flags[*]}" = "$kept" ] || fail "the nodes in $dir were created with other flags: ${kept:-none}"
            read -ra flags <<< "$kept"
            resume
        fi
        for node in $(seq $(($(nodes | wc -l) + 1)) "$count"); do create "$node" 1; done
        if [ -n "$(value_of spread)" ]; then
            [ -z "$(value_of requirepass)" ] || export LARDER_REQUIREPASS=$(value_of requirepass)
            "$program" cluster wait --port "$(port_of 1 port)" --timeout 600 >&2
        fi
        ;;
    add)
        last=0 member=""
        while [ -e "$dir/$((last + 1))/command" ]; do
            last=$((last + 1))
            if [ -z "$member" ] && runs "$last"; then member=$last; fi
        done
        [ -n "$member" ] || fail "no node in $dir is running"
        flags=($(cat "$dir/flags" 2> /dev/null || true) ${flags[@]+"${flags[@]}"})
        for node in $(seq $((last + 1)) $((last + count))); do create "$node" "$member"; done
        ;;
    restart)
        [ -e "$dir/$count/command" ] || fail "there is no node $count in $dir"
        halt "$count"
        if [ "$(running_count)" = 0 ]; then
            # Alone, it would have no quorum.
            resume
        else
            launch "$count"
            await "$count"
        fi
        ;;
    stop)
        for command in "$dir"/*/command; do
            [ -e "$command" ] || fail "there are no nodes in $dir"
            halt "$(basename "$(dirname "$command")")"
        done
        ;;
esac
