name: Bug
description: A wrong or missing alert, or anything else that does not work as the manual says.
labels: [bug]
body:
  - type: markdown
    attributes:
      value: Report a vulnerability in private instead, with "Report a vulnerability" on the Security tab.
  - type: textarea
    id: what
    attributes:
      label: What happened, and what did you expect?
      description: If it is about an alert, say what really happened to the servers.
    validations:
      required: true
  - type: input
    id: version
    attributes:
      label: Output of metawatch --version
    validations:
      required: true
  - type: textarea
    id: doctor
    attributes:
      label: Output of metawatch doctor
      description: Run it with the flags and variables of your watcher. It prints no secrets, but it names your servers and accounts.
      render: text
    validations:
      required: true
  - type: textarea
    id: log
    attributes:
      label: The log from that time
      description: Under systemd, `journalctl --unit metawatch --unit metawatch-forward` prints it.
      render: text
  - type: textarea
    id: recording
    attributes:
      label: A recording, if you can make it happen again
      description: "`metawatch run --record FILE` lets us replay what the servers said. It names your servers and streams."
