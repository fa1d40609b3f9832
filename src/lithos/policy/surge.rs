//! Warns when the `max-surge` setting could corrupt data in a persistent volume, by running an extra instance
//! during a rolling update.

use crate::config::{ConfiguredProcess, LithosContainerConfig, LithosVolumeConfig};

/// Returns a warning if a rolling update would run two containers on the persistent volume of a
/// single-instance service.
///
/// Services with several instances get no warning, because they always have several writers.
pub fn concurrent_writer_warning(
    entry: &ConfiguredProcess,
    container: &LithosContainerConfig,
) -> Option<String> {
    let volumes = container.volumes.values();
    let mut paths = volumes.filter_map(|volume| match volume {
        LithosVolumeConfig::Persistent(volume) if !volume.read_only => Some(&volume.path),
        _ => None,
    });
    let path = paths
        .next()
        .filter(|_| entry.instances == 1 && entry.max_surge > 0)?;
    Some(format!(
        "max-surge: each rolling update starts a second container on {} while the first one is still writing \
         there; for a database, set max-surge: 0",
        path.display()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{ProcessesFileConfig, parse};

    #[test]
    fn warns_only_when_surge_adds_a_second_writer() {
        for (entry, volume, expect_warning) in [
            ("max-surge: 1", "!Persistent /srv/db", true),
            ("max-surge: 0", "!Persistent /srv/db", false),
            ("max-surge: 1", "!Readonly /srv/db", false),
            ("max-surge: 1, instances: 2", "!Persistent /srv/db", false),
        ] {
            let text = format!("db: {{image: i, config: /c, {entry}}}");
            let processes: ProcessesFileConfig = parse("p", text.as_bytes()).unwrap();
            let text = format!("executable: /bin/x\nvolumes: {{/data: {volume}}}");
            let container: LithosContainerConfig = parse("c", text.as_bytes()).unwrap();
            let warning = concurrent_writer_warning(&processes["db"], &container);
            assert_eq!(warning.is_some(), expect_warning, "{entry} {volume}");
        }
    }
}
