//! Schema of `processes/SANDBOX.yaml`, which selects the images to run, their instance counts and their
//! template variables.

use std::collections::BTreeMap;
use std::net::IpAddr;

use crate::config::ConfigValueSchema;
use crate::config::keys::keys;

use super::{LithosConfigFileKind, POSITIVE_LIMIT};

/// Schema for a number of instances.
const COUNT: ConfigValueSchema = ConfigValueSchema::Integer { min: 0, max: 100_000 };
const DRAIN_SECONDS: ConfigValueSchema = ConfigValueSchema::Integer { min: 0, max: 3600 };

keys! {
    /// Whether an entry is a supervised daemon, a one-off command for `lithos cmd`, or a job that runs once.
    pub enum ConfiguredProcessKind = Daemon | Command | Job;
}

keys! {
    /// The additional readiness conditions of a release that has yet to prove itself.
    #[derive(Default, Eq)]
    pub struct StartCheckConfig {
        /// Counts `ready.timeout` only while the service responds and fails its check. Until then, it stays `starting`.
        await_response: bool = false,
        /// With `await-response`, a failed `ready` check never counts as a response.
        await_success: bool = false,
        /// The service's port. While nothing listens on it, a failed `ready.command` is not a response.
        port: Option<u16>,
        /// Pages that must work on `port` after the `ready` check has passed, each as `HOST` or `HOST/PATH`.
        urls: Vec<String>,
        /// The `urls` that had a 2xx status before the release. Status 403 and 404 fail their check too.
        served_urls: Vec<String>,
        /// Lets the `urls` pass with any status, except for a proxy's 502 and 504.
        any_status: bool = false,
    }
}

keys! {
    /// The times at which a job runs.
    #[derive(Eq)]
    pub struct JobTimerConfig {
        /// A time such as `03:30` or `sun 03:30`, an interval such as `every 10m`, or a cron expression.
        schedule: String,
        /// A POSIX rule such as `CET-1CEST,M3.5.0,M10.5.0/3`. The default is UTC.
        time_zone: Option<String>,
        /// A Unix time in seconds. One run replaces all those that were missed after this time.
        since: u64 as POSITIVE_LIMIT,
        /// Seconds after which a run is stopped.
        timeout: Option<u32>,
    }
}

keys! {
    /// An entry in the processes file, which selects a container to run.
    #[implement(Default)]
    pub struct ConfiguredProcess {
        /// Image name, relative to `image-dir`. An image is a directory or, with `image-files`, a file.
        image: String,
        /// Absolute path of the container file inside the image.
        config: String,
        /// A `Daemon` is supervised and restarted. A `Command` is run with `lithos cmd`. A `Job` runs once when its entry appears or changes.
        #[key(always_written())]
        kind: ConfiguredProcessKind,
        /// Any text. Changing it replaces the instances of a daemon and runs a job again.
        revision: Option<String>,
        /// Like `revision`, but the new instances start without the files of `keep-files`.
        recreation: Option<String>,
        /// Runs a job on a schedule, instead of when its entry appears or changes.
        timer: Option<JobTimerConfig>,
        /// Name of the release, for metrics and logs. Changing this key replaces no instance.
        release: Option<String>,
        /// Number of instances (replicas) to run.
        instances: u32 as COUNT = 1,
        /// Daemons of this file that must be ready before this entry starts. If they stop together with this entry, they stop after it.
        after: Vec<String>,
        /// Values for the template variables of the container file.
        variables: BTreeMap<String, String>,
        /// IP addresses of the instances in a `bridged-network`. A command takes the first one that no other command is using.
        ip_addresses: Vec<IpAddr>,
        /// Number of extra instances that a rolling update may start. In a `bridged-network`, each needs an IP address too.
        max_surge: u32 as COUNT = 0,
        /// Keep the extra instances of a rolling update in place of old ones, so that each instance starts only once. The
        /// instance numbers then change with each update.
        keep_surge: bool = false,
        /// Number of instances that a rolling update may stop at a time. If this and `max-surge` are both 0, all instances are
        /// replaced at once.
        max_unavailable: u32 as COUNT = 0,
        /// Secret namespaces allowed in addition to the sandbox's `secrets-namespaces`.
        extra_secrets_namespaces: Vec<String>,
        /// Environment variables that replace those of the container file. The sandbox must set `allow-environ`.
        environ: BTreeMap<String, String>,
        /// Like `environ`, with encrypted secrets as values.
        secret_environ: BTreeMap<String, String>,
        /// Encrypted secrets that the container file can use as `@{secret:ID}`, by ID. The sandbox must set `allow-environ`.
        secret_variables: BTreeMap<String, String>,
        /// Hard memory limit, in bytes. It can only lower the limits of the container file and the sandbox.
        memory_limit: Option<u64> as POSITIVE_LIMIT,
        /// Seconds for which a stopping daemon keeps running before it gets the stop signal, so that a load balancer can remove it.
        drain_timeout: Option<u32> as DRAIN_SECONDS,
        /// Keeps a daemon's writable root and `!Image` volumes until its image or settings change. A new `revision` keeps them.
        /// A new `!Persistent` volume receives the files at its mount point. Changing this key replaces no instance.
        keep_files: bool = false,
        /// Restarts an instance that stays `unhealthy` under `health.keep-running`. Changing this key replaces no instance.
        restart_unhealthy: bool = false,
        /// Extends the readiness check of the instances that start from now on. Changing this key replaces no instance.
        start_check: Option<StartCheckConfig>,
        /// If `false`, an instance that exits with code 0 by itself runs again only when it changes, even after a reboot. Changing this key replaces no instance.
        restart_on_success: bool = true,
    }
}

/// A parsed processes file, which lists the daemons and commands of one application by name.
pub type ProcessesFileConfig = BTreeMap<String, ConfiguredProcess>;

impl LithosConfigFileKind for ProcessesFileConfig {
    const REMOVED_KEYS: &'static [&'static [&'static str]] = super::migrate::REMOVED_PROCESSES_KEYS;
}
