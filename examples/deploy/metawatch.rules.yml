# Alerting rules for the metrics that `metawatch run --listen` serves at /metrics.
#
# Use one scrape job per NATS system, because the rules aggregate the watchers by job. The job can have any name.
#
# Each runbook_url leads to a status page on localhost. Replace that with a URL that your phone can open, as you would
# give it to `metawatch forward --runbook-url`:
#   metawatch example metawatch.rules.yml | sed 's|http://localhost:7778|https://metawatch.example.org|'
groups:
  - name: metawatch-system
    rules:
      # While no watcher can be scraped, these rules hold their last result for an hour, so that a dead watcher resolves
      # nothing. They repeat their own result because older samples would include peers that have since returned or
      # been removed. A peer in a planned stop (--planned-grace) is offline but not critical. `metawatch check --format
      # prometheus` reports only whether it is offline.
      - record: job:metawatch_meta_peer_offline:held
        expr: |
          max by (job, domain, group, peer) (metawatch_meta_peer_critical or metawatch_meta_peer_offline)
          or
          (job:metawatch_meta_peer_offline:held unless on (job) metawatch_meta_peers)
            and on (job) last_over_time(metawatch_meta_peers[1h])
      - record: job:metawatch_meta_quorum_lost:held
        expr: |
          max by (job, domain, group) (metawatch_meta_check{check="META_006"})
          or
          (job:metawatch_meta_quorum_lost:held unless on (job) metawatch_meta_peers)
            and on (job) last_over_time(metawatch_meta_peers[1h])
      # The label `system`, where it is known, lets routes and silences tell your NATS systems apart.
      - record: job:metawatch_system:held
        expr: |
          topk by (job) (1, group by (job, system) (metawatch_watcher_info{system!=""}))
          or on (job)
          topk by (job) (1, group by (job, system) (last_over_time(metawatch_watcher_info{system!=""}[1h])))
          or on (job)
          group by (job) (job:metawatch_meta_peer_offline:held or job:metawatch_meta_quorum_lost:held)

      - alert: MetawatchPeerOffline
        # There is no `for`, because metawatch has already confirmed the fault. A peer with no known name shows its ID.
        expr: |
          (job:metawatch_meta_peer_offline:held == 1)
            * on (job) group_left (system) job:metawatch_system:held
            * on (job, domain, group, peer) group_left (name)
              topk by (job, domain, group, peer) (1, last_over_time(metawatch_meta_peer_info{name!=""}[1h]))
          or on (job, domain, group, peer)
          (job:metawatch_meta_peer_offline:held == 1) * on (job) group_left (system) job:metawatch_system:held
        labels:
          severity: critical
        annotations:
          summary: "{{ or $labels.name $labels.peer }} is offline in meta group {{ $labels.group }}"
          description: "If most servers have JetStream disabled, do not restart, reload or enlarge a volume before you have read `metawatch explain meta-log`. Run `metawatch check` or open the status page for the likely cause and what to do."
          runbook_url: "http://localhost:7778/runbook.md?topic=META_001#meta_001-a-peer-is-offline"

      - alert: MetawatchQuorumLost
        # Never drop this alert by relabeling. If all forwarders are down, nothing else reports a lost quorum.
        expr: (job:metawatch_meta_quorum_lost:held == 1) * on (job) group_left (system) job:metawatch_system:held
        labels:
          severity: critical
        annotations:
          summary: "Meta group {{ $labels.group }} has lost quorum, and its JetStream API is down"
          description: "If most servers have JetStream disabled, do not restart, reload or enlarge a volume before you have read `metawatch explain meta-log`. Until enough peers are back, streams and consumers cannot be created, changed, deleted or moved."
          runbook_url: "http://localhost:7778/runbook.md?topic=META_006#meta_006-the-quorum-is-lost"

      - alert: MetawatchNoFailureLeft
        # Requires an offline peer, because a healthy group of one or two can't tolerate a failure either.
        expr: |
          (min by (job, domain, group) (metawatch_meta_failures_left) <= 0)
            and on (job, domain, group) (max by (job, domain, group) (metawatch_meta_offline) > 0)
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Meta group {{ $labels.group }} cannot tolerate another failure"
          description: "The JetStream API needs a quorum. Bring back the offline peers before you restart or upgrade any other server."
          runbook_url: "http://localhost:7778/runbook.md?topic=META_001#meta_001-a-peer-is-offline"

      - alert: MetawatchIncident
        # Covers every check that has no rule of its own, including future ones.
        expr: |
          max by (job, check, severity) (metawatch_incidents{state="firing", check!~"META_001|META_006"}) > 0
        for: 1m
        annotations:
          summary: "{{ $labels.check }} is firing ({{ $value }} open)"
          description: "Run `metawatch check` or open the status page for the details and what to do."
          runbook_url: "http://localhost:7778/runbook.md?topic={{ $labels.check }}#checks"

      - alert: MetawatchLeaderFlapping
        expr: max by (job, domain, group) (increase(metawatch_meta_leader_changes_total[10m])) > 3
        labels:
          severity: warning
        annotations:
          summary: "Meta group {{ $labels.group }} had more than 3 leaders in 10 minutes"
          description: "Look for a slow disk, a slow network or an overloaded server among its peers."
          runbook_url: "http://localhost:7778/runbook.md?topic=META_003#optional-checks"

  - name: metawatch-watchers
    rules:
      - alert: MetawatchSilent
        # Fires for a job that had watchers within the last day and has none now, or if there is no job at all.
        expr: |
          group by (job) (last_over_time(metawatch_ready[1d])) unless on (job) metawatch_ready
          or
          absent_over_time(metawatch_ready[1d])
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Prometheus cannot scrape any watcher{{ with $labels.job }} in job {{ . }}{{ end }}, so JetStream may be unmonitored"
          description: "Check that metawatch is running (`systemctl status metawatch`) and that Prometheus can reach its --listen address."
          runbook_url: "http://localhost:7778/runbook.md?topic=MetawatchSilent#alerts-about-metawatch"

      - alert: MetawatchNobodyWatches
        # A standby and a reserve hear the active watcher, even if Prometheus cannot reach that one.
        expr: |
          sum by (job) (metawatch_role{role=~"active|standby|reserve"}) == 0 or max by (job) (metawatch_ready) == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "No watcher in job {{ $labels.job }} is monitoring the NATS servers, so an outage would go unnoticed"
          description: "Check /readyz on each watcher for the reason."
          runbook_url: "http://localhost:7778/runbook.md?topic=MetawatchNotReady#alerts-about-metawatch"

      - alert: MetawatchNotReady
        expr: metawatch_ready == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "The watcher at {{ $labels.instance }} cannot poll the NATS servers"
          description: "Check its /readyz endpoint and its log for the reason."
          runbook_url: "http://localhost:7778/runbook.md?topic=MetawatchNotReady#alerts-about-metawatch"

      - alert: MetawatchTwoSpeakers
        # During a network partition, each side has its own active watcher by design. One steps down afterwards.
        expr: sum by (job) (metawatch_role{role="active"}) > 1
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} watchers in job {{ $labels.job }} are active at once, so you may get duplicate alerts"
          description: "They cannot reach each other. Look for a network partition, a missing permission for metawatch.watcher.*, or two NATS systems in one scrape job."
          runbook_url: "http://localhost:7778/runbook.md?topic=MetawatchTwoSpeakers#alerts-about-metawatch"

      - alert: MetawatchEventsWaiting
        expr: |
          (metawatch_events_waiting > 0) and on (job, instance) (metawatch_role{role="active"} == 1)
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The watcher at {{ $labels.instance }} cannot deliver alert events ({{ $value }} queued)"
          description: "Either its alert connection is down, or the stream is not acknowledging the events. Check its log."
          runbook_url: "http://localhost:7778/runbook.md?topic=MetawatchEventsWaiting#alerts-about-metawatch"

      - alert: MetawatchEventsLost
        expr: increase(metawatch_events_lost_total[15m]) > 0
        labels:
          severity: critical
        annotations:
          summary: "The watcher at {{ $labels.instance }} has dropped alert events"
          description: "Its heartbeats, its status page and metawatch_incidents still show every open incident."
          runbook_url: "http://localhost:7778/runbook.md?topic=MetawatchEventsWaiting#alerts-about-metawatch"

      - alert: MetawatchLosing
        # Fires only for continuing losses, because a watcher loses a few messages whenever its server restarts.
        expr: sum by (job, instance, kind) (increase(metawatch_lost_total[2m])) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The watcher at {{ $labels.instance }} keeps dropping monitoring data ({{ $labels.kind }})"
          description: "Check its log for the cause and what to do."
          runbook_url: "http://localhost:7778/runbook.md?topic=MetawatchLosing#alerts-about-metawatch"

      - alert: MetawatchUnsaved
        expr: metawatch_unsaved == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The watcher at {{ $labels.instance }} cannot write its state file"
          description: "It would forget its open incidents if it restarted now. Check its disk."
          runbook_url: "http://localhost:7778/runbook.md?topic=MetawatchUnsaved#alerts-about-metawatch"
