# Alerting rules. docs/how-to/operations.md says what to do about each alert.
groups:
  - name: collegium
    rules:
      - alert: CollegiumDown
        expr: up{job=~"collegium-.*"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} is down"
      - alert: CollegiumDatabaseDown
        expr: collegium_database_up == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The API cannot read its database
      - alert: CollegiumArtifactStoreDown
        expr: collegium_artifact_store_up == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: The API cannot read its artifact store
      - alert: CollegiumChainDown
        expr: collegium_chain_up == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: The worker cannot reach the chain
      - alert: CollegiumChainDisputed
        expr: collegium_chain_disputed == 1
        labels: {severity: critical}
        annotations:
          summary: Two RPC endpoints disagree about a final block
      - alert: CollegiumRoundForged
        expr: collegium_forged_rounds > 0
        labels: {severity: critical}
        annotations:
          summary: A model on chain is not the aggregate of its round; the council must void the round
      # The hub, nodes and hospitals all export this metric.
      - alert: CollegiumTaskStuck
        expr: collegium_task_wait_seconds{cause!~"working|scheduled|decision|undelivered"} > 300
        labels: {severity: warning}
        annotations:
          summary: "Task {{ $labels.task }} waits for {{ $labels.party }} {{ $labels.name }}: {{ $labels.cause }}"
      - alert: CollegiumDecisionPending
        expr: collegium_task_wait_seconds{cause="decision"} > 86400
        labels: {severity: warning}
        annotations:
          summary: "Task {{ $labels.task }} has waited a day for the decision of {{ $labels.party }} {{ $labels.name }}"
      - alert: CollegiumModelUndelivered
        expr: collegium_task_wait_seconds{cause="undelivered"} > 86400
        labels: {severity: warning}
        annotations:
          summary: "Hospital {{ $labels.name }} lacks the model of task {{ $labels.task }}, which ended over a day ago"
      - alert: CollegiumEndpointFaulty
        expr: collegium_rpc_endpoint_healthy == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The {{ $labels.endpoint }} lags, does not respond or serves another chain"
      - alert: CollegiumWarns
        expr: collegium_warning == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The hub has a warning about {{ $labels.subject }}; /readyz says what to do"
      - alert: CollegiumWorkerStuck
        expr: time() - collegium_worker_last_success_timestamp_seconds > 120
        labels: {severity: critical}
        annotations:
          summary: The worker has not completed an iteration for two minutes
      - alert: CollegiumWorkerFails
        expr: rate(collegium_worker_iterations_total{outcome="failed"}[5m]) > 0.05
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The worker's iterations keep failing
      - alert: CollegiumIndexerBehind
        expr: collegium_indexer_lag_blocks > 20
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The projection is {{ $value }} blocks behind the chain"
      - alert: CollegiumOutboxOld
        expr: max(collegium_outbox_oldest_seconds) > 300
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: An intent has not reached the chain for five minutes
      - alert: CollegiumIntentsRefused
        expr: delta(collegium_outbox_intents{status="refused"}[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: The contracts rejected a call from the hub
      - alert: CollegiumRoundsAborted
        expr: delta(collegium_rounds{phase="aborted"}[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: A round was aborted
      - alert: CollegiumServerErrors
        expr: sum(rate(collegium_http_requests_total{status="5xx"}[5m])) / sum(rate(collegium_http_requests_total[5m])) > 0.01
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: More than 1% of requests fail with a server error
      - alert: CollegiumSlow
        expr: histogram_quantile(0.99, sum by (le) (rate(collegium_http_request_seconds_bucket[5m]))) > 2.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The 99th percentile of request latency exceeds 2.5 seconds
