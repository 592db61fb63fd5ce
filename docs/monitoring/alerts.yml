# Alert rules for Prometheus. docs/guides/monitoring.md says what to do about each of them.
groups:
  - name: cloudverge
    rules:
      - alert: ServerDown
        expr: up{job=~"cloudverge-.+"} == 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} ({{ $labels.job }}) does not answer"

      - alert: ChunksUnavailable
        expr: cloudverge_unavailable_chunks > 0
        for: 2m
        labels: {severity: page}
        annotations:
          summary: "{{ $value }} chunks have no copy on a running server: some files cannot be read"

      - alert: ChunksIncomplete
        expr: cloudverge_incomplete_chunks > 0
        for: 30m
        labels: {severity: warn}
        annotations:
          summary: "{{ $value }} chunks have had too few copies for half an hour"

      - alert: StorageServerSilent
        expr: cloudverge_server_unheard_seconds > 60
        for: 1m
        labels: {severity: warn}
        annotations:
          summary: "storage server {{ $labels.server }} has sent no heartbeat for {{ $value | humanizeDuration }}"

      - alert: StorageServerFull
        expr: cloudverge_server_free_bytes / (cloudverge_server_capacity_bytes > 0) < 0.1
        for: 10m
        labels: {severity: warn}
        annotations:
          summary: "storage server {{ $labels.server }} has only {{ $value | humanizePercentage }} of its space free"

      - alert: HistoryFillsDisks
        expr: cloudverge_history_bytes > 100 * 2^20 and cloudverge_disks_low > 0
        for: 1m
        labels: {severity: warn}
        annotations:
          summary: "the disks are almost full, and the trash, versions and snapshots hold {{ $value | humanize1024 }}B: free space with cv trash --empty, cv purge or cv up --retention"

      - alert: HistoryNearLimit
        expr: 1.2 < cloudverge_history_quota_ratio <= 1.5
        for: 1m
        labels: {severity: warn}
        annotations:
          summary: "the history of space {{ $labels.space }} holds {{ $value | humanize }} times its quota, and above 1.5 it refuses new contents"

      - alert: HistoryRefusesContents
        expr: cloudverge_history_quota_ratio > 1.5
        labels: {severity: page}
        annotations:
          summary: "space {{ $labels.space }} refuses new contents because of its history: free space with cv trash --empty, cv purge or cv retention, or raise the quota"

      - alert: DamagedChunks
        expr: cloudverge_chunkserver_damaged_chunks > 0
        for: 10m
        labels: {severity: warn}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} damaged copies: check its disk"

      - alert: BackupTooOld
        expr: time() - cloudverge_backup_timestamp_seconds > 2 * 86400
        for: 1h
        labels: {severity: page}
        annotations:
          summary: "the newest backup of the metadata is more than two days old"

      # The metric is 0 without any complete backup, so this fires then, too.
      - alert: CompleteBackupTooOld
        expr: time() - cloudverge_complete_backup_timestamp_seconds > 2 * 86400
        for: 1h
        labels: {severity: page}
        annotations:
          summary: "there is no complete backup of the last two days: see cv offsite list on the server"

      - alert: RequestsFail
        expr: |
          sum by (job) (rate(cloudverge_requests_total{outcome="failed"}[5m]))
            / sum by (job) (rate(cloudverge_requests_total[5m])) > 0.05
        for: 5m
        labels: {severity: warn}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the requests to {{ $labels.job }} fail"

      - alert: CommitsSlow
        expr: |
          histogram_quantile(0.9, sum by (le) (rate(cloudverge_request_seconds_bucket{kind="BATCH"}[5m]))) > 1
        for: 10m
        labels: {severity: warn}
        annotations:
          summary: "saving is slow: a tenth of the commits takes more than {{ $value | humanizeDuration }}"

      - alert: CertificateExpires
        expr: 0 < cloudverge_certificate_expiry_timestamp_seconds < time() + 14 * 86400
        for: 1h
        labels: {severity: warn}
        annotations:
          summary: "the TLS certificate of {{ $labels.instance }} expires in less than 14 days"
