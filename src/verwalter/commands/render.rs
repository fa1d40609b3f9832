//! The `verwalter_render` command, which applies one role from its template directory or a built-in template.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::Path;
use std::time::Duration;
use std::{env, io};

use common::cli::output::print_stderr;
use sys::deadline;
use sys::fs::{FileLock, LockedTempDir, try_lock_file};
use verwalter_model::failure::{CommandFailure, run_command};
use verwalter_node::builtin_templates;
use verwalter_node::builtin_templates::BuiltinTemplate;
use verwalter_node::deployment_logs::external::ExternalLogDirs;
use verwalter_node::deployment_logs::marker::DeploymentLogMarker;
use verwalter_node::deployment_logs::{DeploymentLogStream, DeploymentLogWriter};
use verwalter_node::render::builtin_steps::BuiltinRenderSteps;
use verwalter_node::render::flags::{RenderOptions, TOOL};
use verwalter_node::render::input::RoleRenderParams;
use verwalter_node::render::process::RenderCommandRunner;
use verwalter_node::render::run::RoleRenderSession;
use verwalter_node::render::{RoleRenderError, exit, prepare, render_error, report, run};

/// The maximum time to wait for another process to finish rendering the same role.
const ROLE_LOCK_TIMEOUT: Duration = Duration::from_secs(60);

/// Runs `verwalter_render` and returns its exit code.
pub fn main() -> i32 {
    run_command(&TOOL, |options| {
        render(&options)
            .map_err(|error| CommandFailure::outcome(error.code, format!("Fatal error: {}", error.message)))
    })
}

fn render(options: &RenderOptions) -> Result<(), RoleRenderError> {
    let input = RoleRenderParams::read(options)?;
    let builtin = BuiltinTemplate::selected_by(&input.variables).filter(|_| !input.is_check);
    let is_restore = options.restore_network;
    let external_log_dirs = if input.is_check || builtin.is_some() {
        ExternalLogDirs::default()
    } else {
        ExternalLogDirs::load(&input.config_dir).or_else(|e| render_error(exit::INVALID_ARGUMENTS, e))?
    };
    let runner = RenderCommandRunner::new(input.timeout)
        .or_else(|e| render_error(exit::INVALID_ARGUMENTS, format!("signals: {e}")))?;
    let temp_dir = builtin
        .filter(|_| !input.dry_run)
        .and_then(|_| BuiltinTemplate::memory_dir())
        .unwrap_or_else(env::temp_dir);
    let scratch = if input.dry_run {
        None
    } else {
        Some(LockedTempDir::new(&temp_dir, "verwalter").or_else(|e| {
            render_error(
                exit::INVALID_ARGUMENTS,
                format!(
                    "cannot create a temporary directory in {}: {e}",
                    temp_dir.display()
                ),
            )
        })?)
    };
    let scratch_dir = scratch
        .as_ref()
        .map_or(Path::new("/tmp/verwalter"), LockedTempDir::path);
    let jobs = match builtin {
        Some(_) => Vec::new(),
        None => prepare::prepare(
            &input.template_dir,
            &input.variables,
            &input.role,
            input.is_removal,
            scratch_dir,
        )
        .or_else(|e| render_error(exit::INVALID_TEMPLATES, e))?,
    };
    let logs = match input.dry_run || is_restore {
        true => Ok(DeploymentLogWriter::stdout()),
        // The `--report` option means that the verwalter daemon started this process. The daemon checked the
        // log directory when it started. If the directory has disappeared since then, render without logs
        // instead of failing.
        false if options.report => Ok(DeploymentLogWriter::open(&input.log_dir).unwrap_or_else(|e| {
            run::warn_log_unwritable(&e);
            DeploymentLogWriter::discard()
        })),
        false => DeploymentLogWriter::open(&input.log_dir),
    };
    let fail = |e: io::Error| RoleRenderError {
        code: exit::DIRECTORY_UNAVAILABLE,
        message: format!("cannot use the log directory {}: {e}", input.log_dir.display()),
    };
    let logs = logs.map_err(fail)?;
    // A logging failure must never prevent the role from being applied.
    let stream = DeploymentLogStream::Role(input.role.clone());
    let role_log = logs.open_latest(&stream).or_else(|e| {
        run::warn_log_unwritable(&e);
        DeploymentLogWriter::discard().open_latest(&stream)
    });
    let role_log = role_log.map_err(fail)?;
    let _lock = if input.dry_run || is_restore {
        None
    } else {
        Some(lock_role(&logs, &input)?)
    };
    let mut session = RoleRenderSession {
        input: &input,
        logs: &logs,
        role_log,
        external_log_dirs,
        runner,
        failure_output: String::new(),
        written_files: Vec::new(),
        initial_digests: BTreeMap::new(),
        is_in_condition: false,
    };
    if let Some(template) = builtin {
        let mut steps = BuiltinRenderSteps {
            session: &mut session,
            scratch_dir,
        };
        if is_restore {
            return builtin_templates::restore_network(&mut steps);
        }
        let action = String::from("builtin");
        steps
            .session
            .write_marker(&DeploymentLogMarker::ActionStart(action.clone()));
        let result = template.apply(&mut steps);
        if let Err(error) = &result {
            session.log_line(&format!("ERROR: {}", error.message));
        }
        session.write_marker(&DeploymentLogMarker::ActionFinish(action));
        result?;
    }
    session.write_templates(&jobs)?;
    session.run(&jobs)?;
    if options.report && !input.dry_run {
        // The role (application) is already applied, so a failure to print the list of written files is not
        // fatal. The only consequence is that the daemon cannot detect later changes to those files.
        report::print(session.written_files).unwrap_or_else(|e| {
            print_stderr(&format!(
                "warning: the role was applied, but its list of written files cannot be sent to the \
                 verwalter daemon: {e}; the daemon will not notice changes to those files until it applies \
                 the role again\n"
            ))
        });
    }
    Ok(())
}

/// Acquires the lock that serializes renders of a role across processes.
///
/// If there is no log directory, the template directory is locked instead. That lock serializes all roles
/// with the same templates.
fn lock_role(logs: &DeploymentLogWriter, input: &RoleRenderParams) -> Result<FileLock, RoleRenderError> {
    let role = &input.role;
    let fallback_dir = match BuiltinTemplate::selected_by(&input.variables) {
        Some(_) => &input.config_dir,
        None => &input.template_dir,
    };
    let try_lock = || {
        logs.try_lock_role(role)
            .or_else(|_| try_lock_file(File::open(fallback_dir)?, true))
    };
    match deadline::wait_for(ROLE_LOCK_TIMEOUT, Duration::from_millis(100), try_lock) {
        Ok(None) => {
            let message = format!(
                "timed out after {ROLE_LOCK_TIMEOUT:?} waiting for another process to finish rendering \
                         role {role:?}; try again when that process has exited"
            );
            render_error(exit::INVALID_ARGUMENTS, message)
        }
        Ok(Some(lock)) => Ok(lock),
        Err(e) => render_error(
            exit::DIRECTORY_UNAVAILABLE,
            format!(
                "cannot lock role {role:?}: {e}; check that its template directory {} is readable",
                input.template_dir.display()
            ),
        ),
    }
}
