//! Generates the parts of an initial `vagga.yaml` for Rust and Go projects. Both use Debian's compilers.
//! Downloads and build output persist in `~/.cache` and in the project.

use super::component::ProjectLanguageDir;
use super::database::PostgresServerRequirement;
use super::{StarterVaggaConfig, install};

/// Crates that link against a system library, each with the Debian packages that it needs.
const NATIVE_DEPENDENCIES: [(&str, &[&str]); 2] = [
    ("openssl-sys", &["pkg-config", "libssl-dev"]),
    ("pq-sys", &["libpq-dev"]),
];

pub fn add_rust(
    draft: &mut StarterVaggaConfig,
    component: &ProjectLanguageDir<'_>,
    name: &str,
) -> Result<(), String> {
    let (manifest, lock) = (
        component.read_text("Cargo.toml")?,
        component.read_text("Cargo.lock")?,
    );
    let database = PostgresServerRequirement::detect(draft, &(manifest + &lock));
    let mut packages = vec!["cargo", "ca-certificates"];
    let needed = NATIVE_DEPENDENCIES.iter().filter(|(part, _)| lock.contains(part));
    packages.extend(needed.flat_map(|(_, packages)| *packages));
    draft.add_container(name, vec![install(&packages)], database.environ(&[]));
    let (run, test) = (database.prerequisites(&[]), database.test_prerequisites(&[]));
    for (verb, description, prerequisites) in [
        ("run", "Run the program", &run),
        ("test", "Run the tests", &test),
        ("build", "Compile", &Vec::new()),
    ] {
        draft.add_command(
            component,
            name,
            (verb, description),
            prerequisites,
            &["cargo", verb],
        );
    }
    draft.add_command(component, name, ("cargo", "Run cargo"), &[], &["cargo"]);
    Ok(())
}

pub fn add_go(
    draft: &mut StarterVaggaConfig,
    component: &ProjectLanguageDir<'_>,
    name: &str,
) -> Result<(), String> {
    let database = PostgresServerRequirement::detect(draft, &component.read_text("go.mod")?);
    let steps = vec![install(&["golang-go", "git", "ca-certificates"])];
    draft.add_container(name, steps, database.environ(&[]));
    let (run, test) = (database.prerequisites(&[]), database.test_prerequisites(&[]));
    for (verb, description, prerequisites, args) in [
        ("run", "Run the program", &run, &["go", "run", "."][..]),
        ("test", "Run the tests", &test, &["go", "test", "./..."]),
        ("build", "Compile", &Vec::new(), &["go", "build", "./..."]),
        ("go", "Run go", &Vec::new(), &["go"]),
    ] {
        draft.add_command(component, name, (verb, description), prerequisites, args);
    }
    Ok(())
}
