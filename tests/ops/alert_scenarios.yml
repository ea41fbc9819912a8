# Unit tests of the alert rules, for `promtool test rules`.
rule_files: [../../ops/monitoring/alerts.yml]
evaluation_interval: 1m
tests:
  - name: one slow node among three
    interval: 1m
    input_series:
      - {series: 'holdfast_datanode_request_duration_seconds_bucket{job="h",instance="a",request="get",le="0.001"}', values: 0+100x30}
      - {series: 'holdfast_datanode_request_duration_seconds_bucket{job="h",instance="a",request="get",le="+Inf"}', values: 0+100x30}
      - {series: 'holdfast_datanode_request_duration_seconds_bucket{job="h",instance="b",request="get",le="0.001"}', values: 0+100x30}
      - {series: 'holdfast_datanode_request_duration_seconds_bucket{job="h",instance="b",request="get",le="+Inf"}', values: 0+100x30}
      - {series: 'holdfast_datanode_request_duration_seconds_bucket{job="h",instance="c",request="get",le="0.1"}', values: 0+100x30}
      - {series: 'holdfast_datanode_request_duration_seconds_bucket{job="h",instance="c",request="get",le="+Inf"}', values: 0+100x30}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="HoldfastDataNodeSlow",alertstate="firing"})
        eval_time: 25m
        exp_samples: [{labels: '{instance="c"}', value: 1}]

  - name: a lost node is a warning, and unreadable data is critical
    interval: 1m
    input_series:
      - {series: 'holdfast_metanode_leader_known', values: 1+0x60}
      - {series: 'holdfast_metanode_host_failures_promised{redundancy="ec:4+2"}', values: 2+0x60}
      - {series: 'holdfast_metanode_host_failures_tolerated{redundancy="ec:4+2"}', values: 1+0x60}
      - {series: 'holdfast_metanode_groups_unreadable{redundancy="single"}', values: 9+0x60}
      - {series: 'holdfast_metanode_groups_unreadable{redundancy="ec:4+2"}', values: 0+0x45 3+0x15}
    promql_expr_test:
      - expr: count by (alertname, severity) (ALERTS{alertstate="firing"})
        eval_time: 40m
        exp_samples: [{labels: '{alertname="HoldfastFaultToleranceReduced",severity="warning"}', value: 1}]
      - expr: count by (alertname) (ALERTS{alertstate="firing",severity="critical"})
        eval_time: 50m
        exp_samples: [{labels: '{alertname="HoldfastBlocksUnreadable"}', value: 1}]

  - name: a node warns before it refuses connections, and no longer than it does
    interval: 1m
    input_series:
      - {series: 'holdfast_metanode_leader_known', values: 1+0x40}
      - {series: 'holdfast_datanode_connections_max{instance="a"}', values: 1024+0x40}
      - {series: 'holdfast_datanode_connections{instance="a"}', values: 800+0x10 840+0x10 100+0x18}
      - {series: 'holdfast_datanode_connections_refused_total{instance="a"}', values: 0+0x10 5+5x10 55+0x18}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: [{labels: '{alertname="HoldfastConnectionsNearLimit"}', value: 1}]
      - expr: count by (alertname) (ALERTS{alertstate="firing",severity="critical"})
        eval_time: 15m
        exp_samples: [{labels: '{alertname="HoldfastConnectionsRefused"}', value: 1}]
      - expr: count(ALERTS{alertstate="firing"})
        eval_time: 35m
        exp_samples: []

  - name: only a volume with a quota can be near it
    interval: 1m
    input_series:
      - {series: 'holdfast_metanode_volume_bytes{tenant="t",volume="full"}', values: 95+0x20}
      - {series: 'holdfast_metanode_volume_quota_bytes{tenant="t",volume="full"}', values: 100+0x20}
      - {series: 'holdfast_metanode_volume_bytes{tenant="t",volume="free"}', values: 95+0x20}
      - {series: 'holdfast_metanode_volume_quota_bytes{tenant="t",volume="free"}', values: 0+0x20}
    alert_rule_test:
      - alertname: HoldfastVolumeNearQuota
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: info, tenant: t, volume: full}
            exp_annotations: {summary: Volume full of tenant t uses 95% of its quota}

  - name: a tenant's metadata is reported before it reaches its limit
    interval: 1m
    input_series:
      - {series: 'holdfast_metanode_tenant_metadata_bytes{tenant="near"}', values: 85+0x20}
      - {series: 'holdfast_metanode_tenant_metadata_limit_bytes{tenant="near"}', values: 100+0x20}
      - {series: 'holdfast_metanode_tenant_metadata_bytes{tenant="free"}', values: 85+0x20}
      - {series: 'holdfast_metanode_tenant_metadata_limit_bytes{tenant="free"}', values: 0+0x20}
    promql_expr_test:
      - expr: count by (alertname, tenant) (ALERTS{alertstate="firing",tenant!=""})
        eval_time: 10m
        exp_samples: [{labels: '{alertname="HoldfastTenantMetadataNearLimit",tenant="near"}', value: 1}]

  - name: a function's loss is reported for an hour, and not again after an election
    interval: 1m
    input_series:
      - {series: 'holdfast_metanode_function_lost_events{instance="a",tenant="t",function="f"}', values: 0x69 5x70 stale}
      - {series: 'holdfast_metanode_function_lost_events{instance="b",tenant="t",function="f"}', values: _x141 5x20}
      - {series: 'holdfast_metanode_function_lost_events{instance="a",tenant="t",function="new"}', values: _x70 2x69 stale}
      - {series: 'holdfast_metanode_function_lost_events{instance="a",tenant="t",function="fine"}', values: 0x140 stale}
    alert_rule_test:
      - alertname: HoldfastFunctionLosesEvents
        eval_time: 80m
        exp_alerts:
          - exp_labels: {severity: warning, tenant: t, function: f}
            exp_annotations: {summary: "Function f of tenant t has lost 5 events: start more workers, or raise its topic's retention"}
          - exp_labels: {severity: warning, tenant: t, function: new}
            exp_annotations: {summary: "Function new of tenant t has lost 2 events: start more workers, or raise its topic's retention"}
      - {alertname: HoldfastFunctionLosesEvents, eval_time: 135m, exp_alerts: []}
      - {alertname: HoldfastFunctionLosesEvents, eval_time: 155m, exp_alerts: []}

  - name: a function that holds back retention is reported
    interval: 1m
    input_series:
      - {series: 'holdfast_metanode_function_held_seconds{instance="a",tenant="t",function="stuck"}', values: 0+60x40}
      - {series: 'holdfast_metanode_function_held_seconds{instance="a",tenant="t",function="busy"}', values: 5x40}
    alert_rule_test:
      - {alertname: HoldfastFunctionHoldsRetention, eval_time: 25m, exp_alerts: []}
      - alertname: HoldfastFunctionHoldsRetention
        eval_time: 35m
        exp_alerts:
          - exp_labels: {severity: warning, tenant: t, function: stuck}
            exp_annotations: {summary: "Function stuck of tenant t has held back its topic's retention for 35m 0s, and loses events at the topic's function_hold_ms: start more workers"}

  - name: a table that stays behind is reported, and one that catches up with old records is not
    interval: 1m
    input_series:
      - {series: 'holdfast_metanode_topic_table_lag_seconds{instance="a",tenant="t",topic="stuck"}', values: 0+60x40}
      - {series: 'holdfast_metanode_topic_table_lag_seconds{instance="a",tenant="t",topic="new"}', values: _x30 90000x5 3x5}
    alert_rule_test:
      - {alertname: HoldfastTopicTableLags, eval_time: 25m, exp_alerts: []}
      - alertname: HoldfastTopicTableLags
        eval_time: 35m
        exp_alerts:
          - exp_labels: {severity: warning, tenant: t, topic: stuck}
            exp_annotations: {summary: "The table of topic stuck of tenant t is 35m 0s behind: `holdfast topic describe` says why"}

  - name: error rows are reported until they are gone
    interval: 1m
    input_series:
      - {series: 'holdfast_metanode_topic_table_error_rows{instance="a",tenant="t",topic="bad"}', values: 3x10 0x10}
      - {series: 'holdfast_metanode_topic_table_error_rows{instance="a",tenant="t",topic="good"}', values: 0x20}
    alert_rule_test:
      - alertname: HoldfastTopicTableHasErrorRows
        eval_time: 8m
        exp_alerts:
          - exp_labels: {severity: warning, tenant: t, topic: bad}
            exp_annotations: {summary: "The table of topic bad of tenant t has 3 error rows, which lack values: `holdfast topic describe` says why. Correct its schema and run `holdfast topic reparse`, or delete them"}
      - {alertname: HoldfastTopicTableHasErrorRows, eval_time: 15m, exp_alerts: []}

  - name: the errors of callers are not faults of a gateway
    interval: 1m
    input_series:
      - {series: 'holdfast_gateway_requests_total{gateway="s3",operation="GetObject",code="NoSuchKey"}', values: 0+100x20}
      - {series: 'holdfast_gateway_faults_total{gateway="s3"}', values: 0+0x20}
      - {series: 'holdfast_gateway_requests_total{gateway="grpc",operation="Get",code="ok"}', values: 0+80x20}
      - {series: 'holdfast_gateway_requests_total{gateway="grpc",operation="Get",code="unavailable"}', values: 0+20x20}
      - {series: 'holdfast_gateway_faults_total{gateway="grpc"}', values: 0+20x20}
    promql_expr_test:
      - expr: count by (gateway) (ALERTS{alertname="HoldfastGatewayFails",alertstate="firing"})
        eval_time: 15m
        exp_samples: [{labels: '{gateway="grpc"}', value: 1}]

  - name: lost files are critical at once, and other problems are warnings
    interval: 1m
    input_series:
      - {series: 'holdfast_metanode_leader_known', values: 1+0x40}
      - {series: 'holdfast_metanode_is_leader{job="h",instance="a"}', values: 1+0x40}
      - {series: 'holdfast_metanode_is_leader{job="h",instance="b"}', values: 0+0x40}
      - {series: 'holdfast_metanode_problem{job="h",instance="a",check="lost_data"}', values: 1+0x40}
      - {series: 'holdfast_metanode_problem{job="h",instance="a",check="degraded_data"}', values: 1+0x40}
      - {series: 'holdfast_metanode_problem{job="h",instance="a",check="backup"}', values: 1+0x40}
      - {series: 'holdfast_metanode_problem{job="h",instance="b",check="backup"}', values: 1+0x40}
      - {series: 'holdfast_metanode_problem{job="h",instance="a",check="export"}', values: 1+0x40}
      - {series: 'holdfast_metanode_problem{job="h",instance="b",check="clock"}', values: 1+0x40}
      - {series: 'holdfast_metanode_problem{job="h",instance="b",check="metadata_forked"}', values: 1+0x40}
    promql_expr_test:
      - expr: count by (alertname, severity) (ALERTS{alertstate="firing"})
        eval_time: 1m
        exp_samples:
          - {labels: '{alertname="HoldfastDataLost",severity="critical"}', value: 1}
          - {labels: '{alertname="HoldfastMetadataInconsistent",severity="critical"}', value: 1}
      - expr: count by (alertname) (ALERTS{alertstate="firing",severity="warning"})
        eval_time: 35m
        exp_samples:
          - {labels: '{alertname="HoldfastDataDegraded"}', value: 1}
          - {labels: '{alertname="HoldfastBackupMissing"}', value: 1}
          - {labels: '{alertname="HoldfastExportOverdue"}', value: 1}
          - {labels: '{alertname="HoldfastCheckFails"}', value: 1}

  - name: an ailment is named once, through a change of leader, and a rebuild is no alert
    interval: 1m
    input_series:
      - {series: 'holdfast_metanode_leader_known', values: 1+0x20}
      - {series: 'holdfast_metanode_problem{job="h",instance="b",check="rebuild"}', values: 1+0x20}
      - {series: 'holdfast_metanode_problem{job="h",instance="a",check="sick_node"}', values: 1 1 0+0x18}
      - {series: 'holdfast_metanode_problem{job="h",instance="b",check="sick_node"}', values: 0 0 1+0x18}
      - {series: 'holdfast_metanode_ailment{job="h",instance="a",check="sick_node",subject="data node 3",cause="disk_hung"}', values: 1 1 stale}
      - {series: 'holdfast_metanode_ailment{job="h",instance="b",check="sick_node",subject="data node 3",cause="disk_hung"}', values: _ _ 1+0x18}
    promql_expr_test:
      - expr: count by (alertname, subject, cause) (ALERTS{alertstate="firing"})
        eval_time: 3m
        exp_samples: &ailing
          - {labels: '{alertname="HoldfastPartAils",subject="data node 3",cause="disk_hung"}', value: 1}
      - expr: count by (alertname, subject, cause) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples: *ailing
