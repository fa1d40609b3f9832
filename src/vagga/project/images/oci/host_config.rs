//! Reads the host's registry configuration: the registries.conf(5) of Podman, Skopeo and Buildah, and the
//! files of the Docker client and daemon. As a result, image names without a host resolve as they do in those
//! tools, and mirrors are tried first.

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use serde_derive::Deserialize;
use sys::fs::read_small;
use vagga_base::failure::VaggaError;
use vagga_base::image_name::{DOCKER_HUB, OFFICIAL_IMAGE_PREFIX, RegistryImageRef, has_registry_host};

use super::login::path_from_env;

/// The system-wide registries.conf(5).
const SYSTEM_REGISTRIES_CONF: &str = "/etc/containers/registries.conf";
const DOCKER_DAEMON_CONF: &str = "/etc/docker/daemon.json";

/// The host's combined configuration of search registries, aliases and mirrors.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HostRegistryConfig {
    /// Registries that are searched for image names without a host. `None` selects Docker Hub.
    search: Option<Vec<String>>,
    /// Full image names, keyed by short name.
    aliases: BTreeMap<String, String>,
    /// The `[[registry]]` entries of `registries.conf`, keyed by image name prefix. A later entry for the
    /// same prefix replaces the earlier one.
    rules: BTreeMap<String, RegistryPrefixRule>,
    /// The Docker daemon's mirrors, which apply to Docker Hub and to image names without a host.
    mirrors: Vec<String>,
}

/// A `[[registry]]` entry of `registries.conf`, which redirects or blocks all images with a given name
/// prefix.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct RegistryPrefixRule {
    /// The registry location that replaces the matched prefix of an image name.
    location: Option<String>,
    /// Mirror locations that replace the matched prefix of an image name. They are tried before `location`.
    mirrors: Vec<String>,
    blocked: bool,
}

impl HostRegistryConfig {
    /// Loads the configuration from the host's files.
    pub fn load() -> HostRegistryConfig {
        HostRegistryConfig::read(&path_from_env)
    }

    /// Reads the configuration files that exist. `variable` looks up the environment variables that locate
    /// them.
    fn read(variable: &dyn Fn(&str) -> Option<PathBuf>) -> HostRegistryConfig {
        let in_home = |path: &str| variable("HOME").map(|home| home.join(path));
        let user_file = in_home(".config/containers/registries.conf");
        let system = PathBuf::from(SYSTEM_REGISTRIES_CONF);
        // A user's `registries.conf` replaces the system-wide file and its drop-in directory.
        let (main, parts) = match user_file.clone().filter(|user_file| user_file.exists()) {
            Some(user_file) => (user_file.clone(), vec![user_file]),
            None => (system.clone(), std::iter::once(system).chain(user_file).collect()),
        };
        let mut files = vec![variable("CONTAINERS_REGISTRIES_CONF").unwrap_or(main)];
        for file in parts {
            files.extend(drop_in_files(&file.with_extension("conf.d")));
        }
        // This file holds the image name aliases that Podman recorded after prompting the user.
        files.extend(in_home(".cache/containers/short-name-aliases.conf"));
        let daemons = [
            Some(DOCKER_DAEMON_CONF.into()),
            in_home(".config/docker/daemon.json"),
        ];
        let mut config = HostRegistryConfig::default();
        config.read_files(&files, &daemons.into_iter().flatten().collect::<Vec<_>>());
        config
    }

    /// Reads `registries.conf` files and Docker daemon files. An unreadable file is only a warning, because
    /// most images can be pulled without it.
    fn read_files(&mut self, files: &[PathBuf], daemons: &[PathBuf]) {
        for file in files {
            let Some(text) = read_optional(file) else { continue };
            match parse_toml(&text) {
                Ok(document) => self.add(&document),
                Err(line) => log::warn!(
                    "{}:{line}: cannot parse this line; ignoring the file, so its registry mirrors and \
                     aliases are not used until the line is corrected",
                    file.display()
                ),
            }
        }
        let texts = daemons.iter().filter_map(|file| read_optional(file));
        self.mirrors
            .extend(texts.flat_map(|text| parse_daemon_mirrors(&text)));
    }

    /// Adds the settings of one `registries.conf`. Unknown keys and values of the wrong type are ignored.
    fn add(&mut self, document: &toml::Value) {
        // Version 1 of the format lists the search registries in `[registries.search]`.
        let version_1 = document
            .get("registries")
            .and_then(|table| table.get("search")?.get("registries"));
        let search = version_1.or(document.get("unqualified-search-registries"));
        if let Some(hosts) = search.and_then(toml::Value::as_array) {
            let hosts = hosts.iter().filter_map(toml::Value::as_str);
            self.search = Some(hosts.map(str::to_string).collect());
        }
        for registry in toml_array(document, "registry") {
            let location = toml_string(registry, "location");
            let Some(prefix) = toml_string(registry, "prefix").or(location.clone()) else {
                continue;
            };
            let mirrors = toml_array(registry, "mirror").iter();
            let rule = RegistryPrefixRule {
                location,
                mirrors: mirrors
                    .filter_map(|mirror| toml_string(mirror, "location"))
                    .collect(),
                blocked: registry.get("blocked").and_then(toml::Value::as_bool) == Some(true),
            };
            self.rules.insert(prefix, rule);
        }
        let aliases = document.get("aliases").and_then(toml::Value::as_table);
        for (name, target) in aliases.into_iter().flatten() {
            if let Some(target) = target.as_str() {
                self.aliases.insert(name.clone(), target.to_string());
            }
        }
    }

    /// Returns the locations at which to look for the image `text`, in order. Each group has one registry
    /// after its mirrors. `setting` is the user's configured registry for names without a host.
    ///
    /// Fails if the name is invalid or cannot be resolved to a registry.
    pub fn candidates(
        &self,
        text: &str,
        setting: Option<&str>,
    ) -> Result<Vec<Vec<RegistryImageRef>>, VaggaError> {
        let to_api_host = |name: RegistryImageRef| {
            name.on_api_host()
                .filter(|_| name.registry == DOCKER_HUB)
                .unwrap_or(name)
        };
        Ok(self
            .locations(text, setting)?
            .into_iter()
            .map(|group| group.into_iter().map(to_api_host).collect())
            .collect())
    }

    fn locations(&self, text: &str, setting: Option<&str>) -> Result<Vec<Vec<RegistryImageRef>>, VaggaError> {
        if has_registry_host(text) || setting.is_some() {
            return Ok(vec![
                self.with_daemon_mirrors(RegistryImageRef::parse(text, setting)?)?,
            ]);
        }
        let end = text.find([':', '@']).unwrap_or(text.len());
        let (short, tag) = text.split_at(end);
        if let Some(full_name) = self.aliases.get(short) {
            return Ok(vec![self.with_daemon_mirrors(RegistryImageRef::parse(
                &format!("{full_name}{tag}"),
                None,
            )?)?]);
        }
        let mut candidates = Vec::new();
        for mirror in &self.mirrors {
            let name = RegistryImageRef::parse(text, Some(mirror))?;
            candidates.extend(relocate(&name, mirror, &name.repository));
        }
        let mut groups = Vec::new();
        for host in self.search.as_deref().unwrap_or(&[DOCKER_HUB.into()]) {
            candidates.extend(self.with_mirrors(RegistryImageRef::parse(text, Some(host))?)?);
            groups.push(std::mem::take(&mut candidates));
        }
        if !groups.is_empty() {
            return Ok(groups);
        }
        if candidates.is_empty() {
            // The host has an empty search list. Parse the name without a default registry, because
            // that produces an error with a hint for the user.
            candidates.push(RegistryImageRef::parse(text, None)?);
        }
        Ok(vec![candidates])
    }

    /// Like `with_mirrors`, but starts with the Docker daemon's mirrors if the image is on Docker Hub.
    fn with_daemon_mirrors(&self, name: RegistryImageRef) -> Result<Vec<RegistryImageRef>, VaggaError> {
        let mirrors = self.mirrors.iter().filter(|_| name.registry == DOCKER_HUB);
        let mut candidates: Vec<_> = mirrors
            .flat_map(|mirror| relocate(&name, mirror, &name.repository))
            .collect();
        candidates.extend(self.with_mirrors(name)?);
        Ok(candidates)
    }

    /// Returns the references under which to look for the image `name`: first on its mirrors, then at its
    /// primary location.
    fn with_mirrors(&self, name: RegistryImageRef) -> Result<Vec<RegistryImageRef>, VaggaError> {
        let full_name = format!("{}/{}", name.registry, name.repository);
        // Returns the length of the part of the name that `prefix` matches.
        let matched_len = |prefix: &str| match prefix.strip_prefix('*') {
            Some(domain) => name.registry.ends_with(domain).then_some(name.registry.len()),
            None => {
                let rest = full_name.strip_prefix(prefix)?;
                (rest.is_empty() || rest.starts_with('/')).then_some(prefix.len())
            }
        };
        let matching = self.rules.iter();
        let matching = matching.filter_map(|(prefix, rule)| Some((matched_len(prefix)?, prefix, rule)));
        let Some((length, prefix, rule)) = matching.max_by_key(|(_, prefix, _)| prefix.len()) else {
            return Ok(vec![name]);
        };
        if rule.blocked {
            let text = format!("{name}: {prefix:?} is blocked by the host's registries.conf");
            return Err(VaggaError::new(text));
        }
        let rest = full_name
            .get(length..)
            .unwrap_or_default()
            .trim_start_matches('/');
        let mirrors = rule
            .mirrors
            .iter()
            .flat_map(|mirror| relocate(&name, mirror, rest));
        let mut candidates: Vec<RegistryImageRef> = mirrors.collect();
        match &rule.location {
            Some(location) if location != prefix => candidates.extend(relocate(&name, location, rest)),
            _ => candidates.push(name),
        }
        Ok(candidates)
    }
}

/// Returns the references under which the image `name` may be found at `location`, which has the form
/// `HOST[/PATH]`. `rest` is the repository path below that location. Mirrors keep official images under
/// `library/`, but users omit that prefix. If `rest` has only one component, it is therefore tried with and
/// without the prefix.
fn relocate(name: &RegistryImageRef, location: &str, rest: &str) -> Vec<RegistryImageRef> {
    let folders = if rest.is_empty() || rest.contains('/') {
        &[""][..]
    } else {
        &["", OFFICIAL_IMAGE_PREFIX]
    };
    let in_folder = |folder: &&str| {
        let full_name = format!("{location}/{folder}{rest}");
        let (registry, repository) = full_name.trim_end_matches('/').split_once('/')?;
        Some(RegistryImageRef {
            registry: registry.into(),
            repository: repository.into(),
            ..name.clone()
        })
    };
    folders.iter().filter_map(in_folder).collect()
}

/// Parses a TOML document. The error is the 1-based number of the invalid line.
fn parse_toml(text: &str) -> Result<toml::Value, usize> {
    text.parse()
        .map(toml::Value::Table)
        .map_err(|e: toml::de::Error| {
            let offset = e.span().map_or(0, |span| span.start);
            text.bytes().take(offset).filter(|byte| *byte == b'\n').count() + 1
        })
}

fn toml_string(table: &toml::Value, key: &str) -> Option<String> {
    table.get(key)?.as_str().map(str::to_string)
}

fn toml_array<'a>(table: &'a toml::Value, key: &str) -> &'a [toml::Value] {
    table
        .get(key)
        .and_then(toml::Value::as_array)
        .map_or(&[], Vec::as_slice)
}

/// Reads a configuration file. Returns `None` if the file is missing or unreadable.
fn read_optional(path: &Path) -> Option<String> {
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
fn drop_in_files(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let mut files: Vec<PathBuf> = entries.map(|entry| entry.path()).collect();
    files.retain(|path| path.extension().is_some_and(|end| end == "conf"));
    files.sort();
    files
}

fn parse_daemon_mirrors(text: &str) -> Vec<String> {
    #[derive(Deserialize)]
    struct DockerDaemonConfig {
        #[serde(rename = "registry-mirrors", default)]
        mirrors: Vec<String>,
    }
    let mirrors = serde_json::from_str::<DockerDaemonConfig>(text).map(|daemon| daemon.mirrors);
    let strip_scheme = |address: String| {
        let location = address
            .split_once("://")
            .map_or(address.as_str(), |(_, location)| location);
        location.trim_end_matches('/').to_string()
    };
    mirrors
        .unwrap_or_default()
        .into_iter()
        .map(strip_scheme)
        .collect()
}

#[cfg(test)]
mod tests {
    use sys::fs::LockedTempDir;

    use super::*;

    /// Loads a configuration from `files` in a temporary directory, ignoring the system-wide files.
    fn load_config(files: &[(&str, &str)]) -> HostRegistryConfig {
        let dir = LockedTempDir::new(&std::env::temp_dir(), "registries").unwrap();
        for (name, text) in files {
            let path = dir.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        let home = dir.path().to_path_buf();
        let mut config = HostRegistryConfig::default();
        config.read_files(&[home.join("main.conf")], &[home.join("daemon.json")]);
        config
    }

    fn candidate_names(config: &HostRegistryConfig, text: &str) -> Vec<String> {
        let names = config.candidates(text, None).unwrap().into_iter().flatten();
        names.map(|name| name.to_string()).collect()
    }

    #[test]
    fn syntax_errors_report_line_number() {
        for (text, line) in [
            ("a", 1),
            ("\na = x", 2),
            ("a = \"x\n", 1),
            ("[a", 1),
            ("a=[\"x\" \"y\"]", 1),
            ("[[a]", 1),
            ("a = [", 1),
        ] {
            assert_eq!(parse_toml(text), Err(line), "{text:?}");
        }
    }

    #[test]
    fn reads_inline_tables_and_version_1_files() {
        let text = "registry = [{ location = 'a.example', mirror = [{ location = \"m\\u002eexample\" }] }]\n\
                    [registries.search]\nregistries = ['a.example', # first\n]\n";
        assert_eq!(
            candidate_names(&load_config(&[("main.conf", text)]), "x/y"),
            ["m.example/x/y:latest", "a.example/x/y:latest"]
        );
    }

    #[test]
    fn short_names_resolve_as_in_docker_and_podman() {
        let searched = load_config(&[(
            "main.conf",
            "unqualified-search-registries = ['one.example', 'two.example']\n[aliases]\nbase = 'three.example/team/base'\n",
        )]);
        assert_eq!(
            candidate_names(&searched, "db:16"),
            ["one.example/db:16", "two.example/db:16"]
        );
        assert_eq!(
            candidate_names(&searched, "base:1"),
            ["three.example/team/base:1"]
        );
        assert_eq!(
            candidate_names(&searched, "four.example/x"),
            ["four.example/x:latest"]
        );
        let setting = searched.candidates("db", Some("mine.example")).unwrap().concat();
        assert_eq!(setting[0].registry, "mine.example");
        let error = load_config(&[("main.conf", "unqualified-search-registries = []")])
            .candidates("db", None)
            .unwrap_err();
        assert!(error.hint.unwrap().contains("image-registry"));
    }

    #[test]
    fn docker_hub_is_the_default_and_is_reached_at_its_api_host() {
        let config = load_config(&[]);
        let official = [format!("registry-1.{DOCKER_HUB}/library/db:16")];
        assert_eq!(candidate_names(&config, "db:16"), official);
        for prefix in ["", "index.", "registry-1."] {
            assert_eq!(
                candidate_names(&config, &format!("{prefix}{DOCKER_HUB}/db:16")),
                official
            );
        }
        assert_eq!(
            candidate_names(&config, "a/b:1"),
            [format!("registry-1.{DOCKER_HUB}/a/b:1")]
        );
        let rules = format!("[[registry]]\nprefix='{DOCKER_HUB}/library'\nblocked=true");
        assert!(
            load_config(&[("main.conf", &rules)])
                .candidates("db", None)
                .is_err()
        );
    }

    #[test]
    fn daemon_mirrors_apply_to_aliases_and_full_names_on_docker_hub() {
        let full_name = format!("{DOCKER_HUB}/library/db");
        let config = load_config(&[
            ("main.conf", &format!("[aliases]\ndb = '{full_name}'")),
            ("daemon.json", r#"{"registry-mirrors":["https://d.example/"]}"#),
        ]);
        for name in ["db", &full_name] {
            assert_eq!(candidate_names(&config, name)[0], "d.example/library/db:latest");
        }
    }

    #[test]
    fn mirrors_are_tried_first() {
        let rules = "unqualified-search-registries = ['hub.example']\n\
                     [[registry]]\nprefix='hub.example'\n[[registry.mirror]]\nlocation='m.example:5000/hub'\n\
                     [[registry]]\nprefix='hub.example/team'\nlocation='team.example'\n\
                     [[registry]]\nprefix='*.bad.example'\nblocked=true\n";
        let config = load_config(&[
            ("main.conf", rules),
            ("daemon.json", r#"{"registry-mirrors":["https://d.example/"]}"#),
        ]);
        assert_eq!(
            candidate_names(&config, "hub.example/db"),
            [
                "m.example:5000/hub/db:latest",
                "m.example:5000/hub/library/db:latest",
                "hub.example/db:latest"
            ]
        );
        assert_eq!(
            candidate_names(&config, "hub.example/team/x:1"),
            ["team.example/x:1", "team.example/library/x:1"]
        );
        assert_eq!(
            candidate_names(&config, "db")[..2],
            ["d.example/db:latest", "d.example/library/db:latest"]
        );
        let error = config.candidates("a.bad.example/x", None).unwrap_err();
        assert!(error.message.contains("is blocked"), "{error}");
    }
}
