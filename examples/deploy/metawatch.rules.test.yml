# promtool test rules metawatch.rules.test.yml
rule_files:
  - metawatch.rules.yml

evaluation_interval: 15s

tests:
  - name: all is well, and nobody is paged
    interval: 15s
    input_series:
      - { series: 'metawatch_meta_peer_offline{job="metawatch",instance="a",group="default",peer="p1"}', values: '0x80' }
      - { series: 'metawatch_meta_peer_info{job="metawatch",instance="a",group="default",peer="p1",name="s1",cluster="c1"}', values: '1x80' }
      - { series: 'metawatch_meta_check{job="metawatch",instance="a",group="default",check="META_006"}', values: '0x80' }
      - { series: 'metawatch_meta_failures_left{job="metawatch",instance="a",group="default"}', values: '1x80' }
      # A group of two never has one to lose.
      - { series: 'metawatch_meta_failures_left{job="metawatch",instance="a",group="pair"}', values: '0x80' }
      - { series: 'metawatch_meta_offline{job="metawatch",instance="a",group="default"}', values: '0x80' }
      - { series: 'metawatch_meta_offline{job="metawatch",instance="a",group="pair"}', values: '0x80' }
      - { series: 'metawatch_meta_leader_changes_total{job="metawatch",instance="a",group="default"}', values: '0x20 1x60' }
      - { series: 'metawatch_incidents{job="metawatch",instance="a",check="META_101",severity="warning",state="firing"}', values: '0x80' }
      - { series: 'metawatch_ready{job="metawatch",instance="a"}', values: '1x80' }
      - { series: 'metawatch_ready{job="metawatch",instance="b"}', values: '1x80' }
      - { series: 'metawatch_role{job="metawatch",instance="a",role="active"}', values: '1x80' }
      - { series: 'metawatch_role{job="metawatch",instance="b",role="active"}', values: '0x80' }
      # A moment's wait is no news.
      - { series: 'metawatch_events_waiting{job="metawatch",instance="a"}', values: '0x20 3 0x60' }
      - { series: 'metawatch_events_lost_total{job="metawatch",instance="a"}', values: '0x80' }
      - { series: 'metawatch_lost_total{job="metawatch",instance="a",kind="replies"}', values: '0x80' }
      - { series: 'metawatch_unsaved{job="metawatch",instance="a"}', values: '0x80' }
    alert_rule_test:
      - { eval_time: 15m, alertname: MetawatchPeerOffline }
      - { eval_time: 15m, alertname: MetawatchQuorumLost }
      - { eval_time: 15m, alertname: MetawatchNoFailureLeft }
      - { eval_time: 15m, alertname: MetawatchIncident }
      - { eval_time: 7m, alertname: MetawatchLeaderFlapping }
      - { eval_time: 15m, alertname: MetawatchSilent }
      - { eval_time: 15m, alertname: MetawatchNobodyWatches }
      - { eval_time: 15m, alertname: MetawatchNotReady }
      - { eval_time: 15m, alertname: MetawatchTwoSpeakers }
      - { eval_time: 5m, alertname: MetawatchEventsWaiting }
      - { eval_time: 15m, alertname: MetawatchEventsLost }
      - { eval_time: 15m, alertname: MetawatchLosing }
      - { eval_time: 15m, alertname: MetawatchUnsaved }

  - name: a peer goes, seen by two watchers of which one does not know its name, and comes back
    interval: 15s
    input_series:
      - { series: 'metawatch_meta_peer_offline{job="metawatch",instance="a",group="default",peer="p3"}', values: '0 0 1x7 0x10' }
      - { series: 'metawatch_meta_peer_offline{job="metawatch",instance="b",group="default",peer="p3"}', values: '0 0 NaN 1x6 0x10' }
      - { series: 'metawatch_meta_peer_info{job="metawatch",instance="a",group="default",peer="p3",name="s3",cluster="c1"}', values: '1x20' }
      - { series: 'metawatch_meta_peer_info{job="metawatch",instance="b",group="default",peer="p3",name=""}', values: '1x20' }
      - { series: 'metawatch_meta_peer_offline{job="metawatch",instance="a",group="other",peer="p9"}', values: '0x9 1x10' }
      - { series: 'metawatch_meta_peer_info{job="metawatch",instance="a",group="other",peer="p9",name=""}', values: '1x20' }
      - { series: 'metawatch_meta_failures_left{job="metawatch",instance="a",group="default"}', values: '1 1 0x7 1x10' }
      - { series: 'metawatch_meta_failures_left{job="metawatch",instance="b",group="default"}', values: '1 1 NaN 0x6 1x10' }
      - { series: 'metawatch_meta_offline{job="metawatch",instance="a",group="default"}', values: '0 0 1x7 0x10' }
      - { series: 'metawatch_meta_check{job="metawatch",instance="a",group="default",check="META_006"}', values: '0x20' }
    alert_rule_test:
      - { eval_time: 15s, alertname: MetawatchPeerOffline }
      - eval_time: 30s
        alertname: MetawatchPeerOffline
        exp_alerts:
          - exp_labels: { severity: critical, job: metawatch, group: default, peer: p3, name: s3 }
            exp_annotations:
              summary: s3 is offline in meta group default
              description: If most servers have JetStream disabled, do not restart, reload or enlarge a volume before you have read `metawatch explain meta-log`. Run `metawatch check` or open the status page for the likely cause and what to do.
              runbook_url: "http://localhost:7778/runbook.md?topic=META_001#meta_001-a-peer-is-offline"
      - { eval_time: 30s, alertname: MetawatchNoFailureLeft }
      - eval_time: 2m
        alertname: MetawatchNoFailureLeft
        exp_alerts:
          - exp_labels: { severity: warning, job: metawatch, group: default }
            exp_annotations:
              summary: "Meta group default cannot tolerate another failure"
              description: The JetStream API needs a quorum. Bring back the offline peers before you restart or upgrade any other server.
              runbook_url: "http://localhost:7778/runbook.md?topic=META_001#meta_001-a-peer-is-offline"
      - { eval_time: 2m, alertname: MetawatchQuorumLost }
      - eval_time: 3m
        alertname: MetawatchPeerOffline
        exp_alerts:
          - exp_labels: { severity: critical, job: metawatch, group: other, peer: p9 }
            exp_annotations:
              summary: p9 is offline in meta group other
              description: If most servers have JetStream disabled, do not restart, reload or enlarge a volume before you have read `metawatch explain meta-log`. Run `metawatch check` or open the status page for the likely cause and what to do.
              runbook_url: "http://localhost:7778/runbook.md?topic=META_001#meta_001-a-peer-is-offline"
      - { eval_time: 3m, alertname: MetawatchNoFailureLeft }

  - name: the quorum is lost, and the numbers are not known while nobody leads
    interval: 15s
    input_series:
      - { series: 'metawatch_meta_check{job="metawatch",instance="a",domain="edge",group="edge",check="META_006"}', values: '0 NaN 1x10' }
      - { series: 'metawatch_meta_failures_left{job="metawatch",instance="a",domain="edge",group="edge"}', values: '1 NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN NaN' }
      - { series: 'metawatch_meta_offline{job="metawatch",instance="a",domain="edge",group="edge"}', values: '0 0 2x10' }
    alert_rule_test:
      - { eval_time: 15s, alertname: MetawatchQuorumLost }
      - eval_time: 2m
        alertname: MetawatchQuorumLost
        exp_alerts:
          - exp_labels: { severity: critical, job: metawatch, domain: edge, group: edge }
            exp_annotations:
              summary: "Meta group edge has lost quorum, and its JetStream API is down"
              description: If most servers have JetStream disabled, do not restart, reload or enlarge a volume before you have read `metawatch explain meta-log`. Until enough peers are back, streams and consumers cannot be created, changed, deleted or moved.
              runbook_url: "http://localhost:7778/runbook.md?topic=META_006#meta_006-the-quorum-is-lost"

  - name: any other check, with its own severity
    interval: 15s
    input_series:
      - { series: 'metawatch_incidents{job="metawatch",instance="a",check="META_002",severity="critical",state="firing"}', values: '0 2x10' }
      - { series: 'metawatch_incidents{job="metawatch",instance="a",check="META_001",severity="critical",state="firing"}', values: '1x10' }
      - { series: 'metawatch_incidents{job="metawatch",instance="a",check="META_002",severity="warning",state="suspected"}', values: '1x10' }
    alert_rule_test:
      - eval_time: 2m
        alertname: MetawatchIncident
        exp_alerts:
          - exp_labels: { severity: critical, job: metawatch, check: META_002 }
            exp_annotations:
              summary: META_002 is firing (2 open)
              description: Run `metawatch check` or open the status page for the details and what to do.
              runbook_url: "http://localhost:7778/runbook.md?topic=META_002#checks"

  - name: an unreachable meta group pages until it is back
    interval: 15s
    input_series:
      - { series: 'metawatch_incidents{job="metawatch",instance="a",check="META_101",severity="critical",state="firing"}', values: '0 0 1x7 0x4' }
    alert_rule_test:
      - eval_time: 90s
        alertname: MetawatchIncident
        exp_alerts:
          - exp_labels: { severity: critical, job: metawatch, check: META_101 }
            exp_annotations:
              summary: META_101 is firing (1 open)
              description: Run `metawatch check` or open the status page for the details and what to do.
              runbook_url: "http://localhost:7778/runbook.md?topic=META_101#checks"
      - { eval_time: 3m, alertname: MetawatchIncident }

  - name: a leader that changes all the time
    interval: 15s
    input_series:
      - { series: 'metawatch_meta_leader_changes_total{job="metawatch",instance="a",group="default"}', values: '0+1x12 12x60' }
    alert_rule_test:
      - eval_time: 5m
        alertname: MetawatchLeaderFlapping
        exp_alerts:
          - exp_labels: { severity: warning, job: metawatch, group: default }
            exp_annotations:
              summary: Meta group default had more than 3 leaders in 10 minutes
              description: Look for a slow disk, a slow network or an overloaded server among its peers.
              runbook_url: "http://localhost:7778/runbook.md?topic=META_003#optional-checks"
      - { eval_time: 18m, alertname: MetawatchLeaderFlapping }

  - name: the only watcher dies while a peer is offline and the quorum is lost, and starts again when both are back
    interval: 15s
    input_series:
      - { series: 'metawatch_ready{job="metawatch",instance="a"}', values: '1x4 stale _x19 1x20' }
      - { series: 'metawatch_meta_peers{job="metawatch",instance="a",group="default"}', values: '3x4 stale _x19 3x20' }
      - { series: 'metawatch_meta_peer_info{job="metawatch",instance="a",group="default",peer="p3",name="s3"}', values: '1x4 stale _x19 1x20' }
      - { series: 'metawatch_meta_peer_offline{job="metawatch",instance="a",group="default",peer="p3"}', values: '1x4 stale _x19 0x20' }
      - { series: 'metawatch_meta_check{job="metawatch",instance="a",group="default",check="META_006"}', values: '1x4 stale _x19 0x20' }
      - { series: 'metawatch_ready{job="other",instance="c"}', values: '1x40' }
    alert_rule_test:
      - { eval_time: 1m, alertname: MetawatchSilent }
      - eval_time: 3m
        alertname: MetawatchSilent
        exp_alerts:
          - exp_labels: { severity: critical, job: metawatch }
            exp_annotations:
              summary: "Prometheus cannot scrape any watcher in job metawatch, so JetStream may be unmonitored"
              description: "Check that metawatch is running (`systemctl status metawatch`) and that Prometheus can reach its --listen address."
              runbook_url: "http://localhost:7778/runbook.md?topic=MetawatchSilent#alerts-about-metawatch"
      - eval_time: 3m
        alertname: MetawatchPeerOffline
        exp_alerts:
          - exp_labels: { severity: critical, job: metawatch, group: default, peer: p3, name: s3 }
            exp_annotations:
              summary: s3 is offline in meta group default
              description: If most servers have JetStream disabled, do not restart, reload or enlarge a volume before you have read `metawatch explain meta-log`. Run `metawatch check` or open the status page for the likely cause and what to do.
              runbook_url: "http://localhost:7778/runbook.md?topic=META_001#meta_001-a-peer-is-offline"
      - eval_time: 3m
        alertname: MetawatchQuorumLost
        exp_alerts:
          - exp_labels: { severity: critical, job: metawatch, group: default }
            exp_annotations:
              summary: "Meta group default has lost quorum, and its JetStream API is down"
              description: If most servers have JetStream disabled, do not restart, reload or enlarge a volume before you have read `metawatch explain meta-log`. Until enough peers are back, streams and consumers cannot be created, changed, deleted or moved.
              runbook_url: "http://localhost:7778/runbook.md?topic=META_006#meta_006-the-quorum-is-lost"
      - { eval_time: 7m, alertname: MetawatchSilent }
      - { eval_time: 7m, alertname: MetawatchPeerOffline }
      - { eval_time: 7m, alertname: MetawatchQuorumLost }

  - name: a peer that was removed is not brought up again when the only watcher restarts
    interval: 15s
    input_series:
      - { series: 'metawatch_meta_peers{job="metawatch",instance="a",group="default"}', values: '3x10 2x29 stale _x3 2x20' }
      - { series: 'metawatch_meta_peer_offline{job="metawatch",instance="a",group="default",peer="p1"}', values: '0x40 stale _x3 0x20' }
      - { series: 'metawatch_meta_peer_offline{job="metawatch",instance="a",group="default",peer="p3"}', values: '1x10 stale' }
    alert_rule_test:
      - eval_time: 2m
        alertname: MetawatchPeerOffline
        exp_alerts:
          - exp_labels: { severity: critical, job: metawatch, group: default, peer: p3 }
            exp_annotations:
              summary: p3 is offline in meta group default
              description: If most servers have JetStream disabled, do not restart, reload or enlarge a volume before you have read `metawatch explain meta-log`. Run `metawatch check` or open the status page for the likely cause and what to do.
              runbook_url: "http://localhost:7778/runbook.md?topic=META_001#meta_001-a-peer-is-offline"
      - { eval_time: 10m45s, alertname: MetawatchPeerOffline }

  - name: there never was a watcher
    interval: 15s
    input_series:
      - { series: 'up{job="metawatch",instance="a"}', values: '0x20' }
    alert_rule_test:
      - eval_time: 3m
        alertname: MetawatchSilent
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations:
              summary: "Prometheus cannot scrape any watcher, so JetStream may be unmonitored"
              description: "Check that metawatch is running (`systemctl status metawatch`) and that Prometheus can reach its --listen address."
              runbook_url: "http://localhost:7778/runbook.md?topic=MetawatchSilent#alerts-about-metawatch"

  - name: there are watchers, and none of them watches
    interval: 15s
    input_series:
      - { series: 'metawatch_ready{job="metawatch",instance="a"}', values: '1 0x20' }
      - { series: 'metawatch_role{job="metawatch",instance="a",role="active"}', values: '1x20' }
      - { series: 'metawatch_ready{job="other",instance="c"}', values: '1x20' }
      - { series: 'metawatch_role{job="other",instance="c",role="active"}', values: '1 0x20' }
    alert_rule_test:
      - { eval_time: 1m, alertname: MetawatchNobodyWatches }
      - eval_time: 2m
        alertname: MetawatchNobodyWatches
        exp_alerts:
          - exp_labels: { severity: critical, job: metawatch }
            exp_annotations:
              summary: "No watcher in job metawatch is monitoring the NATS servers, so an outage would go unnoticed"
              description: Check /readyz on each watcher for the reason.
              runbook_url: "http://localhost:7778/runbook.md?topic=MetawatchNotReady#alerts-about-metawatch"
          - exp_labels: { severity: critical, job: other }
            exp_annotations:
              summary: "No watcher in job other is monitoring the NATS servers, so an outage would go unnoticed"
              description: Check /readyz on each watcher for the reason.
              runbook_url: "http://localhost:7778/runbook.md?topic=MetawatchNotReady#alerts-about-metawatch"
      - eval_time: 3m
        alertname: MetawatchNotReady
        exp_alerts:
          - exp_labels: { severity: warning, job: metawatch, instance: a }
            exp_annotations:
              summary: The watcher at a cannot poll the NATS servers
              description: Check its /readyz endpoint and its log for the reason.
              runbook_url: "http://localhost:7778/runbook.md?topic=MetawatchNotReady#alerts-about-metawatch"

  - name: the active watcher cannot be scraped, and its standby hears it
    interval: 15s
    input_series:
      - { series: 'metawatch_ready{job="metawatch",instance="b"}', values: '1x20' }
      - { series: 'metawatch_role{job="metawatch",instance="b",role="active"}', values: '0x20' }
      - { series: 'metawatch_role{job="metawatch",instance="b",role="standby"}', values: '1x20' }
    alert_rule_test:
      - { eval_time: 4m, alertname: MetawatchNobodyWatches }

  - name: two watchers speak
    interval: 15s
    input_series:
      - { series: 'metawatch_role{job="metawatch",instance="a",role="active"}', values: '1x20' }
      - { series: 'metawatch_role{job="metawatch",instance="b",role="active"}', values: '0 1x20' }
      - { series: 'metawatch_role{job="other",instance="c",role="active"}', values: '1x20' }
    alert_rule_test:
      - { eval_time: 2m, alertname: MetawatchTwoSpeakers }
      - eval_time: 3m
        alertname: MetawatchTwoSpeakers
        exp_alerts:
          - exp_labels: { severity: warning, job: metawatch }
            exp_annotations:
              summary: "2 watchers in job metawatch are active at once, so you may get duplicate alerts"
              description: "They cannot reach each other. Look for a network partition, a missing permission for metawatch.watcher.*, or two NATS systems in one scrape job."
              runbook_url: "http://localhost:7778/runbook.md?topic=MetawatchTwoSpeakers#alerts-about-metawatch"

  - name: events wait at the active watcher, and are lost
    interval: 15s
    input_series:
      - { series: 'metawatch_events_waiting{job="metawatch",instance="a"}', values: '0 3x20' }
      - { series: 'metawatch_role{job="metawatch",instance="a",role="active"}', values: '1x20' }
      # A standby holds the same events, and delivers none.
      - { series: 'metawatch_events_waiting{job="metawatch",instance="b"}', values: '0 3x20' }
      - { series: 'metawatch_role{job="metawatch",instance="b",role="active"}', values: '0x20' }
      - { series: 'metawatch_events_lost_total{job="metawatch",instance="a"}', values: '0x8 2x20' }
      - { series: 'metawatch_lost_total{job="metawatch",instance="a",kind="replies"}', values: '0 5+5x40' }
      - { series: 'metawatch_unsaved{job="metawatch",instance="a"}', values: '0 1x40' }
    alert_rule_test:
      - eval_time: 2m
        alertname: MetawatchEventsWaiting
        exp_alerts:
          - exp_labels: { severity: warning, job: metawatch, instance: a }
            exp_annotations:
              summary: The watcher at a cannot deliver alert events (3 queued)
              description: Either its alert connection is down, or the stream is not acknowledging the events. Check its log.
              runbook_url: "http://localhost:7778/runbook.md?topic=MetawatchEventsWaiting#alerts-about-metawatch"
      - { eval_time: 2m, alertname: MetawatchEventsLost }
      - eval_time: 3m
        alertname: MetawatchEventsLost
        exp_alerts:
          - exp_labels: { severity: critical, job: metawatch, instance: a }
            exp_annotations:
              summary: The watcher at a has dropped alert events
              description: Its heartbeats, its status page and metawatch_incidents still show every open incident.
              runbook_url: "http://localhost:7778/runbook.md?topic=MetawatchEventsWaiting#alerts-about-metawatch"
      - eval_time: 6m
        alertname: MetawatchLosing
        exp_alerts:
          - exp_labels: { severity: warning, job: metawatch, instance: a, kind: replies }
            exp_annotations:
              summary: The watcher at a keeps dropping monitoring data (replies)
              description: Check its log for the cause and what to do.
              runbook_url: "http://localhost:7778/runbook.md?topic=MetawatchLosing#alerts-about-metawatch"
      - eval_time: 6m
        alertname: MetawatchUnsaved
        exp_alerts:
          - exp_labels: { severity: warning, job: metawatch, instance: a }
            exp_annotations:
              summary: The watcher at a cannot write its state file
              description: It would forget its open incidents if it restarted now. Check its disk.
              runbook_url: "http://localhost:7778/runbook.md?topic=MetawatchUnsaved#alerts-about-metawatch"

  - name: a rolling restart costs a watcher a few messages, twice
    interval: 15s
    input_series:
      - { series: 'metawatch_lost_total{job="metawatch",instance="a",kind="heartbeats"}', values: '0 0 2x8 5x60' }
    promql_expr_test:
      - { eval_time: 17m, expr: 'last_over_time(ALERTS{alertname="MetawatchLosing",alertstate="firing"}[1h])' }

  - name: pages carry the system, also when the watcher is gone
    interval: 15s
    input_series:
      - { series: 'metawatch_watcher_info{job="metawatch",instance="a",name="a",system="main"}', values: '1x4 stale' }
      - { series: 'metawatch_meta_peers{job="metawatch",instance="a",group="default"}', values: '3x4 stale' }
      - { series: 'metawatch_meta_peer_offline{job="metawatch",instance="a",group="default",peer="p3"}', values: '1x4 stale' }
      - { series: 'metawatch_meta_check{job="metawatch",instance="a",group="default",check="META_006"}', values: '1x4 stale' }
    promql_expr_test:
      - eval_time: 10m
        expr: count by (system, group) (ALERTS{job="metawatch",severity="critical"})
        exp_samples: [{ labels: '{system="main",group="default"}', value: 2 }]

  - name: a planned stop pages once it is overdue
    interval: 15s
    input_series:
      - { series: 'metawatch_meta_peer_offline{job="metawatch",instance="a",group="default",peer="p3"}', values: '1x30' }
      - { series: 'metawatch_meta_peer_critical{job="metawatch",instance="a",group="default",peer="p3"}', values: '0x19 1x10' }
    promql_expr_test:
      - { eval_time: 4m45s, expr: 'ALERTS{alertname="MetawatchPeerOffline"}' }
      - eval_time: 5m
        expr: count by (peer) (ALERTS{alertname="MetawatchPeerOffline"})
        exp_samples: [{ labels: '{peer="p3"}', value: 1 }]
