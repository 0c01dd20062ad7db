global:
  scrape_interval: 5s
  evaluation_interval: 5s
scrape_configs:
  - job_name: metawatch
    static_configs: [{ targets: ["metawatch:7778"] }]
rule_files: [/etc/prometheus/metawatch.rules.yml]
alerting:
  # Lets Alertmanager group an offline peer with the alert of `metawatch forward`, which labels it with its name.
  alert_relabel_configs:
    - { source_labels: [alertname, name], regex: 'MetawatchPeerOffline;(.+)', target_label: peer }
  alertmanagers:
    - static_configs: [{ targets: ["alertmanager:9093"] }]
