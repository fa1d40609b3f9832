//! Command-line options of `lithos_clean`.

use std::path::PathBuf;
use std::time::Duration;

use common::cli::{CliProgramSpec, ManPageContent, flag, option, options};
use common::config::duration;

use super::image_dir::normalize_name;
use crate::options::{CONFIG, SANDBOXES};

options! {
    pub struct ImageCleanupOptions {
        master: PathBuf = CONFIG,
        actions: Vec<ImageCleanupAction>,
        retention: ImageRetentionPolicy,
        /// Keep directories that were created or modified within this period, such as 1h or 2days
        keep_recent: Option<Duration> = option(&["--keep-recent"], "DELTA")
            => |text| duration::parse(text).map_err(|e| format!("--keep-recent: {e}")),
        /// Consider only the image with this name; can be repeated
        only: Vec<PathBuf> = option(&["--only"], "NAME").complete(SANDBOXES)
            => |name| Ok::<_, String>(normalize_name(name.as_ref())),
        /// Also list or delete rotated history files that contain no kept version
        clean_logs: bool = flag(&["--clean-logs"]),
        /// Print each deletion with a timestamp
        verbose: bool = flag(&["-v", "--verbose"]),
    }

    /// Policy for keeping the images of earlier versions.
    #[derive(Copy, PartialEq, Eq)]
    pub struct ImageRetentionPolicy {
        /// Keep the versions that were active within the last DAYS days
        days: Option<u32> = option(&["-D", "--history-days"], "DAYS"),
        /// Keep at least NUM versions, regardless of their age (default: 0)
        min: u32 = option(&["--vmin", "--versions-min"], "NUM").default("0")
            => |text| parse_count("--versions-min", text),
        /// Keep at most NUM versions, regardless of their age (default: 1000)
        max: u32 = option(&["--vmax", "--versions-max"], "NUM").default("1000")
            => |text| parse_count("--versions-max", text),
    }
}

options! {
    #[derive(Copy, PartialEq, Eq)]
    pub enum ImageCleanupAction {
        /// List the images that are in use (default)
        ListUsed = flag(&["--used"]),
        /// List the images that are not in use
        ListUnused = flag(&["--unused"]),
        /// Delete the images that --unused lists
        Delete = flag(&["--delete-unused"]),
    }
}

fn parse_count(name: &str, text: &str) -> Result<u32, String> {
    text.parse()
        .map_err(|_| format!("{name} {text}: expected a number"))
}

impl ImageCleanupOptions {
    pub fn action(&self) -> ImageCleanupAction {
        self.actions
            .first()
            .copied()
            .unwrap_or(ImageCleanupAction::ListUsed)
    }
}

pub const TOOL: CliProgramSpec = CliProgramSpec {
    manual: ManPageContent {
        section: 8,
        description: &[
            "An image is in use if a current processes file refers to it, if a running container uses it, or \
             if it belongs to a kept version in the sandbox's deployment history (config-log-dir). If \
             used-images-list is set, the names in that file are used instead of the history. The current \
             version is always kept. So are the images that a cluster needs, which verwalter lists in the \
             file .needed in image-dir.",
            "Only directories exactly image-dir-levels below image-dir are considered. With image-files, file \
             system images at that depth are considered too. An image's signature is deleted with the image. \
             Hidden directories, backups and symbolic links are never deleted, and sandboxes with auto-clean: \
             false are skipped.",
            "An entire image-dir is skipped, with a message, if the images in use cannot be determined. This \
             happens when its sandboxes have different values for auto-clean or image-dir-levels, or when the \
             history or used-images-list is missing or unreadable.",
            "Set --keep-recent to more than the time between copying an image and switching to it. A base image is \
             deleted by the first run that finds no image that refers to it. An error in any sandbox or processes file \
             stops the command before it deletes anything.",
        ],
        lists: &[(
            "EXIT STATUS",
            &[
                ("0", "Done."),
                (
                    "1",
                    "A configuration file is invalid, or a directory was skipped because of an error.",
                ),
                (
                    "2",
                    "Invalid command line, or a directory could not be listed or cleaned.",
                ),
            ],
        )],
        see_also: &["lithos_tree(8)", "lithos_switch(8)"],
    },
    ..CliProgramSpec::of::<ImageCleanupOptions>(
        "lithos_clean",
        "lists and deletes images that are no longer used",
    )
};
