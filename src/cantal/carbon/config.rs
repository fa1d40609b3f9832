//! Loads the carbon destinations. Each `*.carbon.yaml` file in the configuration directory defines one
//! destination.

use std::path::{Path, PathBuf};

use crate::config::keys::{keys, Typed};
use crate::config::schema::Kind;

const PORT: Kind = Kind::Integer { min: 1, max: 65535 };
const SECONDS: Kind = Kind::Integer { min: 1, max: 86400 };

keys! {
    /// Settings for exporting metrics to a carbon (Graphite) server.
    pub struct Config {
        /// IP address or host name of the carbon server.
        host: String,
        /// Carbon protocol to use.
        protocol: Protocol,
        /// Port of the server. The default is 2003 for `plaintext` and 2004 for `pickle`.
        port: Option<u16> as PORT,
        /// Interval between exports, in seconds.
        interval: u64 as SECONDS = 10,
        /// Export the CPU, memory, disk and network metrics of the host.
        enable_machine_metrics: bool = true,
        /// Export totals for each cgroup.
        enable_cgroup_stats: bool,
        /// Export the metrics of applications that run outside of cgroups.
        enable_application_metrics: bool,
        /// Export only the enabled metrics that match one of these patterns, such as `machine.cpu.*`. `*` matches any text.
        only: Vec<String>,
    }
}

keys! {
    /// Wire protocol of the carbon server.
    pub enum Protocol = plaintext | pickle;
}

impl Config {
    /// Returns true if the metric `name` matches one of the `only` patterns, or if there are no patterns.
    pub fn wants(&self, name: &str) -> bool {
        let fits = |pattern: &String| {
            let Some((pattern, end)) = pattern.rsplit_once('*') else {
                return pattern == name;
            };
            let mut parts = pattern.split('*');
            let rest = parts.next().and_then(|begin| name.strip_prefix(begin));
            let rest = parts.fold(rest, |rest, part| Some(rest?.split_once(part)?.1));
            rest.is_some_and(|rest| rest.ends_with(end))
        };
        self.only.is_empty() || self.only.iter().any(fits)
    }

    /// Returns the configured port, or the default port of the protocol.
    pub fn port(&self) -> u16 {
        self.port.unwrap_or(match self.protocol {
            Protocol::plaintext => 2003,
            Protocol::pickle => 2004,
        })
    }
}

/// The path of a carbon configuration file, with its parsed settings or an error message.
pub type Entry = (PathBuf, Result<Config, String>);

/// Loads all carbon configuration files in `dir`, sorted by name. Returns an empty list if the directory does
/// not exist, and fails if it cannot be read.
pub fn load(folder: &Path) -> Result<Vec<Entry>, String> {
    let entries = match std::fs::read_dir(folder) {
        Ok(entries) => entries,
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(e) => {
            return Err(format!(
                "cannot read {}: {e}; check that it is a directory that the agent can read",
                folder.display()
            ))
        }
    };
    let mut files: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).collect();
    files.retain(|path| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        !name.starts_with(['.', '#']) && (name.ends_with(".carbon.yaml") || name.ends_with(".carbon.yml"))
    });
    files.sort();
    let read = |file: PathBuf| {
        let config = crate::config::load(&file, &Config::KIND).map_err(|e| e.in_short());
        (file, config)
    };
    Ok(files.into_iter().map(read).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_file_is_a_destination_and_a_wrong_one_stops_no_other() {
        let dir = crate::sys::fs::Scratch::new(&std::env::temp_dir(), "carbon").unwrap();
        let write = |name: &str, text: &str| std::fs::write(dir.path().join(name), text).unwrap();
        write(
            "graphite.carbon.yaml",
            "host: 10.1.0.9\ninterval: 30\nenable-cgroup-stats: true\n",
        );
        write("b.carbon.yaml", "\u{feff}host: carbon.example\r\nport: 2013\r\n");
        write("c2.carbon.yml", "host: 10.1.0.8\nprotocol: pickle\n");
        write("README", "not one");
        write(".graphite.carbon.yaml", "nonsense");
        for (name, text) in [
            ("c.carbon.yaml", "interval: 5"),
            ("d.carbon.yaml", "host: x\ninterval: 0"),
            ("e.carbon.yaml", "host: x\nportt: 1"),
            ("f.carbon.yaml", "host: x\nprotocol: udp"),
        ] {
            write(name, text);
        }
        let all = load(dir.path()).unwrap();
        let known: Vec<_> = all
            .iter()
            .filter_map(|(_, config)| config.as_ref().ok())
            .collect();
        let values: Vec<_> = known.iter().map(|c| (&*c.host, c.port(), c.interval)).collect();
        assert_eq!(
            values,
            [
                ("carbon.example", 2013, 10),
                ("10.1.0.8", 2004, 10),
                ("10.1.0.9", 2003, 30)
            ]
        );
        assert!(known[2].enable_cgroup_stats && known[2].enable_machine_metrics);
        assert!(!known[0].enable_cgroup_stats);
        let wrong: Vec<_> = all
            .iter()
            .filter_map(|(_, config)| config.as_ref().err())
            .collect();
        assert_eq!(wrong.len(), 4, "{wrong:?}");
        assert!(wrong[1].contains("d.carbon.yaml:2"), "{wrong:?}");
        assert_eq!(load(&dir.path().join("nowhere")), Ok(vec![]));
    }
}
