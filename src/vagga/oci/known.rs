//! Reads the host's registry configuration: the registries.conf(5) of Podman, Skopeo and Buildah, and the
//! files of the Docker client and daemon. As a result, image names without a host resolve as they do in those
//! tools, and mirrors are tried first.

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use serde_derive::Deserialize;

use super::credentials;
use super::login::{logins, variable};
use super::name::{names_host, Name, OWN};
use super::toml::{self, Table};
use crate::sys::fs::read_small;
use crate::vagga::failure::Failure;

/// The system-wide registries.conf(5).
const SYSTEM: &str = "/etc/containers/registries.conf";
const DAEMON: &str = "/etc/docker/daemon.json";

/// The host's combined configuration of search registries, aliases and mirrors.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Known {
    /// Registries that are searched for image names without a host.
    search: Vec<String>,
    /// Full image names, keyed by short name.
    aliases: BTreeMap<String, String>,
    /// Rules keyed by image name prefix. A later rule for the same prefix replaces the earlier one.
    rules: BTreeMap<String, Rule>,
    /// The Docker daemon's mirrors, which apply to image names without a host.
    mirrors: Vec<String>,
}

/// A `[[registry]]` entry of `registries.conf`, which redirects or blocks all images with a given name
/// prefix.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Rule {
    /// The replacement for the matched prefix.
    location: Option<String>,
    /// Replacements for the matched prefix that are tried before `location`.
    mirrors: Vec<String>,
    blocked: bool,
}

impl Known {
    /// Loads the configuration from the host's files.
    pub fn of_host() -> Known {
        Known::read(&variable, &logins())
    }

    /// Reads the configuration files that exist. `variable` looks up the environment variables that locate
    /// them.
    fn read(variable: &dyn Fn(&str) -> Option<PathBuf>, logins: &[PathBuf]) -> Known {
        let below = |path: &str| variable("HOME").map(|home| home.join(path));
        let own = below(".config/containers/registries.conf");
        let system = PathBuf::from(SYSTEM);
        // A user's `registries.conf` replaces the system-wide file and its drop-in directory.
        let (main, parts) = match own.clone().filter(|own| own.exists()) {
            Some(own) => (own.clone(), vec![own]),
            None => (system.clone(), std::iter::once(system).chain(own).collect()),
        };
        let mut files = vec![variable("CONTAINERS_REGISTRIES_CONF").unwrap_or(main)];
        for file in parts {
            files.extend(files_in(&file.with_extension("conf.d")));
        }
        // The aliases that Podman recorded after prompting the user.
        files.extend(below(".cache/containers/short-name-aliases.conf"));
        let daemons = [Some(DAEMON.into()), below(".config/docker/daemon.json")];
        let mut known = Known::default();
        known.read_files(&files, &daemons.into_iter().flatten().collect::<Vec<_>>());
        known.guess(logins);
        known
    }

    /// Reads `registries.conf` files and Docker daemon files. An unreadable file is only a warning, because
    /// most images can be pulled without it.
    fn read_files(&mut self, files: &[PathBuf], daemons: &[PathBuf]) {
        for file in files {
            let Some(text) = text(file) else { continue };
            match toml::read(&text) {
                Ok(tables) => self.add(&tables),
                Err(line) => log::warn!(
                    "{}:{line}: cannot parse this line; ignoring the file, so its registry mirrors and \
                     aliases are not used until the line is corrected",
                    file.display()
                ),
            }
        }
        let texts = daemons.iter().filter_map(|file| text(file));
        self.mirrors
            .extend(texts.flat_map(|text| mirrors_of_daemon(&text)));
    }

    /// If no search registry is configured, infers one from Docker's login, or else from an alias for an
    /// official image.
    fn guess(&mut self, logins: &[PathBuf]) {
        if self.search.is_empty() {
            let official = || self.aliases.values().find_map(|name| official(name));
            self.search = credentials::usual(logins).or_else(official).into_iter().collect();
        }
    }

    fn add(&mut self, tables: &[Table]) {
        let mut last = None;
        for table in tables {
            let location = table.text("location").map(str::to_string);
            match table.name.as_str() {
                "" | "registries.search" => {
                    let hosts = table.list("unqualified-search-registries");
                    let hosts = hosts.or_else(|| table.list("registries"));
                    self.search = hosts.map_or_else(|| self.search.clone(), <[String]>::to_vec);
                }
                "registry" => {
                    last = table
                        .text("prefix")
                        .or(table.text("location"))
                        .map(str::to_string);
                    let rule = Rule {
                        location,
                        mirrors: Vec::new(),
                        blocked: table.is_set("blocked"),
                    };
                    self.rules.extend(last.clone().map(|prefix| (prefix, rule)));
                }
                "registry.mirror" => {
                    let rule = last.as_ref().and_then(|prefix| self.rules.get_mut(prefix));
                    if let Some(rule) = rule {
                        rule.mirrors.extend(location);
                    }
                }
                "aliases" => self.aliases.extend(
                    table
                        .entries
                        .iter()
                        .filter_map(|(name, _)| Some((name.clone(), table.text(name)?.to_string()))),
                ),
                _ => {}
            }
        }
    }

    /// Returns the locations at which to look for the image `text`, in order. `setting` is the user's
    /// configured registry for names without a host.
    ///
    /// Fails if the name is invalid or cannot be resolved to a registry.
    pub fn places(&self, text: &str, setting: Option<&str>) -> Result<Vec<Name>, Failure> {
        if names_host(text) || setting.is_some() {
            return self.mirrored(Name::parse(text, setting)?);
        }
        let end = text.find([':', '@']).unwrap_or(text.len());
        let (short, tag) = text.split_at(end);
        if let Some(whole) = self.aliases.get(short) {
            return self.mirrored(Name::parse(&format!("{whole}{tag}"), None)?);
        }
        let mut places = Vec::new();
        for mirror in &self.mirrors {
            let name = Name::parse(text, Some(mirror))?;
            places.extend(at(&name, mirror, &name.repository));
        }
        for host in &self.search {
            places.extend(self.mirrored(Name::parse(text, Some(host))?)?);
        }
        match places.is_empty() {
            false => Ok(places),
            // Parsing without a registry produces the error with a hint for the user.
            true => Name::parse(text, None).map(|name| vec![name]),
        }
    }

    /// Returns the mirrors for `name`, followed by its primary location.
    fn mirrored(&self, name: Name) -> Result<Vec<Name>, Failure> {
        let whole = format!("{}/{}", name.registry, name.repository);
        // Returns the length of the part of the name that `prefix` matches.
        let fits = |prefix: &str| match prefix.strip_prefix('*') {
            Some(domain) => name.registry.ends_with(domain).then_some(name.registry.len()),
            None => {
                let rest = whole.strip_prefix(prefix)?;
                (rest.is_empty() || rest.starts_with('/')).then_some(prefix.len())
            }
        };
        let found = self.rules.iter();
        let found = found.filter_map(|(prefix, rule)| Some((fits(prefix)?, prefix, rule)));
        let Some((length, prefix, rule)) = found.max_by_key(|(_, prefix, _)| prefix.len()) else {
            return Ok(vec![name]);
        };
        if rule.blocked {
            let text = format!("{name}: {prefix:?} is blocked by the host's registries.conf");
            return Err(Failure::new(text));
        }
        let rest = whole.get(length..).unwrap_or_default().trim_start_matches('/');
        let mirrors = rule.mirrors.iter().flat_map(|mirror| at(&name, mirror, rest));
        let mut places: Vec<Name> = mirrors.collect();
        match &rule.location {
            Some(location) if location != prefix => places.extend(at(&name, location, rest)),
            _ => places.push(name),
        }
        Ok(places)
    }
}

/// Returns the image's names under `location`, a `HOST[/PATH]`. Mirrors keep official images in `library/`,
/// which users omit, so both forms are tried.
fn at(name: &Name, location: &str, rest: &str) -> Vec<Name> {
    let folders = match rest.is_empty() || rest.contains('/') {
        true => &[""][..],
        false => &["", OWN],
    };
    let place = |folder: &&str| {
        let whole = format!("{location}/{folder}{rest}");
        let (registry, repository) = whole.trim_end_matches('/').split_once('/')?;
        Some(Name {
            registry: registry.into(),
            repository: repository.into(),
            ..name.clone()
        })
    };
    folders.iter().filter_map(place).collect()
}

/// Returns the host part of `name` if it refers to an official image (in `library/`).
fn official(name: &str) -> Option<String> {
    let (host, rest) = name.split_once('/')?;
    rest.starts_with(OWN).then(|| host.to_string())
}

/// Reads a configuration file. Returns `None` if the file is missing or unreadable.
fn text(path: &Path) -> Option<String> {
    match read_small(path) {
        Ok(bytes) => Some(String::from_utf8_lossy(&bytes).into_owned()),
        Err(e) if e.kind() == ErrorKind::NotFound => None,
        Err(e) => {
            log::warn!(
                "ignoring the registry configuration {}: {e}; its registries and mirrors are not used until \
                 the file can be read",
                path.display()
            );
            None
        }
    }
}

/// Returns the `.conf` files in a drop-in directory, sorted by name.
fn files_in(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let mut files: Vec<PathBuf> = entries.map(|entry| entry.path()).collect();
    files.retain(|path| path.extension().is_some_and(|end| end == "conf"));
    files.sort();
    files
}

fn mirrors_of_daemon(text: &str) -> Vec<String> {
    #[derive(Deserialize)]
    struct Daemon {
        #[serde(rename = "registry-mirrors", default)]
        mirrors: Vec<String>,
    }
    let mirrors = serde_json::from_str::<Daemon>(text).map(|daemon| daemon.mirrors);
    let place = |address: String| {
        let place = address
            .split_once("://")
            .map_or(address.as_str(), |(_, place)| place);
        place.trim_end_matches('/').to_string()
    };
    mirrors.unwrap_or_default().into_iter().map(place).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::fs::Scratch;

    /// Loads a configuration from `files` in a temporary directory, ignoring the system-wide files.
    fn known(files: &[(&str, &str)]) -> Known {
        let dir = Scratch::new(&std::env::temp_dir(), "registries").unwrap();
        for (name, text) in files {
            let path = dir.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        let home = dir.path().to_path_buf();
        let mut known = Known::default();
        known.read_files(&[home.join("main.conf")], &[home.join("daemon.json")]);
        known.guess(&[home.join("config.json")]);
        known
    }

    fn places(known: &Known, text: &str) -> Vec<String> {
        let names = known.places(text, None).unwrap().into_iter();
        names.map(|name| name.to_string()).collect()
    }

    #[test]
    fn short_names_mean_what_they_mean_to_other_tools() {
        let searched = known(&[(
            "main.conf",
            "unqualified-search-registries = ['one.example', 'two.example']\n[aliases]\nbase = 'three.example/team/base'\n",
        )]);
        assert_eq!(
            places(&searched, "db:16"),
            ["one.example/db:16", "two.example/db:16"]
        );
        assert_eq!(places(&searched, "base:1"), ["three.example/team/base:1"]);
        assert_eq!(places(&searched, "four.example/x"), ["four.example/x:latest"]);
        let login = r#"{"auths":{"other.example":{},"https://index.hub.example/v1/":{}}}"#;
        assert_eq!(
            places(&known(&[("config.json", login)]), "a/b"),
            ["hub.example/a/b:latest"]
        );
        let list = known(&[(
            "main.conf",
            "[aliases]\nx='a.example/x'\ndebian='hub.example/library/debian'\n",
        )]);
        assert_eq!(places(&list, "db"), ["hub.example/db:latest"]);
        let setting = list.places("db", Some("mine.example")).unwrap();
        assert_eq!(setting[0].registry, "mine.example");
        let error = known(&[]).places("db", None).unwrap_err();
        assert!(error.hint.unwrap().contains("image-registry"));
    }

    #[test]
    fn mirrors_are_asked_first() {
        let rules = "unqualified-search-registries = ['hub.example']\n\
                     [[registry]]\nprefix='hub.example'\n[[registry.mirror]]\nlocation='m.example:5000/hub'\n\
                     [[registry]]\nprefix='hub.example/team'\nlocation='team.example'\n\
                     [[registry]]\nprefix='*.bad.example'\nblocked=true\n";
        let known = known(&[
            ("main.conf", rules),
            ("daemon.json", r#"{"registry-mirrors":["https://d.example/"]}"#),
        ]);
        assert_eq!(
            places(&known, "hub.example/db"),
            [
                "m.example:5000/hub/db:latest",
                "m.example:5000/hub/library/db:latest",
                "hub.example/db:latest"
            ]
        );
        assert_eq!(
            places(&known, "hub.example/team/x:1"),
            ["team.example/x:1", "team.example/library/x:1"]
        );
        assert_eq!(
            places(&known, "db")[..2],
            ["d.example/db:latest", "d.example/library/db:latest"]
        );
        let error = known.places("a.bad.example/x", None).unwrap_err();
        assert!(error.message.contains("is blocked"), "{error}");
    }
}
