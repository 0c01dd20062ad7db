# Routes for the alerts of `metawatch forward` and of metawatch.rules.yml: critical ones page within seconds, warnings
# page nobody. Put your own receiver under `pager`. Under `notice`, put one that reaches the same people without waking
# them, such as their chat.
#
# If your Alertmanager has a configuration already, keep it: copy the two entries of `routes` to the top of your own
# `routes`, name your receivers in them, and run `amtool check-config` before you reload. They match no other alerts.
#
# If both `forward` and the rules report a fault, each of them pages. `metawatch example compose/prometheus.yml` shows
# how to leave that to `forward`, except for a lost quorum, which pages from both in case all forwarders are down.
# Do not put both into one group: a repeated resolution from Prometheus would delay the next notification.
route:
  receiver: nobody
  routes:
    # An alert with the label `quorum_incident` is part of the one about a lost quorum, which pages for all of them.
    - matchers: ['alertname=~"(META|SERVER|METAWATCH)_[0-9]+|Metawatch.+"', 'severity="critical"', 'quorum_incident=""']
      receiver: pager
      # One group for each fault. Prometheus and `forward` repeat the end of an alert for minutes, and in a group with
      # an open alert these repetitions notify again. A fault that returns has the label `flaps`, which gives it a new
      # group, so that its page does not wait for the `group_interval` of the old one.
      group_by: [alertname, system, job, instance, check, group, peer, flaps]
      group_wait: 1s
      # An end waits up to this long, and so does a page whose group has just had an end. A test alert is over
      # before that, so leave 3 minutes between two tests.
      # It must exceed the wait of a cluster's last member, or that member pages again for what has ended. Each member
      # waits 15 s longer than the one before (--cluster.peer-timeout), so 35s fits three members, and 65s fits five.
      # With a single Alertmanager, write 2s.
      group_interval: 35s
      # Alertmanager overlooks an end during a silence, and takes the next crash of that server for the old one. That
      # crash pages only when the old page is repeated.
      repeat_interval: 15m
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
