//! Starter configuration for Node.js. Packages are installed in the project's `node_modules`, where bundlers
//! write their caches and editors look for them.

use serde_json::Value;

use crate::vagga::import::yaml::Yaml;

use super::database::Database;
use super::place::Place;
use super::{install, pairs, step, Draft};

/// Common `package.json` scripts that become vagga commands, in the order in which they are generated.
const SCRIPTS: [&str; 9] = [
    "dev",
    "start",
    "serve",
    "test",
    "build",
    "preview",
    "lint",
    "typecheck",
    "format",
];
/// Entry point files to look for if `package.json` has no script that starts the application.
const PROGRAMS: [&str; 5] = ["server.js", "app.js", "index.js", "src/server.js", "src/index.js"];

/// A Node.js package manager: npm, pnpm or Yarn.
struct Manager {
    name: &'static str,
    /// The npm package that provides the package manager, unless it is bundled with Node.js.
    package: Option<String>,
    /// Environment variables that relocate the package manager's cache, unless it defaults to `~/.cache`.
    environ: &'static [(&'static str, &'static str)],
}

pub fn add(draft: &mut Draft, place: &Place<'_>, name: &str) -> Result<(), String> {
    let text = place.text("package.json")?;
    let manifest: Value = serde_json::from_str(text.trim_start_matches('\u{feff}'))
        .map_err(|e| format!("{}: {e}", place.path("package.json")))?;
    let manager = manager(place, &manifest);
    let database = Database::of(draft, &text);
    let mut steps = vec![install(&["nodejs", "npm"])];
    if let Some(package) = &manager.package {
        // Node.js is already installed. This setting avoids also installing a compiler for native packages.
        steps.push(step("NpmConfig", pairs(&[("install-node", "false")])));
        steps.push(step("NpmInstall", Yaml::texts([package])));
    }
    draft.container(name, steps, database.environ(manager.environ));

    let words: &[&str] = match manager.name {
        "npm" => &["npm", "install", "--no-audit", "--no-fund"],
        other => &[other, "install"],
    };
    let about = "Install the dependencies (other commands do this automatically)";
    let first = draft.command(place, name, ("install", about), &[], words);
    draft.before.push(first.clone());
    let (before, before_tests) = (database.before(&[&first]), database.before_tests(&[&first]));
    let script = |name: &str| manifest.get("scripts")?.get(name)?.as_str();
    for known in SCRIPTS {
        // Skip the placeholder `test` script that `npm init` generates.
        let Some(text) = script(known).filter(|text| !text.contains("no test specified")) else {
            continue;
        };
        let about = format!("Run `{}`", text.chars().take(60).collect::<String>());
        let mut words = vec![manager.name, "run", known];
        if manager.name == "npm" {
            words.push("--");
        }
        let before = if known == "test" { &before_tests } else { &before };
        draft.command(place, name, (known, &about), before, &words);
    }
    let can_start = SCRIPTS[..3].iter().any(|name| script(name).is_some());
    match place.first(&PROGRAMS).filter(|_| !can_start) {
        Some(file) => draft.command(place, name, ("run", "Run the program"), &before, &["node", file]),
        None => draft.command(place, name, ("node", "Run Node"), &before, &["node"]),
    };
    Ok(())
}

/// Detects the package manager from the `packageManager` field of `package.json` or from the lock file.
fn manager(place: &Place<'_>, manifest: &Value) -> Manager {
    let said = manifest.get("packageManager").and_then(Value::as_str);
    let (said, version) = said.and_then(|said| said.split_once('@')).unwrap_or_default();
    let version = version.split('+').next().filter(|version| !version.is_empty());
    let package = |name: &str, default: &str| Some(format!("{name}@{}", version.unwrap_or(default)));
    if said == "pnpm" || place.has("pnpm-lock.yaml") {
        return Manager {
            name: "pnpm",
            package: package("pnpm", "10"),
            environ: &[("npm_config_store_dir", "/tmp/.cache/pnpm")],
        };
    }
    if said == "yarn" || place.has("yarn.lock") {
        let is_old = version.is_none_or(|version| version.starts_with("1."));
        return Manager {
            name: "yarn",
            package: match is_old {
                true => package("yarn", "1"),
                false => package("@yarnpkg/cli-dist", ""),
            },
            environ: match is_old {
                true => &[],
                false => &[("YARN_GLOBAL_FOLDER", "/tmp/.cache/yarn")],
            },
        };
    }
    Manager {
        name: "npm",
        package: None,
        environ: &[],
    }
}
