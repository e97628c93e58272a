# SPDX-License-Identifier: Apache-2.0
# Prometheus rules for the metrics of `hocket top --textfile`. See monitoring.md.
groups:
  - name: hocket
    interval: 2s
    rules:
      # The host of a lost rank never hears that the others have recovered. So only the hosts that
      # know of most recoveries count.
      - record: job_id:hocket_job_state:current
        expr: >
          max by (job_id, job_name, state) (
            hocket_job_state == 1 and on (instance, job_id) (
              hocket_job_recoveries_total
                == on (job_id) group_left max by (job_id) (hocket_job_recoveries_total)))

      - alert: HocketJobFailed
        expr: job_id:hocket_job_state:current{state="failed"}
        for: 15s # in which it may recover
        annotations:
          summary: "{{ $labels.job_name }} has failed: see `hocket why {{ $labels.job_id }}`."

      # A late rank that computes or writes does not stall the job, until others wait for 10 min.
      - alert: HocketJobHangs
        expr: >
          max by (job_id, job_name) (
            job_id:hocket_job_state:current{state="stalled"} or hocket_rank_wait_seconds > 600
            or (hocket_job_state{state="starting"} == 1
              and on (instance, job_id) time() - hocket_job_start_time_seconds > 600))
        for: 20s
        annotations:
          summary: "{{ $labels.job_name }} hangs: see `hocket why {{ $labels.job_id }}`."

      - alert: HocketHostLost
        expr: >
          max by (job_id, job_name) (
            hocket_job_ranks_expected - hocket_job_ranks_present and hocket_job_ranks_present > 0
          ) > 0
        for: 15s
        annotations:
          summary: "{{ $labels.job_name }} has lost {{ $value }} of its ranks."

      # In three quarters of the last 20 s, unless that was one long wait, as for an evaluation on
      # rank 0. A job with longer steps needs half of the last 30 min.
      - alert: HocketStraggler
        expr: >
          max by (job_id, job_name, rank, host) (
            sum_over_time(hocket_rank_straggler[20s:1s]) >= 15
              unless on (job_id) max_over_time(hocket_rank_wait_seconds[30s]) > 5
            or sum_over_time(hocket_rank_straggler[30m:30s]) >= 30)
        annotations:
          summary: >-
            {{ $labels.job_name }} waits for rank {{ $labels.rank }} on {{ $labels.host }}:
            see `hocket report {{ $labels.job_id }}`.

      # A link counts as lossy only while it carries data, so this bridges the pauses.
      - alert: HocketLossyLink
        expr: >
          max by (job_id, job_name) (
            count_over_time(hocket_job_link_fault{fault="lossy"}[20s:1s]) >= 8)
        annotations:
          summary: "{{ $labels.job_name }} loses packets: see `hocket why {{ $labels.job_id }}`."

      - alert: HocketMetricsStale
        expr: time() - node_textfile_mtime_seconds{file=~".*hocket.*"} > 60
        annotations:
          summary: "`hocket top --textfile` has stopped on {{ $labels.instance }}."
