//! The sandbox key `application.backup`.

use crate::config::keys::keys;
use crate::config::ConfigValueSchema;

const MINUTE_MS: i64 = 60_000;
const MODE: ConfigValueSchema = ConfigValueSchema::Choice(&["on", "off"]);
const INTERVAL: ConfigValueSchema = ConfigValueSchema::Duration {
    min: MINUTE_MS,
    max: 7 * 24 * 60 * MINUTE_MS,
};
const PAUSE: ConfigValueSchema = ConfigValueSchema::Duration {
    min: 1,
    max: 10 * MINUTE_MS,
};
const COUNT: ConfigValueSchema = ConfigValueSchema::Integer { min: 0, max: 1000 };

keys! {
    /// The backups of an application's volumes.
    #[derive(Default)]
    #[scalar(mode)]
    pub struct BackupConfig {
        /// `off` takes no further backups, and keeps the existing ones.
        mode: String as MODE = "on",
        /// Interval between backups. The default is one hour.
        every: Option<u64> as INTERVAL,
        /// Longest time for which a snapshot may freeze the services. The default is 5 seconds.
        max_pause: Option<u64> as PAUSE,
        /// Numbers of backups to keep.
        keep: Option<BackupRetentionConfig>,
    }
}

keys! {
    /// The numbers of backups to keep.
    pub struct BackupRetentionConfig {
        /// Number of hours whose last backup is kept.
        hourly: u32 as COUNT = 6,
        /// Number of days whose last backup is kept.
        daily: u32 as COUNT = 7,
        /// Number of weeks whose last backup is kept.
        weekly: u32 as COUNT = 4,
        /// Number of backups from before release jobs.
        before_jobs: u32 as COUNT = 3,
    }
}

impl BackupConfig {
    pub fn is_off(&self) -> bool {
        self.mode == "off"
    }

    pub fn interval(&self) -> std::time::Duration {
        std::time::Duration::from_millis(self.every.unwrap_or(60 * MINUTE_MS as u64))
    }

    pub fn retention(&self) -> BackupRetentionConfig {
        self.keep.clone().unwrap_or(BackupRetentionConfig {
            hourly: 6,
            daily: 7,
            weekly: 4,
            before_jobs: 3,
        })
    }
}
