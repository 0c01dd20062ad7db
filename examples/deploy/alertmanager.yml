# Routes for the alerts of `metawatch forward` and of metawatch.rules.yml: critical ones page within seconds, warnings
# page nobody. Put your own receiver under `pager`.
#
# If your Alertmanager has a configuration already, keep it: copy the one entry of `routes` to the top of your own
# `routes`, name your receiver in it, and run `amtool check-config` before you reload. It matches no other alerts.
route:
  receiver: nobody
  routes:
    - matchers: ['alertname=~"(META|SERVER|METAWATCH)_[0-9]+|Metawatch.+"', 'severity="critical"']
      receiver: pager
      group_by: [alertname, system, job, group]
      group_wait: 1s
      # How long a second crash waits behind the first. The default is 5 minutes.
      group_interval: 2s
      repeat_interval: 4h
      # Prometheus repeats what `forward` has said. Both go into one group, which a pager shows as one incident. An
      # inhibit rule would hide a second crash while `forward` is down, and page when the first alert ends.
      routes:
        - matchers: ['alertname=~"META_001|MetawatchPeerOffline"']
          group_by: [system, group]
        - matchers: ['alertname=~"META_006|MetawatchQuorumLost"']
          group_by: [system, group]

receivers:
  - name: nobody
  - name: pager
    webhook_configs:
      - url: http://127.0.0.1:5001/
