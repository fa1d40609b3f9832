//! Matches the source of a `COPY` or a bind mount against paths that need not exist in the checkout.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};

use vagga_base::selection::{CompiledFileFilter, DockerignoreFile, compile_path_glob};

use super::context::DockerBuildContext;
use super::instruction::DockerfileCopyInstruction;
use super::release_context::ProductionFile;
use super::sources::{has_wildcards, normalize};

/// One source pattern that reads the build context.
pub struct ContextSource<'a> {
    pub context: &'a DockerBuildContext,
    pub pattern: &'a str,
    exclude: &'a [String],
    parents: bool,
}

/// The way in which a source pattern selects one file.
pub struct SelectedFile {
    /// The path below the destination directory.
    pub copied_name: PathBuf,
    /// Whether the pattern matches the file itself instead of a directory above it.
    pub is_direct: bool,
}

impl<'a> ContextSource<'a> {
    pub fn of_copy(
        copy: &'a DockerfileCopyInstruction,
        context: &'a DockerBuildContext,
        pattern: &'a str,
    ) -> Self {
        ContextSource {
            exclude: &copy.exclude,
            parents: copy.parents,
            ..ContextSource::of_mount(context, pattern)
        }
    }

    pub fn of_mount(context: &'a DockerBuildContext, pattern: &'a str) -> Self {
        ContextSource {
            context,
            pattern,
            exclude: &[],
            parents: false,
        }
    }

    /// Returns how the pattern selects the project file `path`.
    pub fn select(&self, path: &Path) -> Option<SelectedFile> {
        let file = self.locate(path)?;
        let rules = [(&self.context.secret_files, &path.to_path_buf())];
        let is_no_secret = CompiledFileFilter::unless_ignored(rules)
            .ok()?
            .may_select_source(false);
        (is_no_secret && self.passes(&self.context.ignored, path, &file)).then_some(file)
    }

    /// Returns whether the pattern selects the project path `path`, or names something below it.
    pub fn overlaps(&self, path: &Path) -> bool {
        let is_above_source = self.name_of(path).is_some_and(|name| {
            let parts = normalize(self.pattern);
            parts.iter().count() > name.iter().count() && parts.iter().zip(name).all(matches_part)
        });
        is_above_source || self.select(path).is_some()
    }

    /// Returns the selected production files.
    pub fn env_files(&self) -> Vec<(SelectedFile, &'a ProductionFile)> {
        let files = self.context.release.env_files().iter();
        Vec::from_iter(files.filter_map(|(path, file)| Some((self.select(path)?, file))))
    }

    /// Returns each `.git` that Docker would copy, with the project path of its checkout.
    pub fn git_dirs(&self) -> Vec<(SelectedFile, &'a PathBuf)> {
        let select = |checkout: &'a PathBuf| {
            let git_dir = checkout.join(".git");
            let has_entry = |name: &&str| {
                let path = git_dir.join(name);
                let file = self.locate(&path);
                file.is_some_and(|file| self.passes(&self.context.explicitly_ignored, &path, &file))
            };
            let file = self.locate(&git_dir)?;
            ["HEAD", "objects"]
                .iter()
                .all(has_entry)
                .then_some((file, checkout))
        };
        self.context.checkouts.iter().filter_map(select).collect()
    }

    /// Returns whether the pattern names only a production file or `.git`, so that the checkout has nothing to copy.
    pub fn is_generated(&self) -> bool {
        !has_wildcards(self.pattern)
            && (self.env_files().iter().any(|(file, _)| file.is_direct)
                || self.git_dirs().iter().any(|(file, _)| file.is_direct))
    }

    fn name_of<'p>(&self, path: &'p Path) -> Option<&'p Path> {
        path.strip_prefix(normalize(&self.context.dir)).ok()
    }

    /// Matches the pattern without the rules that exclude files.
    fn locate(&self, path: &Path) -> Option<SelectedFile> {
        let name = self.name_of(path)?;
        let parts = normalize(self.pattern);
        let depth = parts.iter().count();
        if depth > name.iter().count() || !parts.iter().zip(name).all(matches_part) {
            return None;
        }
        let is_direct = depth == name.iter().count();
        let skipped = match self.pattern.split_once("/./") {
            _ if !self.parents => depth - usize::from(is_direct),
            Some((base, _)) => normalize(base).iter().count(),
            None => 0,
        };
        Some(SelectedFile {
            copied_name: name.iter().skip(skipped).collect(),
            is_direct,
        })
    }

    /// Returns whether neither `ignored` nor `--exclude` excludes `file`, whose project path is `path`.
    fn passes(&self, ignored: &DockerignoreFile, path: &Path, file: &SelectedFile) -> bool {
        let name = self.name_of(path).unwrap_or(path).to_path_buf();
        let excluded = DockerignoreFile::without_defaults(&self.exclude.join("\n"));
        CompiledFileFilter::unless_ignored([(ignored, &name), (&excluded, &file.copied_name)])
            .is_ok_and(|filter| filter.may_select_source(false))
    }
}

fn matches_part((part, name): (&OsStr, &OsStr)) -> bool {
    let part = part.to_string_lossy();
    match has_wildcards(&part) {
        true => compile_path_glob(&part).is_ok_and(|glob| glob.is_match(&name.to_string_lossy())),
        false => name == &*part,
    }
}
