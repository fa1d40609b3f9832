//! Generates the parts of an initial `vagga.yaml` for Node.js projects. Packages are installed in the
//! project's `node_modules`, where bundlers write their caches and editors look for packages.

use serde_json::Value;
use vagga_base::yaml::GeneratedYamlValue;

use super::component::ProjectLanguageDir;
use super::database::PostgresServerRequirement;
use super::{StarterVaggaConfig, install, pairs, step};

/// Common `package.json` scripts that become vagga commands, in the order in which they are generated.
const COMMON_SCRIPTS: [&str; 9] = [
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
const ENTRY_POINTS: [&str; 5] = ["server.js", "app.js", "index.js", "src/server.js", "src/index.js"];

/// A Node.js package manager: npm, pnpm or Yarn.
struct NodeJsPackageManager {
    name: &'static str,
    /// The npm package that provides the package manager, unless it is bundled with Node.js.
    package: Option<String>,
    /// Environment variables that move the package manager's cache to `~/.cache`. Empty if the cache is there
    /// by default.
    environ: &'static [(&'static str, &'static str)],
}

pub fn add(
    draft: &mut StarterVaggaConfig,
    component: &ProjectLanguageDir<'_>,
    name: &str,
) -> Result<(), String> {
    let text = component.read_text("package.json")?;
    let manifest: Value =
        serde_json::from_str(&text).map_err(|e| format!("{}: {e}", component.path("package.json")))?;
    let manager = detect_package_manager(component, &manifest);
    let database = PostgresServerRequirement::detect(draft, &text);
    let mut steps = vec![install(&["nodejs", "npm"])];
    if let Some(package) = &manager.package {
        // The previous build step already installs Node.js. Setting `install-node: false` keeps `!NpmInstall`
        // from also installing a compiler for native packages.
        steps.push(step("NpmConfig", pairs(&[("install-node", "false")])));
        steps.push(step("NpmInstall", GeneratedYamlValue::texts([package])));
    }
    draft.add_container(name, steps, database.environ(manager.environ));

    let args: &[&str] = match manager.name {
        "npm" => &["npm", "install", "--no-audit", "--no-fund"],
        other => &[other, "install"],
    };
    let description = "Install the dependencies (other commands do this automatically)";
    let install_command = draft.add_command(component, name, ("install", description), &[], args);
    draft.prerequisites.push(install_command.clone());
    let (prerequisites, test_prerequisites) = (
        database.prerequisites(&[&install_command]),
        database.test_prerequisites(&[&install_command]),
    );
    let script = |name: &str| manifest.get("scripts")?.get(name)?.as_str();
    for script_name in COMMON_SCRIPTS {
        // Skip the placeholder `test` script that `npm init` generates.
        let Some(text) = script(script_name).filter(|text| !text.contains("no test specified")) else {
            continue;
        };
        let description = format!("Run `{}`", text.chars().take(60).collect::<String>());
        let mut args = vec![manager.name, "run", script_name];
        if manager.name == "npm" {
            args.push("--");
        }
        let prerequisites = if script_name == "test" {
            &test_prerequisites
        } else {
            &prerequisites
        };
        draft.add_command(component, name, (script_name, &description), prerequisites, &args);
    }
    let can_start = COMMON_SCRIPTS[..3].iter().any(|name| script(name).is_some());
    match component.first_existing(&ENTRY_POINTS).filter(|_| !can_start) {
        Some(file) => draft.add_command(
            component,
            name,
            ("run", "Run the program"),
            &prerequisites,
            &["node", file],
        ),
        None => draft.add_command(component, name, ("node", "Run Node"), &prerequisites, &["node"]),
    };
    Ok(())
}

/// Detects the package manager from the `packageManager` field of `package.json` or from the lock file.
fn detect_package_manager(component: &ProjectLanguageDir<'_>, manifest: &Value) -> NodeJsPackageManager {
    let declared = manifest.get("packageManager").and_then(Value::as_str);
    let (declared, version) = declared
        .and_then(|declared| declared.split_once('@'))
        .unwrap_or_default();
    let version = version.split('+').next().filter(|version| !version.is_empty());
    let package = |name: &str, default: &str| Some(format!("{name}@{}", version.unwrap_or(default)));
    if declared == "pnpm" || component.has_file("pnpm-lock.yaml") {
        return NodeJsPackageManager {
            name: "pnpm",
            package: package("pnpm", "10"),
            environ: &[("npm_config_store_dir", "/tmp/.cache/pnpm")],
        };
    }
    if declared == "yarn" || component.has_file("yarn.lock") {
        let is_classic = version.is_none_or(|version| version.starts_with("1."));
        return NodeJsPackageManager {
            name: "yarn",
            package: if is_classic {
                package("yarn", "1")
            } else {
                package("@yarnpkg/cli-dist", "")
            },
            environ: if is_classic {
                &[]
            } else {
                &[("YARN_GLOBAL_FOLDER", "/tmp/.cache/yarn")]
            },
        };
    }
    NodeJsPackageManager {
        name: "npm",
        package: None,
        environ: &[],
    }
}
