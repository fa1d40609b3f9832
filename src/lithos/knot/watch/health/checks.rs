//! How a process shows that it is alive, as a value.

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use crate::lithos::config::container;

/// What to look at, and how.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Health {
    /// The sign of life.
    pub vital: Vital,
    /// Time between two looks, or the time in which the process has to speak.
    pub interval: Duration,
    /// It is ended after so many failures in a row.
    pub failures: u32,
}

/// What a process does that lives.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Vital {
    /// It accepts connections.
    Tcp {
        /// Where.
        address: SocketAddr,
        /// User and group of the process, inside.
        ids: (u32, u32),
        /// In which time.
        timeout: Duration,
    },
    /// It modifies a file.
    File {
        /// Path inside.
        path: PathBuf,
        /// At least once in this time.
        max_age: Duration,
    },
    /// It says `WATCHDOG=1`, see sd_notify(3).
    Watchdog,
}

impl Health {
    /// What the keys of a container file say; `address` of their port, `ids` of the process. Errors: not exactly
    /// one sign.
    pub fn of(
        keys: &container::Health,
        address: Option<SocketAddr>,
        ids: (u32, u32),
    ) -> Result<Health, String> {
        let seconds = |n: u32| Duration::from_secs(n.into());
        let vital = match (address, &keys.file, keys.watchdog) {
            (Some(address), None, false) => Vital::Tcp {
                address,
                ids,
                timeout: seconds(keys.timeout),
            },
            (None, Some(path), false) => Vital::File {
                path: path.clone(),
                max_age: seconds(keys.max_age),
            },
            (None, None, true) => Vital::Watchdog,
            _ => return Err("health: needs exactly one of tcp, file and watchdog".into()),
        };
        Ok(Health {
            vital,
            interval: seconds(keys.interval),
            failures: keys.failures,
        })
    }

    /// What is wrong with a process without the sign.
    pub fn complaint(&self) -> String {
        match &self.vital {
            Vital::Tcp { address, .. } => format!("cannot connect to {address}"),
            Vital::File { path, max_age } => format!("{} was not modified for {max_age:?}", path.display()),
            Vital::Watchdog => format!("no WATCHDOG=1 received for {:?}", self.interval),
        }
    }
}

impl fmt::Display for Health {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.vital {
            Vital::Tcp { address, timeout, .. } => write!(f, "tcp={address} timeout={timeout:?}")?,
            Vital::File { path, max_age } => write!(f, "file={} max-age={max_age:?}", path.display())?,
            Vital::Watchdog => f.write_str("watchdog")?,
        }
        write!(f, " interval={:?} failures={}", self.interval, self.failures)
    }
}
