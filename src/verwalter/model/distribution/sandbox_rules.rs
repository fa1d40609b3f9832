//! Reads and validates the sandbox files that have the key `application`.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use common::application::process::is_process_name;
use common::config::YamlDocument;
use common::config::document::read_limited;
use common::lithos_config::{LithosConfigFileKind, SandboxConfig, decode_valid_keys, parse, sandboxes};

use crate::application::input::ApplicationSettings;
use crate::application::network_settings::{ApplicationSubnet, validate_bridge};
use crate::application::variables::NETWORK_ROLE;
use crate::application::{copies, published_ports, sites};
use crate::distribution::manifest::is_application_name;

/// The name of the configuration directory that holds the sandbox files.
pub const SANDBOXES_DIR: &str = "sandboxes";

pub type ApplicationSettingsByName = BTreeMap<String, ApplicationSettings>;

/// The applications of a directory of sandbox files.
#[derive(Debug, Default)]
pub struct ScannedApplicationSandboxes {
    pub applications: ApplicationSettingsByName,
    /// The error of each invalid sandbox, by name.
    pub errors: BTreeMap<String, String>,
}

/// Returns the applications in `dir`, or the first error. A missing directory has no applications.
pub fn validate_directory(dir: &Path) -> Result<ApplicationSettingsByName, String> {
    let scanned = scan(dir, &BTreeMap::new());
    let error = scanned.errors.into_values().next();
    error.map_or(Ok(scanned.applications), Err)
}

/// Parses every sandbox file in `dir` as lithos does, including those of a custom scheduler.
pub fn parse_directory(dir: &Path) -> Result<Vec<SandboxConfig>, String> {
    let files = match sandboxes::list(dir) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        files => files.map_err(|e| format!("cannot list the sandbox files in {}: {e}", dir.display()))?,
    };
    files
        .iter()
        .map(|file| {
            let bytes =
                read_limited(&file.path).map_err(|e| format!("cannot read {}: {e}", file.path.display()))?;
            parse_sandbox(&file.path, &bytes)
        })
        .collect()
}

/// Parses `bytes`, the sandbox file at `path`, as lithos does.
pub fn parse_sandbox(path: &Path, bytes: &[u8]) -> Result<SandboxConfig, String> {
    parse(&path.display().to_string(), bytes).map_err(|problems| problems.first_line())
}

/// Returns a hash of the settings that a container reads only at its start, for each readable sandbox in `dir`.
pub fn startup_fingerprints(dir: &Path) -> BTreeMap<String, u64> {
    let excluded = [SandboxConfig::FINGERPRINT_EXCLUDED_KEYS, &["application"]].concat();
    let files = sandboxes::list(dir).into_iter().flatten();
    files
        .filter_map(|file| {
            let document = YamlDocument::parse_bytes(&file.name, &read_limited(&file.path).ok()?);
            Some((file.name, document.fingerprint(&excluded)))
        })
        .collect()
}

/// Reads the applications in `dir`. An application whose file is unreadable, invalid or in conflict with
/// another one keeps its `previous` settings, because the scheduler stops an application that is missing.
pub fn scan(dir: &Path, previous: &ApplicationSettingsByName) -> ScannedApplicationSandboxes {
    let mut scanned = ScannedApplicationSandboxes::default();
    let files = match sandboxes::list(dir) {
        Ok(files) => files,
        Err(e) if e.kind() == io::ErrorKind::NotFound && previous.is_empty() => return scanned,
        Err(e) => {
            scanned.applications.clone_from(previous);
            let error = format!("cannot list the sandbox files in {}: {e}", dir.display());
            scanned.errors.insert(String::new(), error);
            return scanned;
        }
    };
    let mut wanted = BTreeMap::new();
    for file in files {
        let before = previous.get(&file.name);
        let settings = read(&file.name, &file.path, before.is_some()).and_then(|settings| {
            if let Some((old, new)) = before.zip(settings.as_ref()) {
                copies::check_unchanged(&file.name, old, new)?;
            }
            Ok(settings)
        });
        let settings = match settings {
            Ok(None) => continue,
            Ok(settings) => settings,
            Err(error) => {
                scanned.errors.insert(file.name.clone(), error);
                before.cloned()
            }
        };
        wanted.extend(settings.map(|settings| (file.name.clone(), settings)));
        scanned
            .applications
            .extend(before.map(|before| (file.name, before.clone())));
    }
    // Two applications can swap a domain only if both changes are applied together.
    let is_consistent = |(name, settings): (&String, _)| conflict(name, settings, &wanted).is_none();
    if wanted.iter().all(is_consistent) {
        scanned.applications = wanted;
        return scanned;
    }
    for (name, settings) in wanted {
        match conflict(&name, &settings, &scanned.applications) {
            Some(error) => drop(scanned.errors.insert(name, error)),
            None => drop(scanned.applications.insert(name, settings)),
        }
    }
    scanned
}

/// Returns `None` for a sandbox that is not an application. lithos reports the errors of such a file.
fn read(name: &str, path: &Path, was_application: bool) -> Result<Option<ApplicationSettings>, String> {
    let bytes = match read_limited(path) {
        Ok(bytes) => bytes,
        Err(e) if was_application => return Err(format!("cannot read {}: {e}", path.display())),
        Err(_) => return Ok(None),
    };
    // A file with a syntax error has no parsed keys, so only its text shows what it was meant to be.
    let seems_application = || {
        bytes
            .split(|byte| *byte == b'\n')
            .any(|line| line.starts_with(b"application"))
    };
    let config = match decode_valid_keys(path, &bytes, &["application"]) {
        Ok(SandboxConfig {
            application: Some(config),
            ..
        }) => config,
        Err(error) if was_application || seems_application() => {
            return Err(parse_sandbox(path, &bytes).err().unwrap_or(error));
        }
        _ => return Ok(None),
    };
    let sandbox = parse_sandbox(path, &bytes)?;
    let Some(bridged) = sandbox.bridged_network else {
        return Err(format!(
            "{}: an application needs its own network; add `bridged-network: {{bridge: app-201, network: \
             10.201.0.0/16, default-gateway: 10.201.0.1}}` with an unused number",
            path.display()
        ));
    };
    let settings = ApplicationSettings {
        network: bridged.network.to_string(),
        bridge: bridged.bridge,
        domains: config.domains,
        sites: sandbox.sites,
        ports: published_ports::parse(&config.ports)
            .map_err(|problem| format!("{}: {problem}", path.display()))?,
        own_proxy: config.own_proxy,
        host_ports: config.host_ports,
        maintenance: config.maintenance,
        data: config.data,
        backup: config.backup,
        replica_nodes: config.replica_nodes,
        copy_of: config.copy_of,
        max_instances: config.max_instances,
    };
    validate(name, &settings).map_err(|problem| format!("{}: {problem}", path.display()))?;
    Ok(Some(settings))
}

fn validate(name: &str, settings: &ApplicationSettings) -> Result<(), String> {
    if !is_application_name(name) || name == NETWORK_ROLE {
        return Err(format!(
            "{name:?} cannot be the name of an application; rename the file"
        ));
    }
    ApplicationSubnet::parse(&settings.network)?;
    validate_bridge(&settings.bridge)?;
    crate::application::replica_rules::validate(settings)?;
    sites::validate(&settings.domains, &settings.sites)?;
    copies::validate(name, settings)?;
    published_ports::validate_host_ports(&settings.host_ports)?;
    let mut routes = settings.domains.iter();
    let caddy_settings = [
        ("`sites`", !settings.sites.is_empty()),
        ("a maintenance page", settings.maintenance.is_some()),
        (
            "a domain with a path or a service",
            routes.any(|(route, service)| route.contains('/') || !service.is_empty()),
        ),
    ];
    if let Some((setting, _)) = caddy_settings
        .iter()
        .find(|(_, is_set)| *is_set && settings.own_proxy)
    {
        return Err(format!(
            "{setting} needs Caddy, which `own-proxy` replaces; configure that in the application's proxy instead"
        ));
    }
    for (domain, service) in &settings.domains {
        if !service.is_empty() && !is_process_name(service) {
            return Err(format!(
                "invalid service name {service:?} for {domain}; use the name of one of the project's services"
            ));
        }
    }
    Ok(())
}

/// Fails if one of `all` has its own proxy, and another one needs the same ports.
pub fn check_proxy_ports(all: &ApplicationSettingsByName) -> Result<(), String> {
    let mut pairs = all
        .iter()
        .flat_map(|first| all.iter().map(move |second| (first, second)));
    let problem = pairs.find_map(|((name, settings), (other_name, other))| {
        proxy_conflict((name, settings), (other_name, other))
    });
    problem.map_or(Ok(()), Err)
}

fn proxy_conflict(
    (name, settings): (&str, &ApplicationSettings),
    (other_name, other): (&str, &ApplicationSettings),
) -> Option<String> {
    (name != other_name && settings.own_proxy && (other.own_proxy || !other.domains.is_empty())).then(|| {
        format!(
            "{name} cannot have its own proxy while {other_name} needs ports 80 and 443; serve both through \
             Caddy, or use separate clusters"
        )
    })
}

fn conflict(name: &str, settings: &ApplicationSettings, all: &ApplicationSettingsByName) -> Option<String> {
    let mut others = all.iter().filter(|(other, _)| *other != name);
    others.find_map(|(other_name, other)| {
        if let Some(problem) = proxy_conflict((name, settings), (other_name, other))
            .or_else(|| proxy_conflict((other_name, other), (name, settings)))
        {
            return Some(problem);
        }
        let mut domains = settings.domains.keys();
        let shared = match domains.find(|domain| other.domains.contains_key(*domain)) {
            Some(domain) => format!("domain {domain}"),
            None if settings.network == other.network => format!("network {}", other.network),
            None if settings.bridge == other.bridge => format!("bridge {}", other.bridge),
            None => format!(
                "port {}",
                settings
                    .ports
                    .iter()
                    .find(|port| port.conflicts_with(&other.ports))?
                    .name()
            ),
        };
        Some(format!(
            "sandbox {name} cannot use the {shared}, because sandbox {other_name} uses it; change one of \
             the two files"
        ))
    })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use sys::testing::TestTempDir;

    use super::*;

    fn sandbox(number: u8, domain: &str) -> String {
        format!(
            "bridged-network: {{bridge: app-{number}, network: 10.{number}.0.0/16}}\n\
             application: {{domains: {{{domain:?}: web}}}}\n"
        )
    }

    #[test]
    fn invalid_settings_are_refused() {
        let dir = TestTempDir::new();
        let (path, valid) = (dir.0.join("shop.yaml"), sandbox(1, "shop.example.com"));
        fs::write(dir.0.join("other.yaml"), "image-dir: [").unwrap();
        fs::write(&path, &valid).unwrap();
        let found = validate_directory(&dir.0).unwrap();
        assert_eq!((found.len(), &*found["shop"].network), (1, "10.1.0.0/16"));
        let domains = [
            "A.com", "a.com:80", "a.*.com", "a..com", "-a.com", "a {", "a\nb", "10.0.0.1",
        ];
        let domains = domains.map(|domain| (sandbox(1, domain), "invalid domain"));
        for (text, expected) in domains.into_iter().chain([
            (valid.replace("/16", "/24"), "invalid network"),
            (valid.replace("0.0/16", "3.0/16"), "invalid network"),
            (valid.replace("app-1", "a;b"), "invalid bridge"),
            (valid.replace("app-1", "br0"), "invalid bridge"),
            (valid.replace("web", "a/b"), "invalid service"),
            (valid.clone() + "max-memory: 512 megs", "shop.yaml:3:"),
            (sandbox(1, "*.a.com"), "needs your own certificate"),
            ("application: {}".into(), "needs its own network"),
        ]) {
            fs::write(&path, &text).unwrap();
            assert!(
                validate_directory(&dir.0).unwrap_err().contains(expected),
                "{text}"
            );
        }
    }

    #[test]
    fn errors_do_not_disturb_existing_applications() {
        let dir = TestTempDir::new();
        let write = |name: &str, text: &str| fs::write(dir.0.join(name), text).unwrap();
        write("shop.yaml", &sandbox(1, "a.com"));
        let before = validate_directory(&dir.0).unwrap();
        for duplicate in [sandbox(2, "a.com"), sandbox(1, "b.com")] {
            write("blog.yaml", &duplicate);
            let scanned = scan(&dir.0, &before);
            assert_eq!(scanned.applications, before);
            assert!(scanned.errors["blog"].contains("sandbox shop uses it"));
        }
        for invalid in ["", "application: ["] {
            write("shop.yaml", invalid);
            assert_eq!(scan(&dir.0, &before).applications, before);
        }
        assert_eq!(scan(&dir.0.join("missing"), &before).applications, before);
        fs::remove_file(dir.0.join("shop.yaml")).unwrap();
        assert!(scan(&dir.0, &before).applications.keys().eq(["blog"]));
    }
}
