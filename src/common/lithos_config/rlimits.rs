//! Schema of the per-process resource limits in `rlimits` and `max-rlimits`. See getrlimit(2).

use nix::sys::resource::Resource;

use crate::config::keys::keys;
use crate::config::schema::YamlMappingKeyConstraint;
use crate::config::{ConfigKeyDefault, ConfigValueSchema};

const RLIMIT: ConfigValueSchema = ConfigValueSchema::Integer {
    min: -1,
    max: i64::MAX,
};
pub(super) const RLIMITS_BY_NAME: ConfigValueSchema =
    ConfigValueSchema::Map(YamlMappingKeyConstraint::Any, &RLIMIT);

/// The resources, with the names that Docker's `--ulimit` uses.
pub const RESOURCES: [(&str, Resource); 15] = [
    ("core", Resource::RLIMIT_CORE),
    ("cpu", Resource::RLIMIT_CPU),
    ("data", Resource::RLIMIT_DATA),
    ("fsize", Resource::RLIMIT_FSIZE),
    ("locks", Resource::RLIMIT_LOCKS),
    ("memlock", Resource::RLIMIT_MEMLOCK),
    ("msgqueue", Resource::RLIMIT_MSGQUEUE),
    ("nice", Resource::RLIMIT_NICE),
    ("nofile", Resource::RLIMIT_NOFILE),
    ("nproc", Resource::RLIMIT_NPROC),
    ("rss", Resource::RLIMIT_RSS),
    ("rtprio", Resource::RLIMIT_RTPRIO),
    ("rttime", Resource::RLIMIT_RTTIME),
    ("sigpending", Resource::RLIMIT_SIGPENDING),
    ("stack", Resource::RLIMIT_STACK),
];

keys! {
    /// One resource limit of a process.
    pub struct RlimitConfig {
        /// The limit that the kernel enforces. -1 is unlimited.
        soft: i64 as RLIMIT = ConfigKeyDefault::Required,
        /// The value up to which the process can raise `soft`. -1 is unlimited.
        hard: i64 as RLIMIT = ConfigKeyDefault::Required,
    }
}
