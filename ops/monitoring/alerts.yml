# Alert rules for Prometheus, described in docs/operations/monitoring.md.
groups:
  - name: holdfast-members
    rules:
      - alert: HoldfastMembersSilent
        expr: absent(holdfast_metanode_leader_known)
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: No metadata member answers Prometheus
      - alert: HoldfastNoLeader
        expr: holdfast_metanode_leader_known == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} knows no leader: a majority of members must run and reach each other"
      - alert: HoldfastMemberUnreachable
        # One that is there is shown as 0 for a moment now and then.
        expr: max_over_time(holdfast_metanode_member_reachable[1m]) == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The leader does not hear from member {{ $labels.id }}"
      - alert: HoldfastMemberLags
        expr: holdfast_metanode_member_lag_entries > 1000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Member {{ $labels.id }} lacks {{ $value }} log entries"
      - alert: HoldfastMemberDiskFull
        # A checkpoint, sent or received, is a copy of the state beside the one before.
        expr: holdfast_metanode_disk_free_bytes < 2 * holdfast_metanode_state_bytes + 1073741824
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanize1024 }}B left for its log and state"
      - alert: HoldfastStateNearItsLimit
        expr: holdfast_metanode_state_bytes > 0.7 * holdfast_metanode_state_bytes_max
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} needs a larger raft.state_bytes_max"
      - alert: HoldfastCertificateEnds
        expr: holdfast_metanode_certificate_days_left < 30 or holdfast_datanode_certificate_days_left < 30
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.instance }} ends in {{ $value | humanize }} days"
      - alert: HoldfastDataNodesSilent
        expr: max by (job) (sum without (state) (holdfast_metanode_data_nodes{state=~"down|out"})) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} data nodes are down or out: see `holdfast status`"

  - name: holdfast-data-nodes
    rules:
      - alert: HoldfastFlashFailed
        expr: holdfast_datanode_flash_failed > 0
        labels: {severity: critical}
        annotations:
          summary: "The flash of {{ $labels.instance }} has failed"
      - alert: HoldfastFlashSilent
        expr: holdfast_datanode_flash_unresponsive > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The flash of {{ $labels.instance }} does not respond, so the node is taken out of service if the data can spare it: check or replace the disk"
      - alert: HoldfastDurableCapacityLow
        expr: holdfast_datanode_flash_durable_used_bytes / (holdfast_datanode_flash_durable_capacity_bytes > 0) >= 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its durable capacity: add data nodes or delete durable blocks"
      - alert: HoldfastDurableCapacityExhausted
        expr: holdfast_datanode_flash_durable_used_bytes / (holdfast_datanode_flash_durable_capacity_bytes > 0) >= 0.99
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is full and refuses durable puts: add data nodes or delete durable blocks"
      - alert: HoldfastBlocksCorrupt
        expr: increase(holdfast_datanode_corrupt_total[1h]) > 0 or increase(holdfast_datanode_flash_corrupt_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} found blocks with wrong checksums: its memory or flash goes bad"
      - alert: HoldfastConnectionsNearLimit
        # One tenant alone is refused at 82 % of the limit, or later.
        expr: holdfast_datanode_connections / holdfast_datanode_connections_max >= 0.75
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of serving.connections_max: raise that, or the node's limit of open files"
      - alert: HoldfastConnectionsRefused
        expr: increase(holdfast_datanode_connections_refused_total[5m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} refuses clients at serving.connections_max: raise that, or the node's limit of open files"
      - alert: HoldfastHeartbeatsFail
        expr: increase(holdfast_datanode_heartbeats_failed[5m]) > 20
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not reach the metadata members"
      - alert: HoldfastBlocksAwaited
        expr: holdfast_datanode_worker_figure{worker="move",figure="awaited"} > 0
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} waits for durable blocks that only absent nodes have: bring them back"
      - alert: HoldfastRebuildStands
        expr: holdfast_datanode_chunks_to_rebuild > 0 and delta(holdfast_datanode_chunks_to_rebuild[1h]) >= 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} still lacks {{ $value }} chunks, and they do not become fewer"
      - alert: HoldfastRdmaPortDown
        expr: holdfast_datanode_rdma_port_down > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "An RDMA port of {{ $labels.instance }} is down: check its cable and switch"
      - alert: HoldfastRdmaFails
        expr: increase(holdfast_datanode_rdma_failures_total[10m]) > 10
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Queue pairs of {{ $labels.instance }} fail or are refused again and again: callers' logs say why"
      - alert: HoldfastDataNodeSlow
        # Against the median node, so that it suits any hardware and block size.
        expr: holdfast:read_p99_seconds > 0.05 and holdfast:read_p99_seconds > on (job) group_left 10 * quantile by (job) (0.5, holdfast:read_p99_seconds > 0)
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Reads from {{ $labels.instance }} take {{ $value | humanizeDuration }} (p99), ten times as long as from other nodes"
      - record: holdfast:read_p99_seconds
        expr: histogram_quantile(0.99, sum by (job, instance, le) (rate(holdfast_datanode_request_duration_seconds_bucket{request=~"get|get_offered"}[5m])))

  - name: holdfast-cluster
    rules:
      - alert: HoldfastDataLost
        expr: holdfast_metanode_problem{check="lost_data"} > 0
        labels: {severity: critical}
        annotations:
          summary: "Files are lost: `holdfast scan --last` names them"
      - alert: HoldfastMetadataInconsistent
        expr: holdfast_metanode_problem{check=~"metadata_forked|metadata_rolled_back|second_cluster|unexplained_orphans"} > 0
        labels: {severity: critical}
        annotations:
          summary: "The metadata may have lost changes ({{ $labels.check }} of {{ $labels.instance }}): keep all disks, and see `holdfast status`"
      - alert: HoldfastDataDegraded
        expr: holdfast_metanode_problem{check="degraded_data"} > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "Chunks lack copies or shards: see `holdfast status`"
      - alert: HoldfastBackupMissing
        expr: holdfast_metanode_problem{check="backup"} > 0 and on (job, instance) holdfast_metanode_is_leader == 1
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The metadata has no recent backup: see `holdfast doctor`"
      - alert: HoldfastExportOverdue
        expr: holdfast_metanode_problem{check="export"} > 0 and on (job, instance) holdfast_metanode_is_leader == 1
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "A volume has no recent export: see `holdfast doctor`"
      - alert: HoldfastPartAils
        # Whichever member is the leader.
        expr: max by (job, check, subject, cause) (max_over_time(holdfast_metanode_ailment[1m])) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.subject }} does not serve as it should ({{ $labels.cause }}): see `holdfast status`"
      - alert: HoldfastCheckFails
        expr: holdfast_metanode_problem{check!~"lost_data|degraded_data|backup|export|metadata_forked|metadata_rolled_back|metadata_store|rebuild|second_cluster|unexplained_orphans"} > 0 unless on (job, instance, check) holdfast_metanode_ailment
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The check {{ $labels.check }} of {{ $labels.instance }} has found a problem: see `holdfast doctor`"
      - alert: HoldfastBlocksUnreadable
        expr: holdfast_metanode_groups_unreadable{redundancy!="single"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Data with redundancy {{ $labels.redundancy }} cannot be read in {{ $value }} groups: bring data nodes back"
      - alert: HoldfastFaultToleranceReduced
        expr: holdfast_metanode_host_failures_tolerated < holdfast_metanode_host_failures_promised
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "Data with redundancy {{ $labels.redundancy }} tolerates only {{ $value }} more host failures"
      - alert: HoldfastMetadataSlow
        expr: histogram_quantile(0.99, sum by (job, instance, le) (rate(holdfast_metanode_request_duration_seconds_bucket{method=~"Namespace/(Read|Write)"}[5m]))) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "File operations on {{ $labels.instance }} take {{ $value | humanizeDuration }} (p99): check its disk and CPU"
      - alert: HoldfastGarbageAccumulates
        expr: holdfast_metanode_gc_slices_due > 10000 or rate(holdfast_metanode_gc_slices_postponed_total[15m]) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The space of deleted files is not freed: check that every data node is up"
      - alert: HoldfastTenantNearQuota
        expr: holdfast_metanode_tenant_volume_bytes / (holdfast_metanode_tenant_quota_bytes > 0) > 0.9 or holdfast_metanode_tenant_files / (holdfast_metanode_tenant_quota_files > 0) > 0.9 or holdfast_metanode_tenant_stored_bytes / (holdfast_metanode_tenant_storage_limit_bytes > 0) > 0.9 or holdfast_metanode_tenant_metadata_bytes / (holdfast_metanode_tenant_metadata_limit_bytes > 0) > 0.9
        for: 15m
        labels: {severity: info}
        annotations:
          summary: "Tenant {{ $labels.tenant }} uses {{ $value | humanizePercentage }} of its quota"
      - alert: HoldfastTenantMetadataNearLimit
        expr: holdfast_metanode_tenant_metadata_bytes / (holdfast_metanode_tenant_metadata_limit_bytes > 0) > 0.8
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Tenant {{ $labels.tenant }} uses {{ $value | humanizePercentage }} of its metadata limit, at which new consumer groups cannot commit: look for abandoned groups in holdfast_metanode_topic_groups"
      - alert: HoldfastVolumeNearQuota
        expr: holdfast_metanode_volume_bytes / (holdfast_metanode_volume_quota_bytes > 0) > 0.9 or holdfast_metanode_volume_files / (holdfast_metanode_volume_quota_files > 0) > 0.9
        for: 15m
        labels: {severity: info}
        annotations:
          summary: "Volume {{ $labels.volume }} of tenant {{ $labels.tenant }} uses {{ $value | humanizePercentage }} of its quota"
      - alert: HoldfastFunctionHoldsRetention
        expr: max without (instance) (holdfast_metanode_function_held_seconds) > 1200
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Function {{ $labels.function }} of tenant {{ $labels.tenant }} has held back its topic's retention for {{ $value | humanizeDuration }}, and loses events at the topic's function_hold_ms: start more workers"
      - alert: HoldfastFunctionLosesEvents
        # The count has grown within the hour, whichever member was the leader.
        expr: max without (instance) (holdfast_metanode_function_lost_events) > 0 unless max without (instance) (holdfast_metanode_function_lost_events) <= max without (instance) (last_over_time(holdfast_metanode_function_lost_events[1h] offset 1h))
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Function {{ $labels.function }} of tenant {{ $labels.tenant }} has lost {{ $value }} events: start more workers, or raise its topic's retention"
      - alert: HoldfastTopicTableLags
        expr: max without (instance) (holdfast_metanode_topic_table_lag_seconds) > 1200
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The table of topic {{ $labels.topic }} of tenant {{ $labels.tenant }} is {{ $value | humanizeDuration }} behind: `holdfast topic describe` says why"
      - alert: HoldfastTopicTableHasErrorRows
        expr: max without (instance) (holdfast_metanode_topic_table_error_rows) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The table of topic {{ $labels.topic }} of tenant {{ $labels.tenant }} has {{ $value }} error rows, which lack values: `holdfast topic describe` says why. Correct its schema and run `holdfast topic reparse`, or delete them"
      - alert: HoldfastGatewayFails
        expr: rate(holdfast_gateway_faults_total[5m]) / sum without (operation, code) (rate(holdfast_gateway_requests_total[5m])) > 0.05
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the requests to the {{ $labels.gateway }} gateway {{ $labels.instance }} fail"
