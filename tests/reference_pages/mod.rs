//! Checks that the manual's tables of configuration keys match the source.
//!
//! Each table follows a comment `<!-- keys: … -->`.
//! `UPDATE_DOCS=1 cargo test --test integration reference_pages` regenerates the tables.

mod key_tables;

use std::fs;
use std::path::Path;

use common::config::{ConfigKeySchema, ConfigValueSchema, YamlTagSchema};

use self::key_tables::{TABLE_HEADER, key_rows, tag_rows};

const KEYS_MARKER: &str = "<!-- keys: ";

/// The contents of one table in the reference manual: a prefix that is printed before each key name, and the
/// configuration keys to list.
type KeyTable = (&'static str, &'static [ConfigKeySchema]);

struct ReferencePage {
    name: &'static str,
    /// The schemas of the YAML-tagged configuration values, such as `!Tar`, that this page of the manual
    /// documents.
    tagged: &'static [ConfigValueSchema],
    /// Looks up the configuration keys of a table in the manual. The argument is the table name from a `<!--
    /// keys: … -->` comment in the page.
    keys: fn(&str) -> Option<KeyTable>,
}

fn pages() -> impl Iterator<Item = &'static ReferencePage> {
    vagga_pages::PAGES.iter().chain(lithos_pages::PAGES)
}

mod vagga_pages {
    use common::config::keys::HasConfigSchema;
    use common::service::{CommonCommandOptions, PROCESS_KEYS, SERVICE_KEYS};
    use vagga_deploy::deploy_file::ApplicationDeployConfig;
    use vagga_project::config::command::CapsuleCommandConfig;
    use vagga_project::config::settings::{KEY_GROUPS, USER_ONLY_KEYS};
    use vagga_project::config::{
        ProjectConfig, ServiceGroupConfig, SetupStep, VaggaContainerConfig, VaggaVolumeConfig,
    };

    use super::{KeyTable, ReferencePage};

    pub const PAGES: &[ReferencePage] = &[
        ReferencePage {
            name: "deploy-file.md",
            tagged: &[],
            keys,
        },
        ReferencePage {
            name: "vagga/build-steps.md",
            tagged: &[SetupStep::KIND],
            keys,
        },
        ReferencePage {
            name: "vagga/commands.md",
            tagged: &[VaggaVolumeConfig::KIND],
            keys,
        },
        ReferencePage {
            name: "vagga/settings.md",
            tagged: &[],
            keys,
        },
    ];

    /// Returns the configuration keys that the manual lists in the table called `name`.
    fn keys(name: &str) -> Option<KeyTable> {
        let keys = match name {
            "file" => ProjectConfig::KEYS,
            "container" => VaggaContainerConfig::KEYS,
            "every-command" => CommonCommandOptions::KEYS,
            "command" => PROCESS_KEYS,
            "child" => SERVICE_KEYS[2..].concat().leak(),
            "supervise" => ServiceGroupConfig::KEYS,
            "capsule" => CapsuleCommandConfig::KEYS,
            "settings" => KEY_GROUPS.0,
            "own" => KEY_GROUPS.1,
            "sites" => USER_ONLY_KEYS,
            "deploy-file" => ApplicationDeployConfig::KEYS,
            _ => return None,
        };
        Some(("", keys))
    }
}

mod lithos_pages {
    use common::config::keys::HasConfigSchema;
    use common::config::reference::dashed;
    use common::lithos_config::sites::SiteConfig;
    use lithos::config::rlimits::RlimitConfig;
    use lithos::config::{
        ConfiguredProcess, IdMappingConfig, IoRateLimits, LithosContainerConfig, LithosMasterConfig,
        LithosVolumeConfig, SandboxConfig, TcpPortConfig, TemplateVariableType,
    };

    use super::{KeyTable, ReferencePage};

    pub const PAGES: &[ReferencePage] = &[ReferencePage {
        name: "lithos/configuration.md",
        tagged: &[TemplateVariableType::KIND, LithosVolumeConfig::KIND],
        keys,
    }];

    /// Returns the configuration keys that the manual lists in the table called `name`. A name such as
    /// `sandbox:image-dir..auto-clean` selects only the keys from `image-dir` to `auto-clean`, inclusive.
    fn keys(name: &str) -> Option<KeyTable> {
        let (name, part) = name.split_once(':').unwrap_or((name, ""));
        let (prefix, keys) = match name {
            "master" => ("", LithosMasterConfig::KEYS),
            "sandbox" => ("", SandboxConfig::KEYS),
            "processes" => ("", ConfiguredProcess::KEYS),
            "container" => ("", LithosContainerConfig::KEYS),
            "id-map" => ("uid-map: ", IdMappingConfig::KEYS),
            "io-rates" => ("max-io: PATH: ", IoRateLimits::KEYS),
            "site" => ("sites: DOMAIN: ", SiteConfig::KEYS),
            "rlimit" => ("rlimits: NAME: ", RlimitConfig::KEYS),
            "tcp-port" => ("tcp-ports: PORT: ", TcpPortConfig::KEYS),
            _ => return None,
        };
        if part.is_empty() {
            return Some((prefix, keys));
        }
        let (first, last) = part.split_once("..").unwrap_or((part, part));
        let position = |name| keys.iter().position(|key| dashed(key.name) == name);
        Some((prefix, keys.get(position(first)?..=position(last)?)?))
    }
}

fn tags(page: &ReferencePage) -> impl Iterator<Item = &'static YamlTagSchema> + use<> {
    page.tagged.iter().flat_map(|kind| match kind {
        ConfigValueSchema::Tagged { variants, .. } => *variants,
        _ => &[],
    })
}

/// Renders the Markdown table rows that document the configuration keys of `name`. The name comes from a
/// `<!-- keys: … -->` comment in the manual page, for example `!Tar` or `container`.
fn rows(name: &str, page: &ReferencePage) -> String {
    if let Some((prefix, keys)) = (page.keys)(name) {
        // The schema uses an upper bound of `i64::MAX` to mean no limit, so remove that number from the
        // table.
        return key_rows(prefix, keys.iter()).replace(&i64::MAX.to_string(), "");
    }
    let tag = tags(page).find(|v| name.strip_prefix('!') == Some(v.tag));
    tag_rows(tag.unwrap_or_else(|| panic!("the code has no keys of {name}")))
}

/// Regenerates the tables in the manual page text `current`, and returns the new text.
fn with_tables(current: &str, page: &ReferencePage) -> String {
    let mut text = String::new();
    let mut lines = current.lines().peekable();
    while let Some(line) = lines.next() {
        text += &format!("{line}\n");
        let Some(names) = line
            .strip_prefix(KEYS_MARKER)
            .and_then(|rest| rest.strip_suffix(" -->"))
        else {
            continue;
        };
        while lines
            .next_if(|line| line.is_empty() || line.starts_with('|'))
            .is_some()
        {}
        let rows: String = names.split(' ').map(|name| rows(name, page)).collect();
        text += &format!("\n{TABLE_HEADER}{rows}");
        if lines.peek().is_some() {
            text.push('\n');
        }
    }
    text
}

/// Asserts that the tables on `page` are up to date, or rewrites them if `UPDATE_DOCS` is set.
fn check_page(page: &ReferencePage) {
    let name = page.name;
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs").join(name);
    let current = fs::read_to_string(&path).unwrap();
    let expected = with_tables(&current, page);
    if std::env::var_os("UPDATE_DOCS").is_some() {
        return fs::write(&path, &expected).unwrap();
    }
    let differs = current
        .lines()
        .zip(expected.lines())
        .find(|(actual_line, expected_line)| actual_line != expected_line);
    assert!(
        current == expected,
        "{name} differs from the code, regenerate it with `UPDATE_DOCS=1 cargo test --test integration reference_pages`: {differs:?}",
    );
}

#[test]
fn key_tables_match_the_code() {
    pages().for_each(check_page);
}

#[test]
fn every_tag_is_in_the_reference() {
    let docs = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs");
    for page in pages() {
        let current = fs::read_to_string(docs.join(page.name)).unwrap();
        for variant in tags(page) {
            assert!(
                current.contains(&format!("| **`!{}`** |", variant.tag)),
                "{}: !{}",
                page.name,
                variant.tag
            );
        }
    }
}
