//! Loads the settings for exporting metrics to carbon (Graphite) servers. Each `*.carbon.yaml` file in the
//! configuration directory defines one destination server.

use std::path::{Path, PathBuf};

use common::config::keys::{HasConfigSchema, keys};
use common::config::schema::ConfigValueSchema;

const PORT_RANGE: ConfigValueSchema = ConfigValueSchema::Integer { min: 1, max: 65535 };
const INTERVAL_RANGE_SECS: ConfigValueSchema = ConfigValueSchema::Integer { min: 1, max: 86400 };

keys! {
    /// Settings for exporting metrics to a carbon (Graphite) server.
    pub struct CarbonConfig {
        /// IP address or host name of the carbon server.
        host: String,
        /// Carbon protocol to use.
        protocol: CarbonProtocol,
        /// Port of the server. The default is 2003 for `plaintext` and 2004 for `pickle`.
        port: Option<u16> as PORT_RANGE,
        /// Interval between exports, in seconds. Graphite keeps one value per minute by default.
        interval: u64 as INTERVAL_RANGE_SECS = 60,
        /// Export the CPU, memory, disk and network metrics of the host.
        enable_machine_metrics: bool = true,
        /// Export totals for each cgroup.
        enable_cgroup_stats: bool,
        /// Export the metrics of each application and service, under `apps.`.
        enable_application_metrics: bool,
        /// Export only the enabled metrics that match one of these patterns, such as `machine.cpu.*`. `*` matches any text.
        only: Vec<String>,
    }
}

keys! {
    /// Wire protocol of the carbon server.
    pub enum CarbonProtocol = plaintext | pickle;
}

impl CarbonConfig {
    /// Returns true if the metric `name` should be exported. This is the case if the name matches one of the
    /// patterns in the `only` setting, or if that setting is empty.
    pub fn includes_metric(&self, name: &str) -> bool {
        let pattern_matches = |pattern: &String| {
            let Some((pattern, suffix)) = pattern.rsplit_once('*') else {
                return pattern == name;
            };
            let mut parts = pattern.split('*');
            let rest = parts.next().and_then(|prefix| name.strip_prefix(prefix));
            let rest = parts.fold(rest, |rest, part| Some(rest?.split_once(part)?.1));
            rest.is_some_and(|rest| rest.ends_with(suffix))
        };
        self.only.is_empty() || self.only.iter().any(pattern_matches)
    }

    /// Returns the configured port, or the default port of the protocol.
    pub fn port(&self) -> u16 {
        self.port.unwrap_or(match self.protocol {
            CarbonProtocol::plaintext => 2003,
            CarbonProtocol::pickle => 2004,
        })
    }
}

/// The path of a carbon configuration file, with its parsed settings or an error message.
pub type LoadedCarbonConfig = (PathBuf, Result<CarbonConfig, String>);

/// Loads all carbon configuration files in `dir`, sorted by name. Returns an empty list if the directory does
/// not exist, and fails if it cannot be read.
pub fn load(dir: &Path) -> Result<Vec<LoadedCarbonConfig>, String> {
    let entries = match std::fs::read_dir(dir) {
        Ok(entries) => entries,
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(e) => {
            return Err(format!(
                "cannot read {}: {e}; check that it is a directory that the agent can read",
                dir.display()
            ));
        }
    };
    let mut files: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).collect();
    files.retain(|path| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        !name.starts_with(['.', '#']) && (name.ends_with(".carbon.yaml") || name.ends_with(".carbon.yml"))
    });
    files.sort();
    let read = |file: PathBuf| {
        let config = common::config::load(&file, &CarbonConfig::KIND).map_err(|e| e.first_line());
        (file, config)
    };
    Ok(files.into_iter().map(read).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loads_each_file_independently_of_invalid_files() {
        let dir = sys::fs::LockedTempDir::new(&std::env::temp_dir(), "carbon").unwrap();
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
        let valid: Vec<_> = all
            .iter()
            .filter_map(|(_, config)| config.as_ref().ok())
            .collect();
        let values: Vec<_> = valid.iter().map(|c| (&*c.host, c.port(), c.interval)).collect();
        assert_eq!(
            values,
            [
                ("carbon.example", 2013, 60),
                ("10.1.0.8", 2004, 60),
                ("10.1.0.9", 2003, 30)
            ]
        );
        assert!(valid[2].enable_cgroup_stats && valid[2].enable_machine_metrics);
        assert!(!valid[0].enable_cgroup_stats);
        let errors: Vec<_> = all
            .iter()
            .filter_map(|(_, config)| config.as_ref().err())
            .collect();
        assert_eq!(errors.len(), 4, "{errors:?}");
        assert!(errors[1].contains("d.carbon.yaml:2"), "{errors:?}");
        assert_eq!(load(&dir.path().join("nowhere")), Ok(vec![]));
    }
}
