//! The `vagga _capsule` command. It is called from a `!CapsuleCommand` script, which runs in vagga's built-in
//! helper container, to build and run containers and to download files.

use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;
use std::{fs, io};

use common::cli::{PositionalArg, PositionalArgArity, ShellCompletionKind};
use vagga_base::failure::exit;
use vagga_base::fetch::{self, DownloadClient, FileFetchRequest, ProxySettingsSource};
use vagga_base::options::ContainerRebuildPolicy;
use vagga_project::images::build;

use super::{
    BuiltinCommand, BuiltinCommandHandler, ProjectStorage, VaggaError, VaggaGlobalOptions, VaggaProject,
    names, output,
};
use crate::{project, run};

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "capsule",
    "Build, run or download from inside a !CapsuleCommand",
    BuiltinCommandHandler::RawArgs(run_subcommand),
)
.examples(&["vagga _capsule build app", "vagga _capsule run app make test"])
.positionals(&[
    PositionalArg {
        name: "subcommand",
        arity: PositionalArgArity::Required,
        help: "One of: build [--force] [--print-version] CONTAINER; run CONTAINER COMMAND; download URL; script URL",
        completion: ShellCompletionKind::Words(&["build", "run", "download", "script"]),
    },
    PositionalArg {
        name: "args",
        arity: PositionalArgArity::Rest,
        help: "Arguments of the subcommand; download and script accept --sha256 HASH and --refresh",
        completion: ShellCompletionKind::Nothing,
    },
])
.stop_at_positional()
.uncommon();

/// The options of a `_capsule` subcommand, which precede its positional arguments.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct CapsuleSubcommandOptions {
    force: bool,
    print_version: bool,
    refresh: bool,
    sha256: Option<String>,
}

/// Runs a `_capsule` subcommand. Fails with exit code 127 for an unknown subcommand and with 122 for a usage
/// error.
fn run_subcommand(globals: &VaggaGlobalOptions, args: &[String]) -> Result<u8, VaggaError> {
    if super::is_help_request(args) {
        return output::out(&COMMAND.help(args));
    }
    let Some((subcommand, rest)) = args.split_first() else {
        return Err(usage("a subcommand is required"));
    };
    match subcommand.as_str() {
        "build" | "version" => build(globals, rest),
        "run" => run(globals, rest),
        "download" => download(globals, rest),
        "script" => script(globals, rest),
        other => Err(VaggaError::new(format!("unknown subcommand {other:?}"))
            .with_exit(exit::NO_COMMAND)
            .with_hint("the subcommands of vagga _capsule are build, run, download and script")),
    }
}

fn usage(message: &str) -> VaggaError {
    let text = format!(
        "Usage:\n  vagga _capsule build [--force] [--print-version] CONTAINER\n  vagga _capsule run CONTAINER COMMAND [ARG...]\n  \
         vagga _capsule download [--sha256 HASH] [--refresh] URL\n  \
         vagga _capsule script [--sha256 HASH] [--refresh] URL [ARG...]\n\nvagga _capsule: {message}"
    );
    VaggaError::usage(text)
}

/// Parses the leading options, which must be in `allowed`, and returns them with the remaining arguments.
fn parse_options<'a>(
    args: &'a [String],
    allowed: &[&str],
) -> Result<(CapsuleSubcommandOptions, &'a [String]), VaggaError> {
    let mut options = CapsuleSubcommandOptions::default();
    let mut rest = args;
    while let Some((word, after)) = rest.split_first().filter(|(word, _)| word.starts_with("--")) {
        if !allowed.contains(&word.as_str()) {
            return Err(usage(&format!("Unknown option {word}")));
        }
        rest = after;
        match word.as_str() {
            "--force" => options.force = true,
            "--print-version" => options.print_version = true,
            "--refresh" => options.refresh = true,
            _ => {
                let (value, after) = rest
                    .split_first()
                    .ok_or_else(|| usage("--sha256 requires an argument"))?;
                options.sha256 = Some(value.clone());
                rest = after;
            }
        }
    }
    Ok((options, rest))
}

fn build(globals: &VaggaGlobalOptions, args: &[String]) -> Result<u8, VaggaError> {
    let (options, rest) = parse_options(args, &["--force", "--print-version"])?;
    let [container] = rest else {
        return Err(usage("expected exactly one CONTAINER"));
    };
    let project = project::load_checked(globals)?;
    names::check_container(&project.config, container)?;
    let storage = ProjectStorage::open(&project)?;
    let image = build::ensure(
        &project,
        &storage,
        container,
        ContainerRebuildPolicy::Normal,
        options.force,
    )?;
    if options.print_version {
        output::out(&format!(
            "{}\n",
            image.dir.file_name().unwrap_or_default().to_string_lossy()
        ))
    } else {
        Ok(0)
    }
}

fn run(globals: &VaggaGlobalOptions, args: &[String]) -> Result<u8, VaggaError> {
    let Some((container, argv)) = args.split_first().filter(|(_, argv)| !argv.is_empty()) else {
        return Err(usage("expected CONTAINER and COMMAND"));
    };
    let project = project::load_checked(globals)?;
    run::in_container(&project, globals, container, false, argv, None)
}

fn download(globals: &VaggaGlobalOptions, args: &[String]) -> Result<u8, VaggaError> {
    let (options, rest) = parse_options(args, &["--sha256", "--refresh"])?;
    let [url] = rest else {
        return Err(usage("expected exactly one URL"));
    };
    let project = project::load_checked(globals)?;
    let path = fetch_cached(&project, url, &options)?;
    output::out(&format!("{}\n", path.display()))
}

fn script(globals: &VaggaGlobalOptions, args: &[String]) -> Result<u8, VaggaError> {
    let (options, rest) = parse_options(args, &["--sha256", "--refresh"])?;
    let (url, arguments) = rest.split_first().ok_or_else(|| usage("expected a URL"))?;
    let project = project::load_checked(globals)?;
    let path = fetch_cached(&project, url, &options)?;
    let exec_error = |e: io::Error| VaggaError::new(format!("cannot run {}: {e}", path.display()));
    let mode = fs::metadata(&path).map_err(exec_error)?.permissions().mode();
    if mode & 0o111 != 0o111 {
        fs::set_permissions(&path, fs::Permissions::from_mode(mode | 0o755)).map_err(exec_error)?;
    }
    Err(exec_error(Command::new(&path).args(arguments).exec()))
}

/// Downloads `url` into the cache, unless it is already there and `--refresh` is not given. Returns the
/// file's path.
fn fetch_cached(
    project: &VaggaProject,
    url: &str,
    options: &CapsuleSubcommandOptions,
) -> Result<PathBuf, VaggaError> {
    let storage = ProjectStorage::open(project)?.for_downloads()?;
    let fail = |e: fetch::FileFetchError| VaggaError::from(e);
    let urls = [url.to_string()];
    let request = FileFetchRequest {
        urls: &urls,
        sha256: options.sha256.as_deref(),
        cache: &storage.cache,
        project: &project.root,
        external_volumes: &project.settings.external_volumes,
    };
    let proxies = ProxySettingsSource::from_setting(project.settings.proxy_env_vars);
    let client = || DownloadClient::new(&proxies);
    let fetched = if options.refresh {
        fetch::refresh(&mut None, &request, client, &mut |_, _| ())
    } else {
        fetch::fetch(&mut None, &request, client, &mut |_, _| ())
    };
    fetched.map_err(fail)
}
