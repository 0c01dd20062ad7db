version: 2
updates:
  - package-ecosystem: cargo
    directory: /
    schedule:
      interval: weekly
    groups:
      # The NATS client gets its own pull requests, because its types are part of our API. When you raise its
      # upper bound, keep the lower one: see docs/internals/api.md.
      dependencies:
        patterns: ["*"]
        exclude-patterns: [async-nats]
        update-types: [minor, patch]
  - package-ecosystem: github-actions
    directory: /
    schedule:
      interval: monthly
