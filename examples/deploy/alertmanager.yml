# Routes for the alerts from `metawatch forward` and metawatch.rules.yml. Critical alerts page within seconds, and
# warnings page nobody. Configure your own receiver under `pager`. Under `notice`, configure one that reaches the same
# people without waking them, such as their chat.
#
# If you already have an Alertmanager configuration, keep it. Copy the entries under `routes` to the top of your own
# `routes`, name your receivers in them, and run `amtool check-config` before you reload. They match no other alerts.
#
# If both `forward` and the rules report a fault, each of them pages. `metawatch example compose/prometheus.yml` shows
# how to leave that to `forward`, except for a lost quorum, which pages from both in case all forwarders are down.
# Do not put both into one group: a repeated resolution from Prometheus would delay the next notification.
route:
  receiver: nobody
  routes:
    # Alerts with the label `quorum_incident` don't page, because the alert about the lost quorum already does.
    - matchers: ['alertname=~"(META|SERVER|METAWATCH)_[0-9]+|Metawatch.+"', 'severity="critical"', 'quorum_incident=""']
      receiver: pager
      # Each fault gets its own group, because Prometheus and `forward` repeat a resolution for minutes, and in a group
      # with a firing alert those repetitions notify again. A recurring fault has the label `flaps`, which puts it in a
      # new group, so that its notification doesn't wait for the `group_interval` of the old one.
      group_by: [alertname, system, job, instance, check, group, peer, flaps]
      group_wait: 1s
      # A resolution is delayed by up to this long, and so is a new alert in a group that has just resolved. A test
      # alert is over before then, so wait 3 minutes between tests.
      # The value must exceed the wait of an Alertmanager cluster's last member, or that member pages again for a
      # resolved alert. Each member waits 15 s longer than the previous one (--cluster.peer-timeout), so use 35s for
      # three members, 65s for five, and 2s for a single Alertmanager.
      group_interval: 35s
      # Don't raise this. Alertmanager misses a resolution during a silence and mistakes that server's next crash for
      # the old one, so the new crash pages only when the notification is repeated.
      repeat_interval: 15m
    # These warnings need attention although every peer is online: a removed server (META_007), a missing route or
    # gateway link (META_104), a replica that is down or missing messages (META_107), and lost messages (META_109).
    # If the last three are critical, the first route has already taken them.
    - matchers: ['alertname=~"META_(007|104|107|109)"']
      receiver: notice
      group_by: [alertname, system, group]
      group_wait: 1s
      group_interval: 35s
      repeat_interval: 24h
    # The same warnings from the rules, in case you run no forwarder.
    - matchers: ['alertname="MetawatchIncident"', 'check=~"META_(007|104|107|109)"']
      receiver: notice
      group_by: [job, check]
      group_wait: 1s
      group_interval: 35s
      repeat_interval: 24h

receivers:
  - name: nobody
  - name: pager
    webhook_configs:
      - url: http://127.0.0.1:5001/
  - name: notice
    webhook_configs:
      - url: http://127.0.0.1:5001/
        # META_007 and META_109 also resolve if nothing has been repaired.
        send_resolved: false
