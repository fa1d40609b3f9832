//! Warns when `max-surge` could corrupt data in a persistent volume.

use crate::lithos::config::{Container, ProcessEntry, Volume};

/// Returns a warning if a rolling update would run two containers on the persistent volume of a
/// single-instance service.
///
/// Services with several instances get no warning, because they always have several writers.
pub fn two_on_one_directory(entry: &ProcessEntry, container: &Container) -> Option<String> {
    let volumes = container.volumes.values();
    let mut places = volumes.filter_map(|volume| match volume {
        Volume::Persistent(volume) => Some(&volume.path),
        _ => None,
    });
    let place = places
        .next()
        .filter(|_| entry.instances == 1 && entry.max_surge > 0)?;
    Some(format!(
        "max-surge: each rolling update starts a second container on {} while the first one is still writing \
         there; for a database, set max-surge: 0",
        place.display()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lithos::config::{parse, Processes};

    #[test]
    fn only_a_second_writer_is_worth_a_word() {
        for (entry, volume, says) in [
            ("max-surge: 1", "!Persistent /srv/db", true),
            ("max-surge: 0", "!Persistent /srv/db", false),
            ("max-surge: 1", "!Readonly /srv/db", false),
            ("max-surge: 1, instances: 2", "!Persistent /srv/db", false),
        ] {
            let text = format!("db: {{image: i, config: /c, {entry}}}");
            let processes: Processes = parse("p", text.as_bytes()).unwrap();
            let text = format!("executable: /bin/x\nvolumes: {{/data: {volume}}}");
            let container: Container = parse("c", text.as_bytes()).unwrap();
            let said = two_on_one_directory(&processes["db"], &container);
            assert_eq!(said.is_some(), says, "{entry} {volume}");
        }
    }
}
