# Prometheus alert rules for Pelton's server and for an embedded engine.
# On a server, those about subscriptions need --metrics-detail subscription or consumer.
# Each runbook is a path in Pelton's repository. Prefix it with the address of your copy to get a link.
groups:
  - name: pelton
    rules:
      - alert: PeltonShardUnhealthy
        expr: pelton_shard_healthy == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Shard {{ $labels.shard }} of {{ $labels.instance }} cannot store or serve messages. See its log.
          runbook: docs/reference/TROUBLESHOOTING.md#peltonshardunhealthy
      - alert: PeltonFailures
        # A failure that is found at the start is counted before the first scrape. The series of a new target
        # then never rises, so the second part matches one that is new.
        expr: >-
          increase(pelton_failures_total[10m]) > 0
          or pelton_failures_total > 0 unless pelton_failures_total offset 10m
        labels: {severity: warning}
        annotations:
          summary: Shard {{ $labels.shard }} of {{ $labels.instance }} has logged {{ $labels.kind }}.
          runbook: docs/reference/TROUBLESHOOTING.md#peltonfailures
      - alert: PeltonSubscriptionStuck
        # An embedded engine reports no rates, only the counter.
        expr: >-
          pulsar_subscription_back_log_no_delayed{subscription!="__compaction"} > 0
          and (pulsar_subscription_msg_ack_rate == 0 or rate(pelton_subscription_acked_messages_total[3m]) == 0)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Subscription {{ $labels.subscription }} of {{ $labels.topic }} acks nothing. Run pelton explain.
          runbook: docs/reference/TROUBLESHOOTING.md#peltonsubscriptionstuck
      - alert: PeltonSubscriptionThrottled
        # The first series does not count while the consumers are slower than the limit. The second is
        # that of a pool's key_rate, and its rate is the mean number of keys that wait for a token.
        expr: >-
          max without (reason, unit) (rate(pelton_subscription_dispatch_throttled_seconds_total[5m])) > 0.5
          or rate(pelton_subscription_key_throttled_seconds_total[5m]) > 0.5
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: A rate limit holds back subscription {{ $labels.subscription }} of {{ $labels.topic }}. Run pelton explain.
          runbook: docs/reference/TROUBLESHOOTING.md#peltonsubscriptionthrottled
      - alert: PeltonSubscriptionLate
        expr: pelton_subscription_oldest_due_age_seconds{subscription!="__compaction"} > 900
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Subscription {{ $labels.subscription }} of {{ $labels.topic }} has a message that is long overdue. Run pelton explain.
          runbook: docs/reference/TROUBLESHOOTING.md#peltonsubscriptionlate
      - alert: PeltonDeadLetters
        expr: >-
          increase(pelton_subscription_dead_letters_total[10m]) > 0
          or pelton_subscription_dead_letters_total > 0 unless pelton_subscription_dead_letters_total offset 10m
        labels: {severity: warning}
        annotations:
          summary: Subscription {{ $labels.subscription }} of {{ $labels.topic }} has given up messages. Run pelton peek on its dead-letter topic.
          runbook: docs/reference/TROUBLESHOOTING.md#peltondeadletters
      - alert: PeltonShardsUnserved
        expr: pelton_cluster_unserved_shards > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: No node serves {{ $value }} of the logical shards. Run pelton cluster status.
          runbook: docs/reference/TROUBLESHOOTING.md#peltonshardsunserved
      - alert: PeltonJetStreamFull
        expr: increase(pelton_cluster_jetstream_refusals_total[10m]) > 0
        labels: {severity: critical}
        annotations:
          summary: JetStream is full and has refused writes.
          runbook: docs/reference/TROUBLESHOOTING.md#peltonjetstreamfull
      - alert: PeltonObjectStoreFailing
        expr: pelton_cluster_object_store_failing > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A request of {{ $labels.instance }} to the object store keeps failing. Run pelton cluster status.
          runbook: docs/reference/TROUBLESHOOTING.md#peltonobjectstorefailing
      - alert: PeltonNatsFailing
        expr: pelton_cluster_nats_failing > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A request of {{ $labels.instance }} to NATS keeps failing. Run pelton cluster status.
          runbook: docs/reference/TROUBLESHOOTING.md#peltonnatsfailing
      - alert: PeltonShardFailed
        expr: increase(pelton_cluster_shard_failures_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: A logical shard has failed on {{ $labels.instance }}. See shard_failed in its log.
          runbook: docs/reference/TROUBLESHOOTING.md#peltonshardfailed
