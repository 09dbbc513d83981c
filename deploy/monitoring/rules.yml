# What a person has to look at. docs/operations.md says what to do about each.
groups:
  - name: collegium
    rules:
      - alert: CollegiumDown
        expr: up{job=~"collegium-.*"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} does not answer"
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
          summary: The worker gets no answer from the chain
      - alert: CollegiumChainDisputed
        expr: collegium_chain_disputed == 1
        labels: {severity: critical}
        annotations:
          summary: Two RPC endpoints contradict one another on a block that is final
      - alert: CollegiumEndpointFaulty
        expr: collegium_rpc_endpoint_healthy == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The {{ $labels.endpoint }} lags, is silent or belongs to another chain"
      - alert: CollegiumWarns
        expr: collegium_warning == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The hub warns of its {{ $labels.subject }}; /readyz says what to do"
      - alert: CollegiumWorkerStuck
        expr: time() - collegium_worker_last_success_timestamp_seconds > 120
        labels: {severity: critical}
        annotations:
          summary: The worker has not ended a turn without an error for two minutes
      - alert: CollegiumWorkerFails
        expr: rate(collegium_worker_iterations_total{outcome="failed"}[5m]) > 0.05
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Turns of the worker fail again and again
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
          summary: The contracts refused a call of the hub
      - alert: CollegiumRoundsAborted
        expr: delta(collegium_rounds{phase="aborted"}[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: A round was aborted
      - alert: CollegiumWebhooksDead
        expr: delta(collegium_webhook_deliveries{status="dead"}[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: A receiver of webhooks did not take an event within all attempts
      - alert: CollegiumServerErrors
        expr: sum(rate(collegium_http_requests_total{status="5xx"}[5m])) / sum(rate(collegium_http_requests_total[5m])) > 0.01
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: More than one of a hundred requests ends in an error of the hub
      - alert: CollegiumSlow
        expr: histogram_quantile(0.99, sum by (le) (rate(collegium_http_request_seconds_bucket[5m]))) > 2.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: One of a hundred requests waits more than 2.5 seconds
