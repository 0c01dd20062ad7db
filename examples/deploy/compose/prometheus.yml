global:
  scrape_interval: 5s
  evaluation_interval: 5s
scrape_configs:
  - job_name: metawatch
    static_configs: [{ targets: ["metawatch:7778"] }]
rule_files: [/etc/prometheus/metawatch.rules.yml]
alerting:
  # Drop the alerts that the forwarders already send. Remove this rule if you run no forwarder.
  # Don't add MetawatchQuorumLost, because a lost quorum must page even if all forwarders are down.
  # With the Prometheus Operator, put this rule in additionalAlertRelabelConfigs.
  alert_relabel_configs:
    - { action: drop, source_labels: [alertname], regex: 'Metawatch(PeerOffline|Incident)' }
  alertmanagers:
    - static_configs: [{ targets: ["alertmanager:9093"] }]
