services:
  web: { pre_start: [{ command: each, per_replica: true }] }
jobs:
  import:
    depends_on: [report]
    triggers: { manual: false, schedule: [{ cron: "@daily", concurrency: forbid, missed_fires: skip }, "0 1 * * 0"] }
