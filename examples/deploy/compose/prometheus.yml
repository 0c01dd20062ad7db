global:
  scrape_interval: 5s
  evaluation_interval: 5s
scrape_configs:
  - job_name: metawatch
    static_configs: [{ targets: ["metawatch:7778"] }]
rule_files: [/etc/prometheus/metawatch.rules.yml]
alerting:
  # The forwarders report these faults, so the rules need not page a second time. Without forwarders, leave this out.
  # Do not add MetawatchQuorumLost: a lost quorum must page even if all forwarders are down.
  # With the Prometheus Operator, put this rule in additionalAlertRelabelConfigs.
  alert_relabel_configs:
    - { action: drop, source_labels: [alertname], regex: 'Metawatch(PeerOffline|Incident)' }
  alertmanagers:
    - static_configs: [{ targets: ["alertmanager:9093"] }]
