//! Implements `vagga secret --on APP`, which encrypts a value and stores it in the deploy file.

use std::path::Path;

use common::application::command_line::EncryptOptions;
use common::cli::ToArgs;
use common::config::document::normalize_relative;
use vagga_base::failure::{IoErrorContextExt, VaggaError, exit};
use vagga_base::fetch::digest::hex;
use vagga_project::config::VaggaProject;

use super::{assignment, input as secret_input};
use crate::deploy_file::{ApplicationDeployConfig, ApplicationDeployFile, edit as deploy_file_edit};
use crate::migrate;
use crate::plan::values::ciphertext;
use crate::plan::values::production_values::ValuesByName;
use crate::verwalter::VerwalterInvocation;

/// Gives the secrets `names` one value.
pub fn set_variables(
    project: &VaggaProject,
    application: &str,
    names: &[String],
    is_random: bool,
) -> Result<(), VaggaError> {
    if !names.iter().all(|name| is_variable_name(name)) {
        // The argument may be `NAME=VALUE`, so the message does not repeat it.
        return Err(VaggaError::new(
            "the name of a secret must consist of letters, digits, \"_\", \".\" and \"-\"",
        )
        .with_exit(exit::USAGE)
        .with_hint("pass only the variable's name; vagga reads the value from a prompt or standard input"));
    }
    let verwalter = VerwalterInvocation::new(&project.root)?;
    let file = ApplicationDeployFile::load(project, application)?;
    if let Some(name) = names.iter().find(|name| file.config.environ.contains_key(*name)) {
        let error = file.error(
            &["environ", name],
            &format!("{name} already has an unencrypted value"),
        );
        return Err(error.with_hint("remove it from `environ` first"));
    }
    let label = names.join(", ");
    let value = read_or_generate(&label, false, is_random)?;
    // The user may have edited the file during the prompt.
    let file = load(project, &verwalter, application)?;
    let config = assignment::with_secret(project, &verwalter, &file, names, &value)?;
    write(&file, &config, &label)
}

pub fn is_variable_name(name: &str) -> bool {
    !name.is_empty()
        && name
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "_.-".contains(c))
}

/// Sets the production content of the mounted project file `path`.
pub fn set_file(
    project: &VaggaProject,
    application: &str,
    path: &str,
    is_random: bool,
) -> Result<(), VaggaError> {
    let path = normalize_path(path)?;
    let verwalter = VerwalterInvocation::new(&project.root)?;
    let content = read_or_generate(&path, true, is_random)?;
    let file = load(project, &verwalter, application)?;
    let encrypted = encrypt(
        &verwalter,
        &file,
        &[(path.clone(), content)].into(),
        &file.config.secret_files,
    )?;
    let mut config = file.config.clone();
    config.add_secret_files(project, encrypted);
    write(&file, &config, &path)
}

fn read_or_generate(label: &str, is_file: bool, is_random: bool) -> Result<String, VaggaError> {
    if is_random {
        return generate();
    }
    secret_input::read(label, is_file)
}

/// Loads the deploy file, together with the means to compare its secrets.
pub fn load(
    project: &VaggaProject,
    verwalter: &VerwalterInvocation,
    application: &str,
) -> Result<ApplicationDeployFile, VaggaError> {
    let mut file = ApplicationDeployFile::load(project, application)?;
    file.fingerprints = verwalter.fingerprints(application)?.clone();
    Ok(file)
}

/// Returns the project path `path` as the deploy file spells it.
pub fn normalize_path(path: &str) -> Result<String, VaggaError> {
    let normalized = normalize_relative(Path::new(path)).filter(|path| path.file_name().is_some());
    normalized.map(|path| path.display().to_string()).ok_or_else(|| {
        VaggaError::new(format!("{path:?} is not a file in the project"))
            .with_exit(exit::USAGE)
            .with_hint("write the path relative to the project directory, without `..`")
    })
}

pub fn generate() -> Result<String, VaggaError> {
    Ok(hex(&sys::random::bytes::<32>().with_action("generate a secret")?))
}

/// Encrypts `plaintexts`. An unchanged value keeps its ciphertext from `previous`, so that no service restarts.
pub fn encrypt(
    verwalter: &VerwalterInvocation,
    file: &ApplicationDeployFile,
    plaintexts: &ValuesByName,
    previous: &ValuesByName,
) -> Result<ValuesByName, VaggaError> {
    let mut encrypted = convert(
        verwalter,
        "encrypt",
        EncryptOptions { json: true },
        file,
        plaintexts,
    )?;
    encrypted.retain(|_, value| ciphertext::is_encrypted(value));
    if !encrypted.keys().eq(plaintexts.keys()) {
        return Err(VaggaError::new(format!(
            "cannot encrypt the secret, so {} is unchanged; see the error above",
            file.name
        )));
    }
    for (name, value) in &mut encrypted {
        if let Some(old) = previous
            .get(name)
            .filter(|old| file.fingerprints.are_equivalent(old, value))
        {
            value.clone_from(old);
        }
    }
    Ok(encrypted)
}

/// Has a node decrypt `secrets`.
pub fn decrypt(
    verwalter: &VerwalterInvocation,
    file: &ApplicationDeployFile,
    secrets: &ValuesByName,
) -> Result<ValuesByName, VaggaError> {
    let plaintexts = convert(verwalter, "decrypt", (), file, secrets)?;
    if !plaintexts.keys().eq(secrets.keys()) {
        return Err(VaggaError::new(format!(
            "cannot decrypt the values of {}; see the error above",
            file.name
        ))
        .with_hint(format!(
            "to replace a whole file without reading it, run `{}`",
            file.secret_command("--env-file FILE")
        )));
    }
    Ok(plaintexts)
}

/// Returns the text of a `value` of the deploy file, which may be unencrypted. `name` identifies it in errors.
pub fn plaintext(
    verwalter: &VerwalterInvocation,
    file: &ApplicationDeployFile,
    name: &str,
    value: &str,
) -> Result<String, VaggaError> {
    if !ciphertext::is_encrypted(value) {
        return Ok(value.into());
    }
    let plaintexts = decrypt(verwalter, file, &[(name.into(), value.into())].into())?;
    Ok(plaintexts.into_values().collect())
}

/// Passes `values` through `verwalter app`. The result is empty if that command fails.
fn convert(
    verwalter: &VerwalterInvocation,
    subcommand: &str,
    options: impl ToArgs,
    file: &ApplicationDeployFile,
    values: &ValuesByName,
) -> Result<ValuesByName, VaggaError> {
    if values.is_empty() {
        return Ok(ValuesByName::new());
    }
    let command = verwalter.app(subcommand, &file.application, options)?;
    let output = verwalter.run_piped(command, &serde_json::json!(values).to_string())?;
    let converted = serde_json::from_slice(&output.stdout).ok();
    Ok(converted.filter(|_| output.status.success()).unwrap_or_default())
}

/// Applies `change` to the current contents of `file`, and reports that `label` was written.
pub fn store(
    project: &VaggaProject,
    file: &ApplicationDeployFile,
    label: &str,
    change: impl FnOnce(&mut ApplicationDeployConfig),
) -> Result<(), VaggaError> {
    // The user may have edited the file during the prompt.
    let mut current = ApplicationDeployFile::load(project, &file.application)?;
    current.fingerprints = file.fingerprints.clone();
    let mut config = current.config.clone();
    change(&mut config);
    write(&current, &config, label)
}

fn write(
    file: &ApplicationDeployFile,
    config: &ApplicationDeployConfig,
    label: &str,
) -> Result<(), VaggaError> {
    save(file, config)?;
    common::report!(
        "wrote {label} to {}; apply it with `vagga deploy --on {}`",
        file.name,
        file.application
    );
    Ok(())
}

/// Writes `config` to `file`, which comes from [`load`].
pub fn save(file: &ApplicationDeployFile, config: &ApplicationDeployConfig) -> Result<(), VaggaError> {
    deploy_file_edit::save(file, &migrate::without_plain_hashes(config, &file.fingerprints))
}
