#!/bin/bash
# Pages for metawatch's critical alerts, with the nats CLI and jq.
#
# ./alerts.sh --server nats://host1:4222,nats://host2:4222 --user … --password …
#
# It pages whenever an incident opens, catches up from the heartbeats, and pages when those stop.
set -u

decide='
def say($line): .out += [$line | rtrimstr(" ")];

def close($incident; $words):
  .incidents[$incident] as $known
  | if $known.open then
      .incidents[$incident].open = false
      | say("all well " + ($words // ($known.words + ": over")))
    else . end;

# Takes in an event, or an incident that heartbeats list.
def learn($one; $words; $about; $source; $now):
  (if (.incidents | length) > 1000 then .incidents |= with_entries(select(.value.open)) else . end)
  | (.incidents[$one.incident] // {seq: 0, open: false}) as $known
  # Else a later one came before.
  | if $one.seq >= $known.seq then
      .incidents[$one.incident] = $known + $source + {seq: $one.seq, $about, seen: $now}
      | if $one.state == "resolved" then close($one.incident; $words)
        # The page about the lost quorum covers it.
        elif $one.quorum_incident then .
        elif $one.state == "firing" and $one.severity == "critical" and ($known.open | not) then
          .incidents[$one.incident] += {open: true, $words}
          | say("PAGE     " + $words)
        else . end
    else . end;

def on_alert($event; $now):
  "\($event.check) \($event.group.name) \($event.peer.id)" as $about
  | {system: ($event.system // ""), watcher: $event.monitor.instance} as $source
  | learn($event; $event.summary; $about; $source; $now)
  # Watchers that could not hear each other opened these for the same fault. They end together.
  | reduce ($event | select(.state == "resolved").merged // [])[] as $one (.; close($one; null));

# Records that a system is watched.
def hear($beat; $source; $now):
  ([$source.system] + ($beat.system_aliases // [])) as $ids
  # It may have had another id, or none because its watchers had not seen it yet.
  | (.systems | with_entries(select(.key == "" or .value.ids - $ids != .value.ids))) as $same
  | (if any($same[]; .quiet) then say("all well metawatch is heard again \($source.system)") else . end)
  | ([$same[] | select(.watcher == $source.watcher and $now - .last <= .patience)] | first) as $known
  | .systems |= with_entries(select($same[.key] | not))
  | ([10, ([($beat.interval_ms // 0) / 250, 14400] | min)] | max) as $told
  # A longer one must be told twice.
  | ([$told, ($same[].told | numbers)] | min) as $patience
  | .systems[$source.system] = ($known // {watcher: $source.watcher, since: $now, listed: {}})
      + {$ids, last: $now, $patience, $told, quiet: false}
  | if (.systems | length) > 64 then
      # Forget the one that was heard longest ago.
      .systems |= (to_entries | sort_by(.value.last) | .[1:] | from_entries)
    else . end;

def on_heartbeat($beat; $now):
  {system: ($beat.system // ""), watcher: $beat.monitor.instance} as $source
  | hear($beat; $source; $now)
  # Heartbeats before 0.4.0 do not say which alerts are part of a lost quorum.
  # None is for over a minute after its end.
  | reduce ($beat.active[] | select(.check == "META_006" and .state == "firing")) as $one (.;
      .systems[$source.system].lost = {group: $one.group, until: ($now + 60)})
  | .systems[$source.system] as $system
  | [$beat.active[] | . + {about: "\(.check) \(.group) \(.peer)",
      quorum_incident: (.quorum_incident
        // (.check == "META_001" and .group == $system.lost.group and $now < $system.lost.until))}] as $active
  # Its event may be on its way, so what only one heartbeat lists can wait for the next.
  | reduce ($active[] | select($system.listed[.incident])) as $one (.;
      # No single event may hide what the heartbeats go on showing.
      (if $now - (.incidents[$one.incident].seen // $now) > 3 then .incidents[$one.incident].seq = 0 else . end)
      | learn($one; $one.summary // "\($one.check) \($one.name), since \($one.since)"; $one.about; $source; $now))
  | ([$active[] | {(.incident, .about): true}] | add // {}) as $listed
  | .systems[$source.system].listed = $listed
  | ($beat.status == "ok" or $beat.calm) as $calm
  | (($active | length) == $beat.incidents) as $complete
  | reduce (.incidents | keys[]) as $incident (.;
      .incidents[$incident] as $known
      # A watcher may start without knowing what is open. After 600 s it has seen every fault itself.
      | ($known.watcher == $source.watcher or $now - $system.since > 600) as $knows
      | if ($known.open | not) or [$known.system] - ["", $system.ids[]] != [] then .
        # An incident can go on as part of another one about the same.
        elif $listed[$incident] or $listed[$known.about] then .incidents[$incident] += $source + {seen: $now}
        # It is over if nothing is critical, or if a complete list lacks it. The last event may be newer.
        elif ($calm or ($complete and $knows)) and $now - $known.seen > $system.patience then
          close($incident; null)
        else . end);

# Pages if heartbeats are missing.
def look_for_quiet($now):
  # If we stood still ourselves, as on a suspended host, heartbeats may wait to be read.
  (if $now - .looked > 3 then .systems[].last = $now else . end)
  | .looked = $now
  | reduce (.systems | keys[]) as $name (.;
      .systems[$name] as $system
      | if $now - $system.last > $system.patience and ($system.quiet | not) then
          .systems[$name].quiet = true
          | say("PAGE     metawatch is quiet: nobody watches \($name)")
        else . end);

def take($message; $now):
  (if $message.active then on_heartbeat($message; $now)
   elif $message.incident then on_alert($message; $now)
   else . end)
  | look_for_quiet($now);

# incidents, by id: the number of the last event, what the incident is about, which watcher of which system
#   reported it last, and when; whether its page is open, and what that said.
# systems, by id: all ids of the system, who watches it and since when; when the last heartbeat came, what it
#   listed, and how long the next one may take; whether we paged because none came.
#   At first, the system without an id stands for whoever may be watching.
{incidents: {}, looked: now,
 systems: {"": {ids: [], watcher: "", last: now, patience: 30, quiet: false}}} as $start
| foreach (inputs | fromjson? | objects) as $message ($start;
    .out = [] | . as $before | try take($message; now) catch $before;
    .out[])'

# Lines as they come, and an empty object each second in which none does: a line can come in parts.
ticking() {
    line=
    while :; do
        if IFS= read -r -t 1 part; then
            printf '%s\n' "$line$part"
            line=
        elif [ $? -gt 128 ]; then
            line=$line$part
            echo '{}'
        else
            return
        fi
    done
}

echo listening
# The CLI has no flag for pings. It leaves a frozen server by ending after 5 s of silence, and starting again.
while nats "$@" sub --raw --wait 5s 'metawatch.alert.>' metawatch.heartbeat; do :; done |
    ticking | jq -nRr --unbuffered "$decide"
echo "PAGE     the alerts of metawatch cannot be heard any more"
exit 1
