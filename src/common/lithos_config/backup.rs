//! The sandbox key `application.backup`.

use crate::config::ConfigValueSchema;
use crate::config::keys::keys;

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
const PERIOD: ConfigValueSchema = ConfigValueSchema::Duration {
    min: 0,
    max: 30 * 24 * 60 * MINUTE_MS,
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
        /// Interval between the backups that go off-site, besides manual ones. By default, all backups do.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        off_site_every: Option<u64> as INTERVAL,
        /// `off` does not store PostgreSQL's log between the backups, which `restore --at` needs. The default is `on`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        log: Option<String> as MODE,
        /// Longest time for which a snapshot may freeze the services. The default is 5 seconds.
        max_pause: Option<u64> as PAUSE,
        /// Numbers of backups to keep.
        keep: Option<BackupRetentionConfig>,
    }
}

keys! {
    /// The numbers of backups to keep.
    #[implement(Default)]
    pub struct BackupRetentionConfig {
        /// Period from which every backup is kept. The default is 48 hours.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        recent: Option<u64> as PERIOD,
        /// Number of hours whose last backup is kept.
        hourly: u32 as COUNT = 6,
        /// Number of days whose last backup is kept.
        daily: u32 as COUNT = 7,
        /// Number of weeks whose last backup is kept.
        weekly: u32 as COUNT = 4,
        /// Number of backups from before releases that are kept after `recent`.
        before_jobs: u32 as COUNT = 3,
    }
}

impl BackupRetentionConfig {
    pub fn recent_period(&self) -> std::time::Duration {
        std::time::Duration::from_millis(self.recent.unwrap_or(48 * 60 * MINUTE_MS as u64))
    }
}

impl BackupConfig {
    pub fn is_off(&self) -> bool {
        self.mode == "off"
    }

    pub fn stores_log(&self) -> bool {
        self.log.as_deref() != Some("off")
    }

    pub fn interval(&self) -> std::time::Duration {
        std::time::Duration::from_millis(self.every.unwrap_or(60 * MINUTE_MS as u64))
    }

    pub fn off_site_interval(&self) -> std::time::Duration {
        std::time::Duration::from_millis(self.off_site_every.unwrap_or(0)).max(self.interval())
    }

    pub fn retention(&self) -> BackupRetentionConfig {
        self.keep.clone().unwrap_or_default()
    }
}
