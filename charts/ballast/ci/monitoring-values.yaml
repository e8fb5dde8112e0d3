# Everything for a cluster with the Prometheus Operator and Grafana.
metrics:
  podMonitors:
    enabled: true
    labels: {release: prometheus}
  rules:
    enabled: true
    labels: {release: prometheus}
    runbookUrl: https://docs.example.com/runbook
  dashboard:
    enabled: true
networkPolicy:
  enabled: true
