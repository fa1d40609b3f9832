//! Parses the URL of off-site storage, and collects its credentials on the workstation.

use std::collections::{BTreeMap, BTreeSet};

use verwalter_node::backups::settings::{OFF_SITE, OffSiteLocation, OffSiteStorage};
use verwalter_node::cluster_backup::node_files::ClusterBackupSetup;

use super::hidden_input::read_hidden;
use crate::on_node::prepare::run;
use crate::transport::ssh_settings;

/// The port of a URL that has none, until the user's SSH configuration has been read.
const UNSPECIFIED_PORT: u16 = 0;
/// restic reads the region from this environment variable.
const REGION_VARIABLE: &str = "AWS_DEFAULT_REGION";

/// Off-site storage with everything that a node needs to connect.
#[derive(Clone)]
pub struct OffSiteAccess {
    pub url: String,
    location: OffSiteLocation,
    private_key: Option<String>,
    host_keys: Vec<String>,
}

impl OffSiteAccess {
    /// The error omits the URL, which may have a password.
    pub fn parse(url: &str) -> Result<OffSiteAccess, String> {
        let location = parse_location(url).ok_or(
            "expected s3:HOST/BUCKET[/DIR], sftp:USER@HOST:DIR or sftp://USER@HOST:PORT/DIR; the credentials are read \
             from standard input",
        )?;
        Ok(OffSiteAccess {
            url: url.into(),
            location,
            private_key: None,
            host_keys: Vec::new(),
        })
    }

    pub fn set_region(&mut self, region: &str) -> Result<(), String> {
        match &mut self.location {
            OffSiteLocation::S3 { environment, .. } if is_plain(region, "") => {
                environment.insert(REGION_VARIABLE.into(), region.into());
                Ok(())
            }
            OffSiteLocation::S3 { .. } => Err("expected a name such as eu-central-1".into()),
            OffSiteLocation::Sftp { .. } => Err("only S3 storage has a region".into()),
        }
    }

    pub fn read_credentials(&mut self) -> Result<(), String> {
        match &mut self.location {
            OffSiteLocation::S3 { environment, .. } => {
                for (name, label) in [
                    ("AWS_ACCESS_KEY_ID", "Access key ID"),
                    ("AWS_SECRET_ACCESS_KEY", "Secret access key"),
                ] {
                    let line = read_hidden(label, |_| true);
                    if line.split_whitespace().count() != 1 {
                        return Err("expected the access key ID and the secret access key on standard input, one per line".into());
                    }
                    environment.insert(name.into(), line.trim().into());
                }
            }
            OffSiteLocation::Sftp { host, port, .. } => {
                self.host_keys = resolve_host(host, port)?;
                let key = read_hidden("Private SSH key", |text| {
                    !text.starts_with("-----BEGIN ") || text.contains("-----END ")
                });
                if key.matches("PRIVATE KEY-----").count() != 2 {
                    return Err("expected the storage's private SSH key on standard input; use a key without a passphrase".into());
                }
                self.private_key = Some(key.trim().replace('\r', "") + "\n");
            }
        }
        Ok(())
    }

    /// Returns whether `setup` uses this storage, with any credentials.
    pub fn is_used_by(&self, setup: &ClusterBackupSetup) -> bool {
        setup
            .settings
            .off_site
            .as_ref()
            .is_some_and(|storage| match (&storage.location, &self.location) {
                (OffSiteLocation::S3 { url, .. }, OffSiteLocation::S3 { url: own, .. }) => url == own,
                (location, own) => location == own,
            })
    }

    pub fn add_to(&self, setup: &mut ClusterBackupSetup, is_read_only: bool) {
        if !self.is_used_by(setup) {
            setup.remove_off_site_storage();
        }
        let mut location = self.location.clone();
        // New credentials for the same storage keep its region.
        if let (OffSiteLocation::S3 { environment, .. }, Some(OffSiteLocation::S3 { environment: old, .. })) = (
            &mut location,
            setup.settings.off_site.take().map(|storage| storage.location),
        ) {
            for (name, value) in old {
                environment.entry(name).or_insert(value);
            }
        }
        setup.settings.off_site = Some(OffSiteStorage {
            location,
            is_read_only,
        });
        setup.off_site_key.clone_from(&self.private_key);
        setup.host_keys.insert(OFF_SITE.into(), self.host_keys.clone());
    }
}

/// The values become words of the `ssh` command that restic runs.
fn is_plain(text: &str, punctuation: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c) || punctuation.contains(c);
    !text.is_empty() && !text.starts_with('-') && text.chars().all(is_allowed)
}

/// Accepts restic's notation, in which an absolute path follows `sftp://HOST` with two slashes.
fn parse_location(url: &str) -> Option<OffSiteLocation> {
    let url = url.trim_end_matches('/');
    if let Some(rest) = url.strip_prefix("s3:") {
        let rest = rest
            .strip_prefix("https://")
            .or(rest.strip_prefix("http://"))
            .unwrap_or(rest);
        let (host, path) = rest.split_once('/')?;
        let location = OffSiteLocation::S3 {
            url: url.into(),
            environment: BTreeMap::new(),
        };
        return (is_plain(host, ":[]") && is_plain(path, "/") && !path.starts_with('/')).then_some(location);
    }
    let (authority, path) = match url.strip_prefix("sftp://") {
        Some(rest) => rest.split_once('/')?,
        None => url.strip_prefix("sftp:")?.split_once(':')?,
    };
    let (user, address) = authority.split_once('@')?;
    let (host, port) = match address.rsplit_once(':').filter(|_| !address.ends_with(']')) {
        Some((host, port)) => (host, port.parse().ok()?),
        None => (address, UNSPECIFIED_PORT),
    };
    let host = host.trim_matches(['[', ']']);
    (is_plain(user, "") && is_plain(host, ":") && is_plain(path, "/")).then(|| OffSiteLocation::Sftp {
        user: user.into(),
        host: host.into(),
        port,
        path: path.into(),
    })
}

/// Applies the user's SSH configuration to `host` and `port`, and returns the host keys that the user trusts.
fn resolve_host(host: &mut String, port: &mut u16) -> Result<Vec<String>, String> {
    let port_option = (*port != UNSPECIFIED_PORT).then(|| format!("-p{port}"));
    let settings = run("ssh", port_option.as_deref().into_iter().chain(["-G", host]))?;
    let setting = |name: &str| ssh_settings::value(&settings, name);
    *host = setting("hostname")
        .filter(|name| is_plain(name, ":"))
        .unwrap_or(host)
        .into();
    *port = setting("port").and_then(|text| text.parse().ok()).unwrap_or(22);
    let name = match setting("hostkeyalias") {
        Some(alias) => alias.into(),
        None if *port == 22 => host.clone(),
        None => format!("[{host}]:{port}"),
    };
    let files = ["userknownhostsfile", "globalknownhostsfile"]
        .into_iter()
        .filter_map(setting)
        .flat_map(str::split_whitespace);
    let keys = trusted_keys(&String::from_iter(
        files.flat_map(|file| run("ssh-keygen", ["-F", &name, "-f", file])),
    ));
    if keys.is_empty() {
        return Err(format!(
            "your known_hosts has no key for {name}; connect once with `sftp -P {port} {host}` and verify its fingerprint"
        ));
    }
    Ok(keys)
}

fn trusted_keys(known_hosts: &str) -> Vec<String> {
    let (mut keys, mut revoked) = (BTreeSet::new(), BTreeSet::new());
    for line in known_hosts.lines() {
        match Vec::from_iter(line.split_whitespace())[..] {
            ["@revoked", _, kind, key, ..] => revoked.insert(format!("{kind} {key}")),
            [_, kind, key, ..] if !line.starts_with(['#', '@']) => keys.insert(format!("{kind} {key}")),
            _ => continue,
        };
    }
    keys.difference(&revoked).cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_follow_restic_and_have_no_credentials() {
        for (url, host, port, path) in [
            ("sftp:u@box:a/b/", "box", 0, "a/b"),
            ("sftp://u@[::1]:23//srv", "::1", 23, "/srv"),
        ] {
            let expected = OffSiteLocation::Sftp {
                user: "u".into(),
                host: host.into(),
                port,
                path: path.into(),
            };
            assert_eq!(parse_location(url), Some(expected));
        }
        assert!(parse_location("s3:http://host:9000/bucket/dir").is_some());
        for url in [
            "s3:host",
            "s3://bucket/dir",
            "s3:https://id:key@host/b",
            "sftp:box:a",
            "sftp://u:pw@box/a",
            "sftp:u@a b:c",
            "/srv",
        ] {
            assert_eq!(parse_location(url), None, "{url}");
        }
    }

    #[test]
    fn the_region_stays_for_as_long_as_the_storage() {
        let mut setup = ClusterBackupSetup::default();
        let mut has_region = |url, region: Option<&str>| {
            let mut access = OffSiteAccess::parse(url).unwrap();
            region
                .into_iter()
                .for_each(|region| access.set_region(region).unwrap());
            access.add_to(&mut setup, false);
            serde_json::json!(setup)
                .to_string()
                .contains(r#""AWS_DEFAULT_REGION":"auto""#)
        };
        assert!(has_region("s3:host/bucket", Some("auto")));
        assert!(has_region("s3:host/bucket", None));
        assert!(!has_region("s3:host/other", None));
    }

    #[test]
    fn revoked_host_keys_are_not_pinned() {
        assert_eq!(
            trusted_keys(
                "# Host box found\nbox rsa A\nbox rsa B note\n@revoked * rsa A\n@cert-authority * rsa C\n"
            ),
            ["rsa B"]
        );
    }
}
