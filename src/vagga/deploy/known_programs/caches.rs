//! The directories that programs fill beside the code, and can fill again.

/// Each entry matches at any depth. The files there are discarded without a question, so the list has only names that
/// nobody uses for data.
pub const CACHE_DIRS: [&str; 9] = [
    "__pycache__",
    "node_modules",
    ".cache",
    // Rails
    "tmp/cache",
    "tmp/pids",
    // Laravel and Symfony
    "bootstrap/cache",
    "storage/framework/cache",
    "storage/framework/views",
    "var/cache",
];
