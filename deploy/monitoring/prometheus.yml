# Example for a Prometheus on the hub's machine. Create its token with `collegium admin create-token` (role
# auditor, restricted to the operation get_metrics), and store it where only Prometheus can read it.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - rules.yml

scrape_configs:
  - job_name: collegium-api
    metrics_path: /metrics
    authorization:
      type: Bearer
      credentials_file: /etc/prometheus/collegium-token
    static_configs:
      - targets: ["127.0.0.1:8080"] # COLLEGIUM_HOST, COLLEGIUM_PORT
  - job_name: collegium-worker
    static_configs:
      - targets: ["127.0.0.1:9464"] # COLLEGIUM_WORKER_METRICS_HOST, COLLEGIUM_WORKER_METRICS_PORT
  # On a hospital's or a node's machine, scrape its API instead, with a token of the scope read:
  # - job_name: collegium-hospital
  #   authorization: {type: Bearer, credentials_file: /etc/prometheus/collegium-token}
  #   static_configs:
  #     - targets: ["127.0.0.1:8110"] # a node's API has the port 8111
