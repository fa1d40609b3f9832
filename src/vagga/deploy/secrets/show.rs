//! Implements `vagga secret --on APP --show`, which prints one value of the deploy file.

use common::cli::output::print_raw;
use vagga_base::failure::{IoErrorContextExt, VaggaError, exit};
use vagga_project::config::VaggaProject;

use super::encryption;
use crate::deploy_file::ApplicationDeployFile;
use crate::plan::values::ciphertext;
use crate::verwalter::VerwalterInvocation;

/// Prints the variable `name` and a newline. `source` selects an environment file.
pub fn variable(
    project: &VaggaProject,
    application: &str,
    name: &str,
    source: Option<&str>,
) -> Result<(), VaggaError> {
    let verwalter = VerwalterInvocation::new(&project.root)?;
    let file = encryption::load(project, &verwalter, application)?;
    let config = &file.config;
    let in_file = |path: &String| config.env_files.get(path)?.get(name);
    let listed = config.secrets.get(name).or(config.environ.get(name));
    let values = match (source, listed) {
        (Some(path), _) => Vec::from_iter(in_file(&encryption::normalize_path(path)?)),
        (None, Some(value)) => vec![value],
        (None, None) => Vec::from_iter(config.env_files.keys().filter_map(in_file)),
    };
    let value = values.first().ok_or_else(|| missing(&file, name))?;
    let fingerprint = |value| ciphertext::fingerprint(&file.fingerprints, value);
    if values
        .iter()
        .any(|other| fingerprint(other) != fingerprint(value))
    {
        let message = format!("the environment files have different values for {name}");
        return Err(VaggaError::new(message)
            .with_exit(exit::USAGE)
            .with_hint("name one file with --as PATH"));
    }
    print(&(encryption::plaintext(&verwalter, &file, name, value)? + "\n"))
}

/// Prints the exact content of the secret file `path`.
pub fn file(project: &VaggaProject, application: &str, path: &str) -> Result<(), VaggaError> {
    let path = encryption::normalize_path(path)?;
    let verwalter = VerwalterInvocation::new(&project.root)?;
    let file = ApplicationDeployFile::load(project, application)?;
    let value = file.config.secret_files.get(&path);
    let value = value.ok_or_else(|| missing(&file, &path))?;
    print(&encryption::plaintext(&verwalter, &file, &path, value)?)
}

fn missing(file: &ApplicationDeployFile, name: &str) -> VaggaError {
    VaggaError::new(format!("{} has no value for {name}", file.name))
        .with_hint("check the name, or set the value without --show")
}

fn print(text: &str) -> Result<(), VaggaError> {
    print_raw(text.as_bytes()).with_action("print the secret")
}
