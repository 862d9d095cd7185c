# Alert rules for Prometheus; the scrape job is named znodefs.
groups:
  - name: znodefs
    rules:
      - alert: ZnodefsNoLeader
        expr: count by (job) (up{job="znodefs"}) unless on (job) count by (job) (server_state{job="znodefs", value=~"leader|standalone"})
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "no replica of {{ $labels.job }} leads: writes fail"
      - alert: ZnodefsMemberDown
        expr: up{job="znodefs"} == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} does not answer"
      - alert: ZnodefsVoterUnreachable
        expr: unreachable_voters{job="znodefs"} > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot reach a voter: znode ensemble status says which"
      - alert: ZnodefsDiskFull
        expr: disk_full{job="znodefs"} == 1
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} takes no writes because its disk is full"
      - alert: ZnodefsDataFilesMissing
        expr: data_files_missing{job="znodefs"} == 1
        labels: { severity: critical }
        annotations:
          summary: "data files of {{ $labels.instance }} were deleted: save the tree with znode export / before any restart"
      - alert: ZnodefsTreeAlmostFull
        expr: max by (job) (tree_bytes{job="znodefs"} / (max_tree_bytes{job="znodefs"} > 0)) > 0.8
        labels: { severity: warning }
        annotations:
          summary: "the tree of {{ $labels.job }} has {{ $value | humanizePercentage }} of maxTreeBytes: see znode ls --sizes"
      - alert: ZnodefsHistoryCut
        expr: history_cut{job="znodefs"} == 1
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has less than half of history.retainHours to undo: znode ensemble status says why"
      - alert: ZnodefsDiskStalled
        expr: disk_stalled{job="znodefs"} == 1
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has left the ensemble because its disk does not respond or is too slow"
      - alert: ZnodefsMemberLags
        # Compares with a minute ago, since replicas are not scraped at the same time.
        expr: last_zxid{job="znodefs"} < on (job) group_left () max by (job) (last_zxid{job="znodefs"} offset 1m)
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} lags by more than a minute"
      - alert: ZnodefsRequestsWait
        expr: outstanding_requests{job="znodefs"} > 500
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} requests wait for an answer of {{ $labels.instance }}: see znode ensemble clients"
      - alert: ZnodefsClientsRejected
        expr: increase(connection_rejected{job="znodefs"}[5m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} rejects clients because of a limit"
      - alert: ZnodefsFrequentElections
        # A rolling restart of five members stays below this.
        expr: max by (job) (increase(looking_count{job="znodefs"}[15m])) > 5
        labels: { severity: warning }
        annotations:
          summary: "a replica of {{ $labels.job }} has lost its leader more than 5 times in 15 minutes"
      - alert: ZnodefsCertificateExpires
        expr: >-
          quorum_certificate_expiry_time{job="znodefs"} - time() < 14 * 86400
          or client_certificate_expiry_time{job="znodefs"} - time() < 14 * 86400
        labels: { severity: warning }
        annotations:
          summary: "a certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
      - alert: ZnodefsCertificateInvalid
        expr: certificate_problem{job="znodefs"} == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "a certificate of {{ $labels.instance }} is invalid: znode ensemble status says why"
  # The scrape job of the mounts is named znodefs-mounts.
  - name: znodefs-mounts
    rules:
      - alert: ZnodefsMountDown
        expr: up{job="znodefs-mounts"} == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "the mount on {{ $labels.instance }} does not answer"
      - alert: ZnodefsMountDisconnected
        expr: znodefs_mount_connected == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.mountpoint }} on {{ $labels.instance }} has no server with a quorum"
      - alert: ZnodefsMountHasProblems
        expr: znodefs_mount_problems > 0 and znodefs_mount_connected == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.mountpoint }} on {{ $labels.instance }} has a problem: znode ensemble mounts says which"
      - alert: ZnodefsMountLostSession
        expr: increase(znodefs_mount_sessions_lost_total[15m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.mountpoint }} on {{ $labels.instance }} has lost its session, and with it its locks"
      - alert: ZnodefsMountFencesHolder
        expr: znodefs_mount_lost_locks > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "a program that has lost its lock in {{ $labels.mountpoint }} on {{ $labels.instance }} still runs, and cannot write"
  # The scrape job of the mirrors is named znodefs-mirrors.
  - name: znodefs-mirrors
    rules:
      - alert: ZnodefsMirrorDown
        expr: up{job="znodefs-mirrors"} == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "the mirror on {{ $labels.instance }} does not answer: its copy may be old"
      - alert: ZnodefsMirrorBehind
        expr: znodefs_mirror_behind == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.directory }} on {{ $labels.instance }} is behind {{ $labels.path }}: systemctl status says why"
      - alert: ZnodefsMirrorCommandFails
        expr: znodefs_mirror_command_failed == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "the command for {{ $labels.directory }} on {{ $labels.instance }} fails or hangs: see the mirror's log"
