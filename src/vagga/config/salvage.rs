//! Recovers the valid commands and containers from an invalid configuration file. The result is used only to
//! find further problems and is never run.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::de::DeserializeOwned;

use super::command::{CapsuleInfo, Common, MainCommand, Run};
use super::schema::CONFIG;
use super::{Config, Container};
use crate::config::keys::Typed;
use crate::config::{Document, Kind, PathRule};

/// Returns the valid parts of `document`. Invalid commands and containers are replaced by empty placeholders
/// with the same names.
pub fn config(document: &Document) -> Config {
    let paths = Kind::List(&Kind::Path(PathRule::Any));
    let mixins: Option<Vec<PathBuf>> = document.part("mixins", &paths).and_then(|v| v.decode().ok());
    Config {
        minimum_vagga: None,
        mixins: mixins.unwrap_or_default(),
        commands: section(document, "commands", &MainCommand::KIND, nothing),
        containers: match empty_container() {
            Some(empty) => section(document, "containers", &Container::KIND, || empty.clone()),
            None => BTreeMap::new(),
        },
    }
}

fn section<T: DeserializeOwned>(
    document: &Document,
    name: &str,
    kind: &Kind,
    stand_in: impl Fn() -> T,
) -> BTreeMap<String, T> {
    let parts = document.parts(name, kind).into_iter();
    parts
        .map(|(name, value)| {
            let value = value.and_then(|v| v.decode().ok());
            (name, value.unwrap_or_else(&stand_in))
        })
        .collect()
}

fn nothing() -> MainCommand {
    MainCommand::CapsuleCommand(CapsuleInfo {
        common: Common::default(),
        run: Run::Shell(String::new()),
        work_dir: None,
        accepts_arguments: None,
        environ: BTreeMap::new(),
        uids: Vec::new(),
        gids: Vec::new(),
    })
}

/// Returns a container with no build steps and the schema's default values.
fn empty_container() -> Option<Container> {
    let text = "containers: {empty: {setup: []}}";
    let mut config: Config = Document::parse("", text).decode(&CONFIG).ok()?;
    config.containers.remove("empty")
}
