//! Edits the option files of cantal and verwalter, to move their listeners into the mesh or out of it.
//!
//! `--mesh` overrides `--host` and `--network`, so removing it restores the operator's settings.

use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use sys::fs::replace;

use super::LocalMesh;
use super::links::SavedEndpoints;
use crate::host::daemon_dirs::OPTIONS_FILE;

pub const CANTAL_OPTIONS_FILE: &str = "/etc/default/cantal";
pub const CANTAL_PORT: u16 = 22682;

/// An environment file with a line such as `CANTAL_OPTIONS="--host 0.0.0.0"`.
struct OptionFile {
    path: &'static str,
    before: String,
    words: Vec<String>,
    after: String,
}

impl OptionFile {
    fn read(path: &'static str, variable: &str) -> Result<OptionFile, String> {
        let text = std::fs::read_to_string(path).map_err(|e| format!("cannot read {path}: {e}"))?;
        OptionFile::parse(path, variable, &text).ok_or_else(|| {
            format!(
                "cannot edit {path}; write the options as one line {variable}=\"…\", without other quotes"
            )
        })
    }

    fn parse(path: &'static str, variable: &str, text: &str) -> Option<OptionFile> {
        let start = format!("\n{text}").rfind(&format!("\n{variable}="))? + variable.len() + 1;
        let (options, after) = text[start..].strip_prefix('"')?.split_once('"')?;
        (!options.contains(['\\', '\'', '$'])).then(|| OptionFile {
            path,
            before: text[..start].into(),
            words: options.split_whitespace().map(String::from).collect(),
            after: after.into(),
        })
    }

    /// Removes every use of `flag`, and returns the values.
    fn take(&mut self, flag: &str) -> Vec<String> {
        let (mut values, mut words) = (Vec::new(), std::mem::take(&mut self.words).into_iter());
        while let Some(word) = words.next() {
            match word.split_once('=') {
                Some((name, value)) if name == flag => values.push(value.into()),
                _ if word == flag => values.extend(words.next()),
                _ => self.words.push(word),
            }
        }
        values
    }

    fn set(&mut self, flag: &str, values: impl IntoIterator<Item = impl ToString>) {
        self.take(flag);
        self.words.extend(
            values
                .into_iter()
                .flat_map(|value| [flag.into(), value.to_string()]),
        );
    }

    fn text(&self) -> String {
        format!("{}\"{}\"{}", self.before, self.words.join(" "), self.after)
    }

    fn write(&self) -> Result<(), String> {
        std::fs::metadata(self.path)
            .and_then(|old| {
                replace(
                    self.path.as_ref(),
                    self.text().as_bytes(),
                    old.permissions().mode(),
                )
            })
            .map_err(|e| format!("cannot write {}: {e}; check the free space", self.path))
    }
}

fn read_files() -> Result<[OptionFile; 2], String> {
    Ok([
        OptionFile::read(CANTAL_OPTIONS_FILE, "CANTAL_OPTIONS")?,
        OptionFile::read(OPTIONS_FILE, "VERWALTER_OPTIONS")?,
    ])
}

/// Returns the values of cantal's `--network`.
pub fn cantal_networks() -> Vec<String> {
    read_files().map_or(Vec::new(), |[mut cantal, _]| cantal.take("--network"))
}

pub fn are_ports_closed() -> bool {
    read_files().is_ok_and(|[mut cantal, _]| !cantal.take("--mesh").is_empty())
}

/// Fails if the options of this node would break a live migration.
pub fn check_migratable() -> Result<(), String> {
    let [cantal, mut verwalter] = read_files()?;
    let host = verwalter.take("--host").pop().and_then(|host| host.parse().ok());
    if !host.is_some_and(|host: IpAddr| host.is_unspecified()) {
        return Err(format!(
            "verwalter must listen on all addresses during the migration; set --host 0.0.0.0 in {OPTIONS_FILE}, \
             and restart it"
        ));
    }
    for mut file in [cantal, verwalter] {
        for flag in [
            "--port",
            "-p",
            "--storage-dir",
            "--cantal",
            "--override-machine-id",
        ] {
            if !file.take(flag).is_empty() {
                return Err(format!(
                    "an encrypted cluster does not support {flag}; remove it from {}",
                    file.path
                ));
            }
        }
    }
    Ok(())
}

/// Writes the options for listening only in the mesh, or for listening as configured. The daemons need a restart.
pub fn write(mesh: &LocalMesh, is_closed: bool, storage: &Path) -> Result<(), String> {
    let [mut cantal, verwalter] = read_files()?;
    let saved = SavedEndpoints::load(storage);
    let seeds = Vec::from_iter(mesh.peers().filter_map(|peer| {
        if is_closed {
            return Some(peer.address.into());
        }
        let mut addresses = saved.candidates(peer).into_iter().map(|endpoint| endpoint.ip());
        addresses.find(|ip| cluster::subnet::IpSubnet::allow(&mesh.list.endpoint_networks, *ip))
    }));
    cantal.set("--join", seeds.iter().map(|ip| SocketAddr::new(*ip, CANTAL_PORT)));
    for mut file in [cantal, verwalter] {
        if seeds.iter().any(IpAddr::is_ipv6) {
            file.set("--host", ["::"]);
        }
        file.set("--mesh", is_closed.then_some(mesh.own.address));
        file.write()?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn editing_keeps_other_options_and_lines() {
        let text = "# X=\"old\"\nX=\"--join a --zone b --join=c\" # note\nY=1\n";
        let mut file = OptionFile::parse("", "X", text).unwrap();
        assert_eq!(file.text(), text);
        assert_eq!(file.take("--join"), ["a", "c"]);
        file.set("--mesh", ["d"]);
        assert_eq!(file.text(), "# X=\"old\"\nX=\"--zone b --mesh d\" # note\nY=1\n");
        for unsupported in ["", "X=", "X=\"a\"\nX=b", "X=\"--zone 'a  b'\"", "X=\"a"] {
            assert!(OptionFile::parse("", "X", unsupported).is_none(), "{unsupported}");
        }
    }
}
