# Routes for the alerts of `metawatch forward` and of metawatch.rules.yml: critical ones page within seconds, warnings
# page nobody. Put your own receiver under `pager`. Under `notice`, put one that reaches the same people without waking
# them, such as their chat.
#
# If your Alertmanager has a configuration already, keep it: copy the two entries of `routes` to the top of your own
# `routes`, name your receivers in them, and run `amtool check-config` before you reload. They match no other alerts.
#
# If you use both `forward` and the rules, add this to prometheus.yml. Without it, an offline peer is two incidents,
# because `forward` labels it with its name and the rules with its id.
#
#   alerting:
#     alert_relabel_configs:
#       - { source_labels: [alertname, name], regex: 'MetawatchPeerOffline;(.+)', target_label: peer }
route:
  receiver: nobody
  routes:
    # An alert with the label `quorum_incident` is part of the one about a lost quorum, which pages for all of them.
    - matchers: ['alertname=~"(META|SERVER|METAWATCH)_[0-9]+|Metawatch.+"', 'severity="critical"', 'quorum_incident=""']
      receiver: pager
      # One group for each fault. Prometheus and `forward` repeat the end of an alert for minutes, and in a group with
      # an open alert these repetitions notify again.
      group_by: [alertname, system, job, instance, check, group, peer]
      group_wait: 1s
      # How long a change or an end waits. The default is 5 minutes.
      group_interval: 2s
      repeat_interval: 4h
      # Prometheus repeats what `forward` has said. Both go into one group, which a pager shows as one incident. An
      # inhibit rule would hide a second crash while `forward` is down, and page when the first alert ends.
      routes:
        - matchers: ['alertname=~"META_001|MetawatchPeerOffline"']
          group_by: [system, group, peer]
        - matchers: ['alertname=~"META_006|MetawatchQuorumLost"']
          group_by: [system, group]
    # A loss of messages shows only after the page about its server has ended.
    - matchers: ['alertname="META_109"']
      receiver: notice
      group_by: [system, group]
      group_wait: 1s
      repeat_interval: 24h

receivers:
  - name: nobody
  - name: pager
    webhook_configs:
      - url: http://127.0.0.1:5001/
  - name: notice
    webhook_configs:
      - url: http://127.0.0.1:5001/
        # The end of this alert does not mean that the messages are back.
        send_resolved: false
