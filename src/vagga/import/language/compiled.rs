//! Starter configuration for Rust and Go. Both use Debian's compilers. Downloads and build output persist in
//! `~/.cache` and in the project.

use super::database::Database;
use super::place::Place;
use super::{install, Draft};

/// Crates that link against a system library, each with the Debian packages that it needs.
const LIBRARIES: [(&str, &[&str]); 2] = [
    ("openssl-sys", &["pkg-config", "libssl-dev"]),
    ("pq-sys", &["libpq-dev"]),
];

pub fn rust(draft: &mut Draft, place: &Place<'_>, name: &str) -> Result<(), String> {
    let (manifest, lock) = (place.text("Cargo.toml")?, place.text("Cargo.lock")?);
    let database = Database::of(draft, &(manifest + &lock));
    let mut packages = vec!["cargo", "ca-certificates"];
    let needed = LIBRARIES.iter().filter(|(part, _)| lock.contains(part));
    packages.extend(needed.flat_map(|(_, packages)| *packages));
    draft.container(name, vec![install(&packages)], database.environ(&[]));
    let (run, test) = (database.before(&[]), database.before_tests(&[]));
    for (verb, about, before) in [
        ("run", "Run the program", &run),
        ("test", "Run the tests", &test),
        ("build", "Compile", &Vec::new()),
    ] {
        draft.command(place, name, (verb, about), before, &["cargo", verb]);
    }
    draft.command(place, name, ("cargo", "Run cargo"), &[], &["cargo"]);
    Ok(())
}

pub fn go(draft: &mut Draft, place: &Place<'_>, name: &str) -> Result<(), String> {
    let database = Database::of(draft, &place.text("go.mod")?);
    let steps = vec![install(&["golang-go", "git", "ca-certificates"])];
    draft.container(name, steps, database.environ(&[]));
    let (run, test) = (database.before(&[]), database.before_tests(&[]));
    for (verb, about, before, words) in [
        ("run", "Run the program", &run, &["go", "run", "."][..]),
        ("test", "Run the tests", &test, &["go", "test", "./..."]),
        ("build", "Compile", &Vec::new(), &["go", "build", "./..."]),
        ("go", "Run go", &Vec::new(), &["go"]),
    ] {
        draft.command(place, name, (verb, about), before, words);
    }
    Ok(())
}
