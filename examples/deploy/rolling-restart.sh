#!/bin/sh
# Restarts NATS servers one at a time, waiting for an OK from `metawatch ok-to-stop` before each.
#
#   rolling-restart.sh COMMAND SERVER...
#   rolling-restart.sh 'ssh "$1" sudo systemctl restart nats-server' s1 s2 s3
#   rolling-restart.sh 'kubectl delete pod "$1"' nats-2 nats-1 nats-0
#
# COMMAND restarts the server named "$1", and may return before the restart has finished.
# Requires metawatch and jq. Connection settings come from the nats context, or from variables such as NATS_URL and
# NATS_CREDS. List the addresses of several servers.
#
#   WAIT=600              timeout for each step, in seconds
#   STRICT=1              refuse to restart a server that holds R1 or R2 streams or consumers,
#                         or more messages of a stream than every other replica, even unneeded ones
#   KEEP_MESSAGES=0       accept that a restart loses messages, as in R1 streams with memory storage
#   IGNORE='LAB APP/TMP'  accounts and streams that may lose their quorum or their messages
#   ACCEPT_DIFFERENCE='APP/EVENTS'
#                         streams whose replica with the most messages may restart
#   NEXT_VERSION=2.14.5   the nats-server version that COMMAND starts, if that is an upgrade
#
# If a server is refused, the script prints the reason and its cure at once, and keeps waiting for an OK.
# It exits at the first step that fails. It takes no lock, so don't run it twice at the same time.
set -euf

if [ $# -lt 2 ]; then
  echo "usage: $0 COMMAND SERVER..." >&2
  exit 3
fi
restart=$1
shift
limit=${WAIT:-600}

fail() {
  echo "$0: $1" >&2
  exit 3
}

case $limit in
  *[!0-9]* | 0*) fail "WAIT must be a number of seconds above 0" ;;
esac

is_on() {
  case $1 in
    '' | 0 | false | no | off) return 1 ;;
  esac
}

# ok_to_stop SERVER [FLAG...]
ok_to_stop() {
  name=$1
  shift
  for ignored in ${IGNORE:-}; do
    set -- "$@" "--ignore=$ignored"
  done
  for accepted in ${ACCEPT_DIFFERENCE:-}; do
    set -- "$@" "--accept-difference=$accepted"
  done
  metawatch ok-to-stop "$@" ${NEXT_VERSION:+"--next-version=$NEXT_VERSION"} -- "$name"
}

# wait_for_ok SERVER [FLAG...]
# `ok-to-stop --wait` explains a refusal only when its time is up, so this first prints the full answer to stderr.
wait_for_ok() {
  shown=''
  # "Cannot tell" is usual just after a restart, and can hide a refusal, so ask a few times.
  for tries_left in 4 3 2 1 0; do
    code=0
    answer=$(ok_to_stop "$@") || code=$?
    if [ "$code" = 0 ]; then
      printf '%s\n' "$answer"
      return
    fi
    [ "$answer" = "$shown" ] || printf '%s\n\n' "$answer" >&2
    shown=$answer
    if [ "$code" != 3 ] || [ "$tries_left" = 0 ]; then break; fi
    sleep 1
  done
  echo "waiting up to $limit s for an OK for $1. If that needs action, take it now, or press Ctrl-C" >&2
  # Wait in a single call, because it remembers missing messages that a later check can no longer prove.
  ok_to_stop "$@" --wait "${limit}s"
}

strict='' keep=false
if is_on "${STRICT:-0}"; then strict=1; fi
if is_on "${KEEP_MESSAGES:-1}"; then keep=true; fi

# Prints the server's ID, which changes on every start. Prints nothing unless exactly one server has that name.
id_of() {
  metawatch view --quiet --format json |
    jq -r --arg name "$1" '[.servers[] | select(.name == $name) | .id] | select(length == 1) | .[0]'
}

for server; do
  [ -n "$(id_of "$server")" ] || fail "$server is not responding, or is not the full name of exactly one server. Nothing was restarted"
done

for server; do
  # Another server could fail while we fetch the ID, so check again immediately before the restart.
  deadline=$(($(date +%s) + limit))
  while :; do
    wait_for_ok "$server" ${strict:+--strict} --keep-messages="$keep"
    before=$(id_of "$server")
    [ -n "$before" ] || fail "$server stopped responding"
    if ok_to_stop "$server" ${strict:+--strict} --keep-messages="$keep" >/dev/null; then break; fi
    [ "$(date +%s)" -lt "$deadline" ] || fail "$server was not restarted, because it did not stay safe to stop"
  done
  echo "restarting $server"
  sh -c "$restart" restart "$server" || fail "the restart command failed for $server"
  # Wait for a new server ID, because the next stop would look safe while the old process is still running.
  deadline=$(($(date +%s) + limit))
  until after=$(id_of "$server" 2>/dev/null) && [ -n "$after" ] && [ "$after" != "$before" ]; do
    [ "$(date +%s)" -lt "$deadline" ] || fail "$server has not restarted within $limit s"
    sleep 1
  done
done

# No restart follows, so this only waits for the replicas to catch up.
for server; do
  wait_for_ok "$server" --keep-messages=false >/dev/null || fail "all servers have restarted, but may not have caught up. Run: metawatch ok-to-stop $server"
done
echo "done: all listed servers have restarted, and ok-to-stop passes for each"
