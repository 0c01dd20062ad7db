#!/bin/bash
# An example pager for metawatch's critical alerts. It implements the three rules in docs/consumers.md.
# It needs the nats CLI and jq.
#
# ./alerts.sh --server nats://host1:4222,nats://host2:4222 --user … --password …
#
# In operator mode, use --creds FILE or set NATS_CREDS instead of the user and password.
# List all your servers, because this script cannot discover them.
set -u

# shellcheck disable=SC2016 # These are jq variables.
pager='
def page($key; $text): .out += ["PAGE     \($key) \($text)"];
def end_page($key): .out += ["all well \($key)"];
def about: "\(.check)/\(.group)/\(.peer // "_")";
def sees_no_member: if .left_out.groups then .epoch.heard == 0 else all(.groups[]; .answering == 0) end;

# A server or a site can stay down for days, so its alert must not hide a later outage of the others.
def reports_outage:
  (.active | map(select(.severity == "critical"))) as $critical
  | $critical != [] and all(.groups[]; . as $group
      | [$critical[] | select(.group == $group.name) | .check]
      | any(IN("META_006", "META_101")) or (map(select(. == "META_001")) | length) >= ($group.quorum // 1));

# The state of one NATS system. pages holds the key of each open alert, and when it was last listed.
def new_system: {now: 0, pages: {}, heartbeat_due: 20, sight_due: infinite, interval: 3600, out: []};

# Rule 1: page for each critical alert that is not part of a lost quorum.
def open_pages($beat; $paging):
  reduce $paging[] as $alert (.;
    ($alert | about) as $about
    | (.pages[$about].key // "\(.name)/\($about)") as $key
    | if .pages[$about] then . else page($key; $alert.summary // $beat.summary) end
    | .pages[$about] = {$key, listed_at: .now});

# Rule 2: resolve an alert once it has been gone for 5 seconds, because another watcher may still list it.
def end_pages($beat; $paging):
  ($beat.calm or $beat.status == "ok") as $is_calm
  | ($beat.status == "alerting" and ($beat.active | length) == $beat.incidents) as $lists_all
  | ($beat.active | map(select(.state == "suspected" or .quorum_incident))) as $undecided
  | [($beat.active[] | about), "META_006/\($undecided[].group)/_"] as $still_open
  | reduce (.pages | keys[]) as $about (.;
      if ($is_calm or ($lists_all and all($still_open[]; . != $about))) and .now - .pages[$about].listed_at > 5
      then end_page(.pages[$about].key) | del(.pages[$about]) else . end)
  | if .quiet_key and ($is_calm or $paging != [] or ($lists_all and $undecided == []) or (.had_meta_group | not))
    then end_page(.quiet_key) | del(.quiet_key) else . end;

# Rule 3: page when monitoring stops.
def tick($seconds):
  .now += $seconds
  | if .now > ([.heartbeat_due, .sight_due] | min) and (.quiet_key | not) then
      (if .now > .heartbeat_due then "no heartbeats from metawatch" else "metawatch sees no meta group" end) as $why
      | .quiet_key = "\(.name // "")/quiet"
      | page(.quiet_key; "\($why): nobody is watching")
    else . end;

def on_heartbeat($beat):
  ($beat.active | map(select(.severity == "critical"))) as $critical
  | ($critical | map(select(.quorum_incident | not))) as $paging
  # Extend the timeout only after two consecutive heartbeats report a longer interval.
  | .interval as $before
  | .interval = ([3600, $beat.interval_ms / 1000] | min)
  | .heartbeat_due = .now + ([20, 4 * ([$before, .interval] | min)] | max)
  | .had_meta_group = (.had_meta_group or $beat.groups != [])
  | open_pages($beat; $paging)
  | if ($beat | sees_no_member and (reports_outage | not)) and (.had_meta_group or $beat.epoch.heard == 0)
    then .sight_due = ([.sight_due, .now + 60] | min)
    else .sight_due = infinite | end_pages($beat; $paging) end;

# Passes a heartbeat to its system. The empty ID is for a system whose ID is not known yet.
def route($beat):
  . as $systems
  | ($beat.system // (if length == 1 then keys[0] else "" end)) as $name
  | ([$name, ($beat.system_aliases // [])[], "" | select($systems[.])][0] // $name) as $former
  | del(.[$former])
  | if length < 64 then .[$name] = (($systems[$former] // new_system) + {$name} | on_heartbeat($beat)) else . end;

foreach inputs as $line ({systems: {"": new_system}, clock: now};
  # Cap the elapsed time, so that a process pause or a clock jump does not look like missing heartbeats.
  ([0, ([now - .clock, 2] | min)] | max) as $seconds
  | .clock = now
  | .systems[] |= (.out = [] | tick($seconds))
  | .systems = ([.systems | try route($line | fromjson)][0] // .systems);
  .systems[].out[])'

# Copies its input, and prints an empty line for each second without a complete line, so that jq can keep time.
ticking() {
    local line='' part
    while :; do
        if IFS= read -r -t 1 part; then
            printf '%s\n' "$line$part"
            line=
        elif [ $? -gt 128 ]; then
            line=$line$part
            echo
        else
            return
        fi
    done
}

echo listening
# The CLI has no flag for the ping interval, so restart it after 3.5 s of silence to get off a frozen server.
while :; do
    nats "$@" sub --raw --wait 3500ms metawatch.heartbeat || sleep 2
    echo || exit # Stop if jq has exited.
done | ticking | jq -nRr --unbuffered "$pager"
echo "PAGE     /quiet this pager has failed: nobody is watching"
exit 1
