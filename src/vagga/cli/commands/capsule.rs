//! The `vagga _capsule` command. It is called from a `!CapsuleCommand` script, which runs in vagga's built-in
//! helper container, to build and run containers and to download files.

use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;
use std::{fs, io};

use common::cli::ShellCompletionKind::Words;
use common::cli::{CliOptions, CommandLineGrammar, EarlyExit, flag, option, options, positional};
use vagga_base::failure::exit;
use vagga_base::fetch::{self, DownloadClient, FileFetchRequest, ProxySettingsSource};
use vagga_base::options::ContainerRebuildPolicy;
use vagga_project::images::build;

use super::{
    BuiltinCommand, CONTAINER, Handler, ProjectStorage, VaggaError, VaggaGlobalOptions, VaggaProject, names,
    output,
};
use crate::{arguments, project, run};

options! {
    struct Options {
        /// One of: build [--force] [--print-version] CONTAINER; run CONTAINER COMMAND; download URL; script URL
        _subcommand: String = positional("subcommand")
            .complete(Words(&["build", "run", "download", "script"])),
        /// Arguments of the subcommand; download and script accept --sha256 HASH and --refresh
        _args: Vec<String> = positional("args").command_line(),
    }

    struct BuildOptions {
        /// Rebuild even if the container is up to date
        force: bool = flag(&["--force"]),
        /// Print the name of the image
        print_version: bool = flag(&["--print-version"]),
        containers: Vec<String> = CONTAINER,
    }

    struct DownloadOptions {
        /// Expected digest of the file
        sha256: Option<String> = option(&["--sha256"], "HASH"),
        /// Download the file even if it is cached
        refresh: bool = flag(&["--refresh"]),
        /// Address of the file, and the arguments for a script
        words: Vec<String> = positional("url").command_line(),
    }
}

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "capsule",
    "Build, run or download from inside a !CapsuleCommand",
    &Handler::<Options>::RawArgs(run_subcommand),
)
.examples(&["vagga _capsule build app", "vagga _capsule run app make test"])
.uncommon();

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
        "build" | "version" => with_options(subcommand, rest, |options| build(globals, options)),
        "run" => run(globals, rest),
        "download" => with_options(subcommand, rest, |options| download(globals, options)),
        "script" => with_options(subcommand, rest, |options| script(globals, options)),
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

/// Parses the arguments of the subcommand `name`, and passes them to `work`.
fn with_options<T: CliOptions>(
    name: &str,
    args: &[String],
    work: impl FnOnce(T) -> Result<u8, VaggaError>,
) -> Result<u8, VaggaError> {
    match CommandLineGrammar::of::<T>(&format!("vagga _capsule {name}")).read(args) {
        Ok(options) => work(options),
        Err(EarlyExit::Help) => output::out(&COMMAND.help(args)),
        Err(EarlyExit::UsageError(text)) => Err(arguments::usage_error(text)),
    }
}

fn build(globals: &VaggaGlobalOptions, options: BuildOptions) -> Result<u8, VaggaError> {
    let [container] = &options.containers[..] else {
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

fn download(globals: &VaggaGlobalOptions, options: DownloadOptions) -> Result<u8, VaggaError> {
    let [url] = &options.words[..] else {
        return Err(usage("expected exactly one URL"));
    };
    let project = project::load_checked(globals)?;
    let path = fetch_cached(&project, url, &options)?;
    output::out(&format!("{}\n", path.display()))
}

fn script(globals: &VaggaGlobalOptions, options: DownloadOptions) -> Result<u8, VaggaError> {
    let (url, arguments) = options
        .words
        .split_first()
        .ok_or_else(|| usage("expected a URL"))?;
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
fn fetch_cached(project: &VaggaProject, url: &str, options: &DownloadOptions) -> Result<PathBuf, VaggaError> {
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
