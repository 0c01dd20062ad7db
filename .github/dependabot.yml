version: 2
updates:
  - package-ecosystem: cargo
    directory: /
    schedule:
      interval: weekly
    groups:
      # The NATS client gets its own pull requests, because it decides how a watcher fails over.
      dependencies:
        patterns: ["*"]
        exclude-patterns: [async-nats]
        update-types: [minor, patch]
  - package-ecosystem: github-actions
    directory: /
    schedule:
      interval: monthly
